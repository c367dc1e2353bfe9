//! Clients that keep a second server at its quota: they post faster than its rate, and delete when it is full.

use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::Arc;

use accord_raft::Channel;
use accord_raft::Draft;
use accord_raft::ExecuteError;
use accord_raft::NewChannel;
use accord_raft::Node;
use accord_raft::NodeId;
use accord_raft::QuotaExceeded;
use accord_raft::Visibility;
use accord_raft::WriteError;
use accord_raft::machine::channel::Delete;
use accord_raft::machine::directory::Object;
use accord_raft::machine::directory::Patch;
use accord_raft::machine::directory::Update;
use accord_raft::machine::directory::UpdateWithQuota;
use accord_raft::machine::directory::quotas::Quota;
use accord_raft::names::ChannelName;
use accord_raft::names::IdempotencyKey;
use accord_raft::names::ServerName;
use accord_raft::sim::true_ms;
use accord_storage::sim::random;
use uuid::Uuid;

use super::POLL_MS;
use super::STAGE_MS_MAX;
use super::contents::read_channel;
use super::history::Outcome;
use super::history::QuotaAction;
use super::history::QuotaContents;
use super::history::QuotaProbe;
use super::history::QuotaWrite;
use super::is_active;
use super::note;
use super::pause_between_bursts;
use crate::clients;
use crate::clients::below;
use crate::clients::pause;
use crate::world::Common;
use crate::world::World;

/// About ten messages, and three a second.
pub(super) const QUOTA: Quota = Quota {
    stored_bytes: Some(1_400),
    channels: None,
    write_bytes_per_second: Some(400),
};
/// With five nodes, these channels have different sets of voters.
const CHANNEL_IDS: [Uuid; 2] = [Uuid::from_u128(101), Uuid::from_u128(102)];
/// A retry repeats one of this many recent writes, of any node.
const RECENT_WRITES: usize = 30;
/// The time that the measurements of a quiet server may take to reach every node.
const CONVERGENCE_MS_MAX: u64 = 20_000;
/// So long that a node's own probes cannot fill the server, which would hide a wrong measurement.
const PROBE_PAUSE_MS: u64 = 2_000;
/// More than the longest message.
const ROOM_BYTES_PER_NODE: u64 = 240;

/// A size quota that one node sets at the end of a run, and that every node must then follow.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) struct Trial {
    setter: NodeId,
    limit: Option<u64>,
    is_full: bool,
}

/// Creates the server, its channels and its quota. Several nodes may call this at once.
pub(super) async fn create(common: &Common, node: &Node) -> Option<()> {
    let key = IdempotencyKey::parse("limited").expect("letters are a key");
    let name = ServerName::parse("limited").expect("letters are a name");
    let server = node.create_server(name, Some(&key)).await.ok()?.id;
    for id in CHANNEL_IDS {
        let name = ChannelName::parse(id.simple().to_string()).expect("digits are a name");
        let new = NewChannel {
            id,
            visibility: Visibility::Public,
            members: Vec::new(),
        };
        let created = node.create_with_members(Uuid::from_bytes(server), &name, new);
        let Channel {
            group, replicas, ..
        } = created.await.ok()?;
        common.checker.borrow_mut().placed(group, &replicas);
    }
    set_quota(node, server, QUOTA).await
}

pub(super) async fn send_bursts(common: Rc<Common>, node: Node) {
    loop {
        pause_between_bursts(&common).await;
        if is_active(&common, &node) {
            let _burst = Rc::clone(&common.features.bursts);
            post_and_retry(&common, &node).await;
        }
    }
}

/// Reads the server's quota, messages and usage. Repeats that for a while if the usage differs from the messages.
pub(super) async fn read(node: &Node) -> Option<QuotaContents> {
    let end_ms = true_ms() + CONVERGENCE_MS_MAX;
    loop {
        let (mut messages, mut server) = (BTreeMap::new(), [0; 16]);
        for (index, id) in CHANNEL_IDS.into_iter().enumerate() {
            let channel = node.find_channel(id).await.ok()?;
            let found = read_channel(node, &channel).await?.messages;
            messages.extend(found.into_iter().map(|(seq, it)| ((index, seq), it)));
            server = channel.server;
        }
        let contents = QuotaContents {
            quota: node.quota(server).ok()?,
            usage: node.usage(server).await,
            channels: CHANNEL_IDS.len() as u64,
            messages,
        };
        if contents.usage == Some(contents.content()) || true_ms() >= end_ms {
            return Some(contents);
        }
        pause(PROBE_PAUSE_MS).await;
    }
}

/// Sets a limit above the content of the final reads, then one at it, and then none. All nodes probe each.
pub(super) fn run_trials(world: &mut World) -> Result<(), String> {
    let (common, nodes) = (Rc::clone(&world.common), world.ids());
    let history = &common.features.history;
    let bytes = history.borrow().final_reads[0].quota.content().stored_bytes;
    let above = bytes + ROOM_BYTES_PER_NODE * nodes.len() as u64;
    for (limit, is_full) in [(Some(above), false), (Some(bytes), true), (None, false)] {
        let setter = nodes[below(nodes.len())];
        common.features.trial.set(Some(Trial {
            setter,
            limit,
            is_full,
        }));
        let wanted = history.borrow().quota_probes.len() + nodes.len();
        world.until("all nodes have probed the quota", STAGE_MS_MAX, |_| {
            history.borrow().quota_probes.len() == wanted
        })?;
    }
    Ok(())
}

pub(super) async fn follow_trials(common: &Common, node: &Node) {
    let mut done = None;
    loop {
        pause(POLL_MS).await;
        if let Some(trial) = common.features.trial.get().filter(|it| done != Some(*it))
            && let Some(probe) = probe(node, trial).await
        {
            note(common, format_args!("{probe:?}"));
            let history = &mut common.features.history.borrow_mut();
            history.quota_probes.push(probe);
            done = Some(trial);
        }
    }
}

/// Posts until this node follows the quota. Returns `None` until its directory has that quota.
async fn probe(node: &Node, trial: Trial) -> Option<QuotaProbe> {
    let channel = find_channel(node, below(CHANNEL_IDS.len())).await?;
    let quota = Quota {
        stored_bytes: trial.limit,
        ..Quota::default()
    };
    if node.id() == trial.setter {
        set_quota(node, channel.server, quota).await?;
    }
    node.quota(channel.server).ok().filter(|it| *it == quota)?;
    let (end_ms, mut draft) = (true_ms() + CONVERGENCE_MS_MAX, new_draft());
    loop {
        let posted = node.post(&channel, draft.clone()).await;
        let probe = QuotaProbe {
            node: node.id(),
            limit: trial.limit,
            is_full: trial.is_full,
            outcome: outcome(posted.map(|it| it.seq)),
        };
        if probe.agrees() || true_ms() >= end_ms {
            return Some(probe);
        }
        // Only a new post can be refused. The other trials repeat theirs, so that it uses its room once.
        if trial.is_full {
            draft = new_draft();
        }
        pause(PROBE_PAUSE_MS).await;
    }
}

/// Sends a new post, and repeats a recent one. If the server is full, it sometimes deletes a message.
async fn post_and_retry(common: &Common, node: &Node) -> Option<()> {
    let (channel, post) = (below(CHANNEL_IDS.len()), QuotaAction::Post(new_draft()));
    let is_full = write(common, node, channel, post).await?.is_full();
    let (retry, deletion) = {
        let writes = &common.features.history.borrow().quota_writes;
        let recent = &writes[writes.len().saturating_sub(RECENT_WRITES)..];
        let retry = recent[below(recent.len())].clone();
        let mut kept = Vec::new();
        for it in writes {
            match (&it.action, &it.outcome) {
                (QuotaAction::Post(_), Outcome::Acknowledged(seq)) => kept.push((it.channel, *seq)),
                (QuotaAction::Delete(seq), _) => kept.retain(|kept| *kept != (it.channel, *seq)),
                (QuotaAction::Post(_), _) => {}
            }
        }
        (retry, kept.get(below(3 * kept.len() + 1)).copied())
    };
    write(common, node, retry.channel, retry.action).await?;
    let (channel, seq) = deletion.filter(|_| is_full)?;
    let deleted = write(common, node, channel, QuotaAction::Delete(seq)).await;
    deleted.map(drop)
}

async fn write(
    common: &Common,
    node: &Node,
    channel: usize,
    action: QuotaAction,
) -> Option<Outcome<u64, QuotaExceeded>> {
    let target = find_channel(node, channel).await?;
    let (index, span) = {
        let history = &mut common.features.history.borrow_mut();
        let span = history.begin();
        history.quota_writes.push(QuotaWrite {
            channel,
            action: action.clone(),
            span,
            outcome: Outcome::Unknown,
        });
        (history.quota_writes.len() - 1, span)
    };
    let outcome = match action {
        QuotaAction::Post(draft) => outcome(node.post(&target, draft).await.map(|it| it.seq)),
        QuotaAction::Delete(seq) => {
            let deleted = node.change(&target, &Delete { seq, author: None }).await;
            outcome(deleted.map(|_| seq))
        }
    };
    note(common, format_args!("quota {index} {outcome:?}"));
    let history = &mut common.features.history.borrow_mut();
    let span = history.end_write(span, &outcome);
    let request = &mut history.quota_writes[index];
    (request.span, request.outcome) = (span, outcome.clone());
    Some(outcome)
}

fn outcome<R>(result: Result<u64, ExecuteError<R>>) -> Outcome<u64, QuotaExceeded> {
    match result {
        Ok(seq) => Outcome::Acknowledged(seq),
        Err(ExecuteError::Write(WriteError::Quota(exceeded))) => Outcome::Rejected(exceeded),
        Err(ExecuteError::Write(WriteError::OutcomeUnknown)) => Outcome::Unknown,
        Err(_) => Outcome::Refused,
    }
}

/// The key keeps a late attempt from undoing a newer quota.
async fn set_quota(node: &Node, server: [u8; 16], quota: Quota) -> Option<()> {
    let key = format!("{quota:?}");
    let update = Update {
        object: Object::Server(server),
        key: Some(&key),
        patch: Patch::default(),
    };
    let operation = UpdateWithQuota { update, quota };
    node.update_with_quota(&operation).await.ok()
}

async fn find_channel(node: &Node, index: usize) -> Option<Arc<Channel>> {
    node.find_channel(CHANNEL_IDS[index]).await.ok()
}

fn new_draft() -> Draft {
    let key = IdempotencyKey::parse(format!("q{}", random()));
    clients::draft(Some(key.expect("letters and digits are a key")))
}
