//! Clients of a fourth server, whose users write, export their data, and are deleted. A deletion ends with an erasure, so
//! only the runs with changes have them.

use std::collections::BTreeSet;
use std::rc::Rc;
use std::sync::Arc;

use accord_raft::Channel;
use accord_raft::Consistency;
use accord_raft::DeletionState;
use accord_raft::Draft;
use accord_raft::NewChannel;
use accord_raft::Node;
use accord_raft::Share;
use accord_raft::Visibility;
use accord_raft::machine::ScanCursor;
use accord_raft::machine::channel::React;
use accord_raft::machine::channel::UserItem;
use accord_raft::names::ChannelName;
use accord_raft::names::IdempotencyKey;
use accord_raft::names::ServerName;
use accord_raft::sim::true_ms;
use accord_storage::sim::random;
use uuid::Uuid;

use super::contents::read_channel;
use super::history::Item;
use super::history::Leaver;
use super::history::LeaverRead;
use super::history::is_deleted;
use super::is_active;
use super::members::username;
use super::note;
use super::overviews::AHEAD_MS;
use super::overviews::SCHEDULED_MAX;
use crate::clients;
use crate::clients::below;
use crate::clients::pause;
use crate::world::Common;

const CHANNEL_IDS: [Uuid; 2] = [Uuid::from_u128(201), Uuid::from_u128(202)];
/// The time between two new users. A deletion takes longer, so some wait in the queue.
const INTERVAL_MS: u64 = 4_000;
const PAUSE_MS_MAX: u64 = 3_000;
const PROGRESS_POLL_MS: u64 = 500;

/// Creates the server and its channels. Several nodes may call this at once.
pub(super) async fn create(common: &Common, node: &Node) -> Option<()> {
    let key = IdempotencyKey::parse("leavers").expect("letters are a key");
    let name = ServerName::parse("leavers").expect("letters are a name");
    let server = Uuid::from_bytes(node.create_server(name, Some(&key)).await.ok()?.id);
    for id in CHANNEL_IDS {
        let name = ChannelName::parse(id.simple().to_string()).expect("digits are a name");
        let new = NewChannel {
            id,
            visibility: Visibility::Public,
            members: Vec::new(),
        };
        let created = node.create_with_members(server, &name, new).await.ok()?;
        (common.checker.borrow_mut()).placed(created.group, &created.replicas);
    }
    Some(())
}

pub(super) async fn send_bursts(common: Rc<Common>, node: Node) {
    loop {
        pause(1 + random() % PAUSE_MS_MAX).await;
        if !is_active(&common, &node) {
            continue;
        }
        let _burst = Rc::clone(&common.features.bursts);
        let (count, last_ms) = {
            let leavers = &common.features.history.borrow().leavers;
            (leavers.len(), leavers.last().map(|it| it.began_ms))
        };
        match last_ms.is_none_or(|ms| ms + INTERVAL_MS <= true_ms()) {
            true => Box::pin(write_and_leave(&common, &node)).await,
            false => Box::pin(look(&common, &node, below(count))).await,
        };
    }
}

/// Waits until no deletion runs, and reads each user's data.
pub(super) async fn read(common: &Common, node: &Node) -> Option<Vec<LeaverRead>> {
    let (count, mut reads) = (common.features.history.borrow().leavers.len(), Vec::new());
    for leaver in 0..count {
        while (state(node, leaver).await?).is_some_and(|it| it != DeletionState::Done) {
            pause(PROGRESS_POLL_MS).await;
        }
        reads.push(read_leaver(node, leaver).await?);
    }
    Some(reads)
}

/// A failed write or export does not prevent the deletion.
async fn write_and_leave(common: &Common, node: &Node) -> Option<()> {
    let history = &common.features.history;
    let leaver = history.borrow().leavers.len();
    history.borrow_mut().leavers.push(Leaver {
        began_ms: true_ms(),
        ..Leaver::default()
    });
    for channel in 0..CHANNEL_IDS.len() {
        write(common, node, leaver, channel).await;
    }
    let exported = export(node, &name(leaver)).await;
    history.borrow_mut().leavers[leaver].exported = exported;
    node.delete_user(&name(leaver)).await.ok()?;
    note(common, format_args!("deleting {}", name(leaver)));
    history.borrow_mut().leavers[leaver].is_requested = true;
    Some(())
}

/// Posts, reacts to another user's new message, and schedules a message.
async fn write(common: &Common, node: &Node, leaver: usize, channel: usize) -> Option<()> {
    let (target, user) = (find_channel(node, channel).await?, name(leaver));
    let history = &common.features.history;
    let add = |item| history.borrow_mut().leavers[leaver].written.insert(item);
    let draft = || Draft {
        username: username(&user),
        ..clients::draft(None)
    };
    let posted = node.post(&target, draft()).await.ok()?;
    add(Item::Message(channel, posted.seq));

    let span = history.borrow_mut().begin();
    let seq = node.post(&target, clients::draft(None)).await.ok()?.seq;
    let other = (history.borrow_mut().end(span), Item::Message(channel, seq));
    history.borrow_mut().leavers[leaver].others.push(other);
    let react = React {
        seq,
        username: &user,
        reaction: &user,
        is_on: true,
        key: None,
    };
    node.change(&target, &react).await.ok()?;
    add(Item::Reaction(channel, seq));

    let later = draft();
    let (id, due_ms) = (later.id, node.now_ms() + AHEAD_MS);
    node.schedule(&target, later, due_ms, false).await.ok()?;
    add(Item::Scheduled(channel, id));
    Some(())
}

async fn export(node: &Node, user: &str) -> Option<BTreeSet<Item>> {
    let (mut items, mut next) = (BTreeSet::new(), Some(ScanCursor::FIRST));
    while let Some(from) = next {
        let mut memory = node.read_memory(Share::default(), None);
        let page = node.user_data(&mut memory, user, from).await.ok()?;
        for (channel, found) in page.channels {
            let index = CHANNEL_IDS
                .iter()
                .position(|id| *id.as_bytes() == channel.id);
            let channel = index.expect("the user has written only here");
            items.extend(found.into_iter().map(|item| match item {
                UserItem::Message(message) => Item::Message(channel, message.seq),
                UserItem::Reaction { seq, .. } => Item::Reaction(channel, seq),
                UserItem::Scheduled(it) => Item::Scheduled(channel, Uuid::from_bytes(it.id)),
                UserItem::Job(_) => panic!("{user} has started no job"),
            }));
        }
        next = page.next;
    }
    Some(items)
}

async fn look(common: &Common, node: &Node, leaver: usize) -> Option<()> {
    let span = common.features.history.borrow_mut().begin();
    let read = read_leaver(node, leaver).await?;
    note(common, format_args!("{read:?}"));
    let history = &mut common.features.history.borrow_mut();
    history.leaver_reads.push((span, read));
    Some(())
}

async fn read_leaver(node: &Node, leaver: usize) -> Option<LeaverRead> {
    let (state, mut items) = (state(node, leaver).await?, BTreeSet::new());
    for channel in 0..CHANNEL_IDS.len() {
        let target = find_channel(node, channel).await?;
        for (seq, message) in read_channel(node, &target).await?.messages {
            let mut reactions = message.details.iter().flat_map(|it| &it.reactions);
            let has_reacted = reactions.any(|it| it.key == name(leaver));
            items.extend(has_reacted.then_some(Item::Reaction(channel, seq)));
            items.extend((!is_deleted(&message)).then_some(Item::Message(channel, seq)));
        }
        let page = node.scheduled(&target, Consistency::Linearizable, None, SCHEDULED_MAX);
        let scheduled = page.await.ok()?.0.into_iter();
        items.extend(scheduled.map(|it| Item::Scheduled(channel, it.id)));
    }
    Some(LeaverRead {
        leaver,
        state,
        items,
    })
}

/// Returns `None` if the read fails, and `Some(None)` if the node knows no deletion.
async fn state(node: &Node, leaver: usize) -> Option<Option<DeletionState>> {
    let progress = node.user_deletion(&name(leaver)).await.ok()?;
    Some(progress.map(|it| it.state))
}

async fn find_channel(node: &Node, index: usize) -> Option<Arc<Channel>> {
    node.find_channel(CHANNEL_IDS[index]).await.ok()
}

fn name(leaver: usize) -> String {
    format!("leaver{leaver}")
}
