//! Edits, deletions, reactions, threads, streams, searches, retention, renames, deleted channels and erasure under
//! random faults. These runs also use all of [`features`], and in half of them an operator moves the replicas.
//!
//! Each node has writers and one subscriber. The subscriber's copy of the channel survives crashes, is updated
//! from live batches and from replays, and must finally equal a fresh read on its node.

mod expiry;
mod names;
mod search;

use std::collections::BTreeMap;
use std::mem::Discriminant;
use std::rc::Rc;
use std::sync::Arc;

use accord_raft::Channel;
use accord_raft::Consistency;
use accord_raft::Draft;
use accord_raft::DraftExtras;
use accord_raft::ExecuteError;
use accord_raft::Node;
use accord_raft::NodeId;
use accord_raft::Query;
use accord_raft::Range;
use accord_raft::ReadError;
use accord_raft::Replay;
use accord_raft::machine::Committed;
use accord_raft::machine::Message;
use accord_raft::machine::Pos;
use accord_raft::machine::channel;
use accord_raft::machine::channel::ChangeKind;
use accord_raft::machine::channel::client::Client;
use accord_raft::machine::directory;
use accord_raft::machine::directory::Object;
use accord_raft::machine::directory::settings::Retention;
use accord_raft::names::ChannelName;
use accord_raft::names::IdempotencyKey;
use accord_raft::names::MessageBody;
use accord_raft::names::Username;
use accord_storage::sim::random;
use futures_util::future::join_all;
use uuid::Uuid;

use crate::check::Checker;
use crate::clients;
use crate::clients::pause;
use crate::features;
use crate::features::Coverage;
use crate::nemesis::Nemesis;
use crate::operator;
use crate::operator::Operator;
use crate::run::storm_shape;
use crate::world::Common;
use crate::world::Shape;
use crate::world::World;

const TROUBLE_MS: u64 = 25_000;
const RECOVERY_MS_MAX: u64 = 90_000;
/// The author of posts, and the user whose reactions the subscribers mark.
const USER: &str = "ann";
/// The author of streams.
const BOT: &str = "bot";

#[test]
fn subscribers_converge_whatever_goes_wrong() {
    let (mut pages, mut deleted_users, mut used) = (0, 0, Vec::new());
    for seed in crate::seeds(1..5, 3) {
        let mut world = World::new(shape(seed));
        let result = storm(&mut world)
            .map(|during_faults| used.push(during_faults))
            .and_then(|()| converge(&mut world))
            .and_then(|()| read_finally(&mut world))
            .map(|()| deleted_users += features::deleted_users(&world))
            .and_then(|()| features::verify(&mut world));
        assert_eq!(result, Ok(()), "seed {seed}");
        let changes = world.common.changes.borrow();
        let targets = changes.by_position.values();
        let changed = targets.filter(|(seq, _)| *seq > 0).count();
        eprintln!(
            "seed {seed}: {changed} changes, {} memberships, {} replayed pages, {} deleted channels, {} renames, {} reused names, \
             {} expired messages, {} search results",
            world.common.checker.borrow().coverage.memberships,
            changes.pages,
            changes.deleted_channels.len(),
            changes.names.acknowledged(),
            changes.names.recreated,
            changes.expiry.timestamps_ms.len(),
            changes.searches.found
        );
        assert!(
            changed > 20
                && changes.names.acknowledged() > 0
                && !changes.expiry.timestamps_ms.is_empty()
                && changes.searches.found > 0,
            "seed {seed} did too little"
        );
        pages += changes.pages;
    }
    // Whether a subscriber falls behind its node's memory depends on the faults of a seed.
    assert!(pages > 0, "no seed replayed a page");
    assert!(deleted_users > 0, "no seed deleted a user");
    Coverage::assert_complete(&used);
}

#[test]
fn an_abandoned_stream_is_interrupted_in_a_sleeping_channel_without_its_leader() {
    let mut world = World::new(Shape {
        idle_ms: 400,
        has_features: false,
        ..shape(1)
    });
    let is_streaming = |world: &World| {
        let changes = world.common.changes.borrow();
        let mut messages = changes
            .subscribers
            .values()
            .flat_map(|it| it.client.messages.values());
        messages.any(|message| {
            message
                .details
                .as_ref()
                .is_some_and(|details| details.is_streaming)
        })
    };
    world
        .until("a stream is open", RECOVERY_MS_MAX, |world| {
            world.common.changes.borrow().abandoned > 0
        })
        .unwrap();
    converge(&mut world).unwrap();
    assert!(is_streaming(&world));
    let group = world.common.channels.borrow()[0].group;
    let leader = world.leader(group).unwrap_or(1);
    world.common.changes.borrow_mut().is_idle = true;
    world
        .common
        .changes
        .borrow_mut()
        .subscribers
        .remove(&leader);
    world.crash(leader, accord_storage::sim::Loss::Nothing);
    let limit_ms = channel::STREAM_IDLE_MS_MAX + RECOVERY_MS_MAX;
    world
        .until("all streams are interrupted", limit_ms, |world| {
            !is_streaming(world)
        })
        .unwrap();
}

fn shape(seed: u64) -> Shape {
    Shape {
        has_changes: true,
        spares: if seed % 4 >= 2 { 3 } else { 0 },
        clients_per_node: 0,
        snapshot_after_entries: [40, 10_000][usize::from(seed % 4 == 2)],
        ..storm_shape(seed)
    }
}

/// Injects faults, and heals the cluster. Returns the uses of the features during the faults.
fn storm(world: &mut World) -> Result<Coverage, String> {
    world.until("the channel exists", RECOVERY_MS_MAX, |world| {
        !world.common.channels.borrow().is_empty()
    })?;
    let (mut nemesis, mut operator) = (Nemesis::default(), Operator::default());
    let has_spares = world.common.shape.spares > 0;
    let end = world.now_ms() + TROUBLE_MS;
    while world.now_ms() < end {
        nemesis.act(world);
        if has_spares {
            operator.act(world);
        }
        world.step()?;
    }
    let used = features::end_faults(world);
    nemesis.heal(world);
    if has_spares {
        operator::settle(world)?;
    }
    world.pass(5_000)?;
    features::exercise(world)?;
    Ok(used)
}

/// Stops the writers, and waits until every subscriber equals a fresh read at the same position, and all replicas
/// have the same logical hash.
fn converge(world: &mut World) -> Result<(), String> {
    world.quieten(&world.ids());
    let group = world.common.channels.borrow()[0].group;
    let replicas = world.common.checker.borrow().replicas(group).len();
    world.until("all subscribers have converged", RECOVERY_MS_MAX, |world| {
        let changes = world.common.changes.borrow();
        let verified: Option<Vec<_>> = world
            .ids()
            .iter()
            .map(|node| changes.subscribers.get(node)?.verified)
            .collect();
        verified.is_some_and(|verified| {
            let hashes: Vec<_> = verified.iter().filter_map(|(_, hash)| *hash).collect();
            let last = changes
                .by_position
                .keys()
                .next_back()
                .copied()
                .unwrap_or_default();
            verified
                .iter()
                .all(|(pos, _)| *pos == verified[0].0 && *pos >= last)
                && hashes.len() == replicas
                && hashes.iter().all(|hash| *hash == hashes[0])
        })
    })
}

/// Waits until every node has shown the final names, has searched the final messages, and lacks all expired ones.
fn read_finally(world: &mut World) -> Result<(), String> {
    let (nodes, began_ms) = (world.ids(), accord_raft::sim::EPOCH_MS + world.now_ms());
    let mut on_all_nodes = |what, holds: &dyn Fn(&Changes, NodeId) -> bool| {
        world.until(what, RECOVERY_MS_MAX, |world| {
            let changes = world.common.changes.borrow();
            nodes.iter().all(|node| holds(&changes, *node))
        })
    };
    on_all_nodes("all old messages have expired", &|changes, node| {
        changes.expiry.is_complete(node)
    })?;
    on_all_nodes("the final names are read", &|changes, node| {
        changes.names.read_ms.get(&node) > Some(&began_ms)
    })?;
    on_all_nodes("searches agree with the final read", &|changes, node| {
        let last = changes.subscribers.get(&node).map(|it| &it.through);
        last.is_some() && changes.searches.agreed.get(&node) == last
    })
}

/// The facts that the clients have learned.
#[derive(Default)]
pub struct Changes {
    subscribers: BTreeMap<NodeId, Subscriber>,
    /// The target and the kind of every change seen.
    by_position: BTreeMap<Pos, (u64, Discriminant<ChangeKind>)>,
    pub acknowledged: Acknowledged,
    /// The channels whose deletion was acknowledged.
    deleted_channels: Vec<Arc<Channel>>,
    names: names::Names,
    expiry: expiry::Expiry,
    searches: search::Searches,
    head: u64,
    pages: u64,
    /// The number of streams that were left open on purpose.
    abandoned: u64,
    /// Whether the clients have stopped reading, so that the channel can hibernate.
    is_idle: bool,
}

/// The writes that a linearizable read must show, by `seq`.
#[derive(Clone, Default)]
pub struct Acknowledged {
    /// The text of each edit.
    edits: BTreeMap<u64, BTreeMap<Pos, String>>,
    deleted: BTreeMap<u64, Pos>,
    appends: BTreeMap<u64, u64>,
}

struct Subscriber {
    client: Client,
    /// The position up to which the node has served the client.
    through: Pos,
    /// The position at which the copy equalled a fresh read, and the logical hash of the node's replica then.
    verified: Option<(Pos, Option<[u8; 32]>)>,
}

impl Changes {
    /// Passes a batch to the node's subscriber, if it is the next one.
    pub fn delivered(&mut self, node: NodeId, batch: &Committed, checker: &mut Checker) {
        self.head = self.head.max(batch.through.seq);
        for change in &batch.changes {
            let seen = (change.seq, std::mem::discriminant(&change.kind));
            if *self.by_position.entry(change.pos).or_insert(seen) != seen {
                checker.violation(format!("two changes have the position {}", change.pos));
            }
        }
        if let Some(subscriber) = self
            .subscribers
            .get_mut(&node)
            .filter(|it| it.through == batch.after)
        {
            subscriber.client.apply(batch);
            subscriber.through = batch.through;
        }
    }

    fn subscriber(&mut self, node: NodeId) -> &mut Subscriber {
        self.subscribers.entry(node).or_insert_with(|| Subscriber {
            client: Client::new(USER),
            through: Pos::default(),
            verified: None,
        })
    }
}

impl Acknowledged {
    /// Checks a message from a linearizable read that began after these writes were acknowledged.
    pub fn check(&self, message: &Message) -> Result<(), String> {
        let (seq, details) = (message.seq, message.details.clone().unwrap_or_default());
        if self.deleted.contains_key(&seq) && !(details.is_deleted && message.body.is_empty()) {
            return Err(format!("a deleted message is back: {message:?}"));
        }
        let mut edits = self.edits.get(&seq).into_iter().flatten();
        if let Some((last, _)) = edits.next_back() {
            if details.updated < Some(*last) {
                return Err(format!("an acknowledged edit is lost: {message:?}"));
            }
            // Only posts contain this letter.
            if message.body.contains('x') || edits.any(|(_, text)| message.body == **text) {
                return Err(format!("replaced text is back: {message:?}"));
            }
        }
        if message.username == BOT && !details.is_deleted {
            let count = message.body.matches(',').count() as u64;
            let is_exact = message.body == *(0..count).map(token).collect::<String>();
            if !is_exact || count < self.appends.get(&seq).copied().unwrap_or(0) {
                return Err(format!(
                    "a stream does not consist of its appends: {message:?}"
                ));
            }
        }
        Ok(())
    }
}

fn token(index: u64) -> String {
    format!("{index:_>90},")
}

pub fn spawn_clients(common: &Rc<Common>, node: &Node) {
    for writer in 0..2 {
        tokio::task::spawn_local(write(Rc::clone(common), node.clone(), writer));
    }
    tokio::task::spawn_local(manage(Rc::clone(common), node.clone()));
    tokio::task::spawn_local(subscribe(Rc::clone(common), node.clone()));
    tokio::task::spawn_local(search::run(Rc::clone(common), node.clone()));
    tokio::task::spawn_local(names::write(Rc::clone(common), node.clone()));
    tokio::task::spawn_local(names::read(Rc::clone(common), node.clone()));
    tokio::task::spawn_local(expiry::write(Rc::clone(common), node.clone()));
    tokio::task::spawn_local(expiry::read(Rc::clone(common), node.clone()));
    tokio::task::spawn_local(expiry::watch_clock(Rc::clone(common)));
}

fn channel_of(common: &Common) -> Option<Arc<Channel>> {
    common.channels.borrow().first().cloned()
}

/// Returns the main channel, unless the clients leave it idle.
fn active_channel(common: &Common) -> Option<Arc<Channel>> {
    channel_of(common).filter(|_| !common.changes.borrow().is_idle)
}

async fn write(common: Rc<Common>, node: Node, writer: u64) {
    loop {
        pause(1 + random() % 200).await;
        match channel_of(&common) {
            None if node.id() == 1 && writer == 0 => clients::create(&common, &node).await,
            Some(channel) if !common.is_quiet(node.id()) => {
                write_once(&common, &node, &channel).await
            }
            _ => {}
        }
    }
}

async fn write_once(common: &Common, node: &Node, channel: &Arc<Channel>) {
    let head = common.changes.borrow().head;
    let (seq, text) = (head.saturating_sub(random() % 8), random().to_string());
    let key = random().is_multiple_of(2).then_some(text.as_str());
    match random() % 40 {
        0..8 => drop(clients::send(common, node, channel, clients::draft(None)).await),
        8..12 => {
            let extras = DraftExtras {
                thread: Some(seq),
                data: Some("{}".to_owned()),
                ..DraftExtras::default()
            };
            let draft = Draft {
                extras: Some(Arc::new(extras)),
                ..clients::draft(None)
            };
            drop(clients::send(common, node, channel, draft).await);
        }
        12..20 => {
            let edit = channel::Edit {
                seq,
                author: USER,
                text: Some(&text),
                data: None,
                key,
                bytes_max: 4_096,
            };
            if let Ok(changed) = node.change_checked(channel, edit).await {
                let edits = &mut common.changes.borrow_mut().acknowledged.edits;
                edits.entry(seq).or_default().insert(changed.pos, text);
            }
        }
        20..23 => {
            if let Ok(changed) = node
                .change(channel, &channel::Delete { seq, author: None })
                .await
            {
                common
                    .changes
                    .borrow_mut()
                    .acknowledged
                    .deleted
                    .insert(seq, changed.pos);
            }
        }
        23..34 => {
            let pick = |names: [&'static str; 2]| names[usize::from(random().is_multiple_of(2))];
            let (username, reaction) = (pick([USER, BOT]), pick(["a", "b"]));
            let react = channel::React {
                seq,
                username,
                reaction,
                is_on: !random().is_multiple_of(3),
                key,
            };
            drop(node.change(channel, &react).await);
        }
        34..39 => stream(common, node, channel).await,
        _ => drop(
            node.execute(
                channel,
                &channel::Trim {
                    through: head.saturating_sub(40),
                },
            )
            .await,
        ),
    }
}

/// Opens a stream and pipelines its appends. Each round repeats some that are already acknowledged.
async fn stream(common: &Common, node: &Node, channel: &Arc<Channel>) {
    let draft = Draft {
        username: Username::parse(BOT).expect("letters are a name"),
        body: MessageBody::parse_optional("", 0).expect("it is empty"),
        extras: Some(Arc::new(DraftExtras {
            is_streaming: true,
            ..DraftExtras::default()
        })),
        ..clients::draft(None)
    };
    let Ok(posted) = node.post(channel, draft).await else {
        return;
    };
    let (seq, count, ends) = (posted.seq, 4 + random() % 12, !random().is_multiple_of(4));
    let mut next = 0_u64;
    for _ in 0..8 {
        let indexes = next.saturating_sub(2)..count.min(next + 5);
        let append = |index| {
            let (text, is_end) = (&token(index), ends && index + 1 == count);
            node.change_checked(
                channel,
                channel::Append {
                    seq,
                    author: BOT,
                    index,
                    text,
                    fields: channel::AppendFields::default(),
                    is_end,
                },
            )
        };
        let results = join_all(indexes.clone().map(append)).await;
        let reused = Err(ExecuteError::Rejected(
            channel::ChangeRejection::IndexReused,
        ));
        if results.contains(&reused) {
            common
                .checker
                .borrow_mut()
                .violation(format!("a retried append to message {seq} was rejected"));
        }
        let acknowledged = indexes.zip(results).filter(|(_, result)| result.is_ok());
        next = acknowledged
            .map(|(index, _)| index + 1)
            .fold(next, u64::max);
        common
            .changes
            .borrow_mut()
            .acknowledged
            .appends
            .insert(seq, next);
        if next == count {
            common.changes.borrow_mut().abandoned += u64::from(!ends);
            return repeat_with_other_text(common, node, channel, seq, random() % count).await;
        }
    }
}

async fn repeat_with_other_text(
    common: &Common,
    node: &Node,
    channel: &Arc<Channel>,
    seq: u64,
    index: u64,
) {
    let append = channel::Checked(channel::Append {
        seq,
        author: BOT,
        index,
        text: "other",
        fields: channel::AppendFields::default(),
        is_end: false,
    });
    if node.change(channel, &append).await.is_ok() {
        common.checker.borrow_mut().violation(format!(
            "message {seq} confirmed another text at index {index}"
        ));
    }
}

/// Sets retention, requests erasure, and creates and deletes a second channel, always with the same key.
async fn manage(common: Rc<Common>, node: Node) {
    loop {
        pause(1 + random() % 3_000).await;
        let Some(main) = channel_of(&common).filter(|_| !common.is_quiet(node.id())) else {
            continue;
        };
        match random() % 4 {
            0 => drop(node.erase().await),
            1 => {
                let retention = Retention {
                    max_age_ms: None,
                    max_messages: Some(30 + random() % 60),
                };
                let patch = directory::Patch {
                    retention: Some(Some(retention)),
                    ..directory::Patch::default()
                };
                let object = Object::Server(main.server);
                drop(
                    node.update(&directory::Update {
                        object,
                        key: None,
                        patch,
                    })
                    .await,
                );
            }
            _ => recreate_channel(&common, &node, main.server).await,
        }
    }
}

async fn recreate_channel(common: &Common, node: &Node, server: [u8; 16]) {
    let violation = |what: &str, channel: &Channel| {
        common
            .checker
            .borrow_mut()
            .violation(format!("the deleted group {} {what}", channel.group));
    };
    let deleted = common.changes.borrow().deleted_channels.clone();
    if let Some(channel) = deleted.last()
        && node.post(channel, clients::draft(None)).await.is_ok()
    {
        violation("acknowledged a post", channel);
    }
    let name = ChannelName::parse("second").expect("letters are a name");
    let key = IdempotencyKey::parse("second").expect("letters are a key");
    let Ok(channel) = node
        .create_channel(Uuid::from_bytes(server), name, Some(&key))
        .await
        .map(Arc::new)
    else {
        return;
    };
    if deleted.iter().any(|it| it.id == channel.id) {
        violation("was created again", &channel);
    }
    drop(node.post(&channel, clients::draft(None)).await);
    let object = Object::Channel(server, channel.id);
    if node
        .delete(&directory::Delete { object, key: None })
        .await
        .is_ok()
    {
        common.changes.borrow_mut().deleted_channels.push(channel);
    }
}

async fn subscribe(common: Rc<Common>, node: Node) {
    {
        // After a restart, the node knows only the client's own cursor.
        let mut changes = common.changes.borrow_mut();
        let subscriber = changes.subscriber(node.id());
        (subscriber.through, subscriber.verified) = (subscriber.client.cursor, None);
    }
    loop {
        pause(1 + random() % 500).await;
        let Some(channel) = active_channel(&common) else {
            continue;
        };
        while replay(&common, &node, &channel).await {}
        verify(&common, &node, &channel).await;
    }
}

/// Replays one page. Returns whether more may follow.
async fn replay(common: &Common, node: &Node, channel: &Arc<Channel>) -> bool {
    let after = common.changes.borrow_mut().subscriber(node.id()).through;
    let replay = Replay {
        after,
        has_changes: true,
        included: None,
        limit: 16,
        bytes_max: 64 << 10,
    };
    let found = node
        .query(
            channel,
            Query::Replay(replay),
            Some(USER),
            Consistency::Stale,
        )
        .await;
    let mut changes = common.changes.borrow_mut();
    match found.map(|found| found.into_replayed(after)) {
        Ok(mut page) if page.through > after => {
            // A snapshot of the state is at the cursor, and the subscriber copies only messages.
            page.changes
                .retain(|change| !matches!(change.kind, ChangeKind::Snapshot(_)));
            changes.pages += 1;
            changes.delivered(node.id(), &page, &mut common.checker.borrow_mut());
            true
        }
        Err(ReadError::Trimmed { .. }) => changes.subscribers.remove(&node.id()).is_some(),
        Ok(_) | Err(_) => false,
    }
}

/// Checks a fresh read against the acknowledged writes, and against the subscriber if that is at the same position.
async fn verify(common: &Common, node: &Node, channel: &Arc<Channel>) {
    let acknowledged = common.changes.borrow().acknowledged.clone();
    let query = Query::Range(Range::Latest { limit: 200 });
    let Ok(found) = node
        .query(channel, query, Some(USER), Consistency::Linearizable)
        .await
    else {
        return;
    };
    let hash = match common.is_quiet(node.id()) {
        true => node
            .state_hash(channel)
            .await
            .ok()
            .flatten()
            .map(|hash| hash.logical),
        false => None,
    };
    let (mut changes, mut checker) = (common.changes.borrow_mut(), common.checker.borrow_mut());
    if let Err(violation) = found
        .messages
        .iter()
        .try_for_each(|message| acknowledged.check(message))
    {
        checker.violation(violation);
    }
    let subscriber = changes.subscriber(node.id());
    if subscriber.through == found.extent.pos {
        let copy = subscriber.client.messages.values().rev().take(200);
        match copy.clone().eq(&found.messages) {
            true => subscriber.verified = Some((found.extent.pos, hash)),
            false => {
                let differing = copy.zip(&found.messages).find(|(kept, read)| kept != read);
                checker.violation(format!(
                    "node {}'s subscriber has diverged: {differing:?}",
                    node.id()
                ));
            }
        }
    }
}
