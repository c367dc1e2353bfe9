//! Reads the heads of many channels for unread counts. The results may be stale.
//!
//! It wakes a channel only if a crash has left entries unapplied, because its stored head then lacks messages.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use accord_machine::DIRECTORY;
use accord_machine::channel;
use accord_machine::directory;
use accord_machine::directory::MEMBERS_LEVEL;
use accord_machine::directory::PEOPLE_LEVEL;
use accord_machine::directory::moves;
use accord_runtime::lock::lock;
use accord_storage::GroupId;
use accord_transport::NodeId;
use accord_transport::Rejection;
use bincode::Decode;
use bincode::Encode;
use futures_util::StreamExt as _;
use futures_util::future::join_all;
use futures_util::stream;

use crate::api::Channel;
use crate::api::ReadError;
use crate::api::storage_error;
use crate::groups::Groups;
use crate::groups::sources;
use crate::groups::stored;
use crate::rpc::Request;
use crate::rpc::format::Bincode;

/// The timeout for a peer. The other replicas' heads then stand in for its own.
const DEADLINE: Duration = Duration::from_secs(1);
/// The maximum number of heads in a response. It exceeds the number of channels that a node keeps awake.
const HEADS_MAX: usize = 100_000;
const BODY_BYTES_MAX: usize = 8 << 20;
/// The number of heads that are read without leaving the runtime's thread.
const INLINE_READS_MAX: usize = 8;
/// The number of channels that one request wakes at a time after a crash.
const WAKES_MAX: usize = 16;

/// The bounds of a channel's messages.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct ChannelHead {
    pub seq: u64,
    /// Retention has removed the messages up to this `seq`.
    pub trimmed: u64,
}

impl ChannelHead {
    fn raise(&mut self, other: ChannelHead) {
        self.seq = self.seq.max(other.seq);
        self.trimmed = self.trimmed.max(other.trimmed);
    }
}

/// A channel's head and times.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct Activity {
    pub head: ChannelHead,
    pub clock_ms: u64,
    /// The time at which the last message was committed, or else the clock. An imported message has an older timestamp.
    pub posted_ms: u64,
}

/// Heads by group number.
pub type Heads = BTreeMap<u64, ChannelHead>;

#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub enum Selection {
    Groups(Vec<u64>),
    /// The channels that are awake on the receiver, and of which the sender has no replica.
    Awake,
}

/// Requests the heads of several channels, without waking them.
pub struct ReadHeads;

impl Request for ReadHeads {
    const KIND: u8 = 41;
    const LEVEL: u32 = MEMBERS_LEVEL;
    type Body = Bincode<Selection, BODY_BYTES_MAX>;
    type Response = Bincode<Heads, BODY_BYTES_MAX>;
}

/// Like [`ReadHeads`] for some groups, but also returns their times. The body also has the clock from which
/// [`Activity::posted_ms`] must be exact.
pub struct ReadActivity;

impl Request for ReadActivity {
    const KIND: u8 = 59;
    const LEVEL: u32 = PEOPLE_LEVEL;
    type Body = Bincode<(Vec<u64>, Option<u64>), BODY_BYTES_MAX>;
    type Response = Bincode<BTreeMap<u64, Activity>, BODY_BYTES_MAX>;
}

/// Returns the highest head among each channel's reachable replicas, because one that sleeps may lag. A channel
/// without a reachable replica is missing from the result.
pub async fn of(groups: &Arc<Groups>, channels: &[&Channel]) -> Result<Heads, ReadError> {
    let ask = |(node, ids)| async move {
        match node == groups.ctx.node() {
            true => heads_of(read_stored(groups, ids).await.unwrap_or_default()),
            false => fetch(groups, node, &Selection::Groups(ids)).await,
        }
    };
    Ok(highest(
        join_all(by_node(groups, channels)?.into_iter().map(ask)).await,
    ))
}

/// Like [`of`], with the times.
pub async fn activity(
    groups: &Arc<Groups>,
    channels: &[&Channel],
    exact_from_ms: Option<u64>,
) -> Result<BTreeMap<u64, Activity>, ReadError> {
    let ask = |(node, ids)| async move {
        if node == groups.ctx.node() {
            return read_activity(groups, ids, exact_from_ms).await.ok();
        }
        let peer = groups.ctx.peer(node).filter(|peer| peer.is_up())?;
        ReadActivity::call(&peer, &(ids, exact_from_ms), DEADLINE)
            .await
            .ok()
    };
    let responses = join_all(by_node(groups, channels)?.into_iter().map(ask)).await;
    let mut merged = BTreeMap::<u64, Activity>::new();
    for (group, found) in responses.into_iter().flatten().flatten() {
        let known = merged.entry(group).or_default();
        known.head.raise(found.head);
        known.clock_ms = known.clock_ms.max(found.clock_ms);
        known.posted_ms = known.posted_ms.max(found.posted_ms);
    }
    Ok(merged)
}

/// Returns the heads of the channels that are awake anywhere. `trimmed` is 0 in all of them.
pub async fn of_awake(groups: &Arc<Groups>) -> Heads {
    let (ctx, mut all) = (&groups.ctx, Vec::new());
    let nodes = ctx.nodes();
    if ctx.replication() < nodes.len() {
        let others = nodes.iter().filter(|node| **node != ctx.node());
        all = join_all(others.map(|node| fetch(groups, *node, &Selection::Awake))).await;
    }
    all.push(read_awake(groups, None));
    highest(all)
}

pub async fn serve(
    groups: Arc<Groups>,
    from: NodeId,
    request: Selection,
) -> Result<Heads, Rejection> {
    match request {
        Selection::Groups(mut ids) => {
            ids.truncate(HEADS_MAX);
            read_stored(&groups, ids)
                .await
                .map(heads_of)
                .map_err(Rejection::of)
        }
        Selection::Awake => Ok(read_awake(&groups, Some(from))),
    }
}

pub async fn serve_activity(
    groups: Arc<Groups>,
    _: NodeId,
    (mut ids, exact_from_ms): (Vec<u64>, Option<u64>),
) -> Result<BTreeMap<u64, Activity>, Rejection> {
    ids.truncate(HEADS_MAX);
    let found = read_activity(&groups, ids, exact_from_ms).await;
    found.map_err(Rejection::of)
}

/// Returns the head of the local replica, which is empty if this node has none or cannot read it.
pub fn local(groups: &Groups, id: GroupId) -> Result<Activity, ReadError> {
    let head = match stored::least_head(&groups.ctx.store, id) {
        Err(_) if groups.ctx.store.is_damaged(id) => return Ok(Activity::default()),
        head => head?,
    };
    // A message is acknowledged before its rows can be read.
    let announced = groups.registry.look(id, |group| group.open_replica());
    let announced = announced.flatten().map_or(0, |replica| replica.tap.head());
    let clock_ms = match announced > head.seq {
        true => u64::MAX,
        false => head.clock_ms,
    };
    Ok(Activity {
        head: ChannelHead {
            seq: head.seq.max(announced),
            trimmed: head.oldest() - 1,
        },
        clock_ms,
        posted_ms: clock_ms,
    })
}

/// Returns the groups of these channels by the nodes of their replicas.
fn by_node(
    groups: &Groups,
    channels: &[&Channel],
) -> Result<BTreeMap<NodeId, Vec<u64>>, ReadError> {
    let (rows, mut asked) = (groups.ctx.directory_rows(), BTreeMap::<_, Vec<_>>::new());
    for channel in channels {
        let placement = moves::placement(&rows, channel).map_err(storage_error)?;
        for node in placement.voters {
            asked.entry(node).or_default().push(channel.group);
        }
    }
    Ok(asked)
}

fn heads_of(found: BTreeMap<u64, Activity>) -> Heads {
    found.into_iter().map(|(id, it)| (id, it.head)).collect()
}

async fn read_activity(
    groups: &Arc<Groups>,
    ids: Vec<u64>,
    exact_from_ms: Option<u64>,
) -> Result<BTreeMap<u64, Activity>, ReadError> {
    let mut found = read_stored(groups, ids).await?;
    let is_late =
        |it: &Activity| exact_from_ms.is_some_and(|at_ms| (at_ms..u64::MAX).contains(&it.clock_ms));
    let late = found.iter().filter(|(_, it)| is_late(it));
    let posted = read_each(groups, late.map(|(id, _)| *id).collect(), |groups, id| {
        // A replica that has just gone must not cost the response the other channels.
        let Ok(rows) = sources::rows(groups, id.0) else {
            return Ok(None);
        };
        let posted_ms = channel::History::new(&rows).and_then(|it| it.last_posted_ms());
        Ok(Some((id.0, posted_ms.map_err(storage_error)?)))
    });
    for (id, posted_ms) in posted.await?.into_iter().flatten() {
        found.entry(id).or_default().posted_ms = posted_ms;
    }
    Ok(found)
}

async fn read_stored(
    groups: &Arc<Groups>,
    mut ids: Vec<u64>,
) -> Result<BTreeMap<u64, Activity>, ReadError> {
    ids.retain(|id| *id != DIRECTORY.0);
    // A store that this process created has survived no crash.
    if groups.ctx.store.recovered_sequence() > 0 {
        apply_leftovers(groups, &ids).await?;
    }
    let heads = read_each(groups, ids, |groups, id| Ok((id.0, local(groups, id)?)));
    Ok(heads.await?.into_iter().collect())
}

/// Wakes those of these channels whose logs have unapplied entries, and waits briefly until they have caught up.
/// It checks each channel once per process, unless the channel fails to catch up.
pub async fn apply_leftovers(groups: &Arc<Groups>, ids: &[u64]) -> Result<(), ReadError> {
    let next_group = directory::next_group(&groups.ctx.directory_rows()).map_err(storage_error)?;
    let unchecked: Vec<u64> = {
        let checked = lock(&groups.checked_heads);
        let is_unchecked = |id: &u64| *id < next_group && !checked.contains(GroupId(*id));
        ids.iter().copied().filter(is_unchecked).collect()
    };
    if unchecked.is_empty() {
        return Ok(());
    }
    let groups = Arc::clone(groups);
    // The task outlives a cancelled request, so that no channel is marked without being woken.
    let catching_up = accord_runtime::spawn(async move {
        let behind = read_each(&groups, unchecked, |groups, id| {
            let position = match groups.ctx.store.position(id) {
                Err(_) if groups.ctx.store.is_damaged(id) => return Ok(None),
                position => position.map_err(storage_error)?,
            };
            lock(&groups.checked_heads).insert(id);
            Ok((position.last > position.applied).then_some(id))
        });
        let behind = behind.await.unwrap_or_default().into_iter().flatten();
        let groups = &groups;
        let catch_up = |id| async move {
            let group = groups.get(id);
            group.load_record();
            if group.can_serve_locally() && group.is_caught_up().await.is_err() {
                lock(&groups.checked_heads).remove(id);
            }
        };
        stream::iter(behind)
            .for_each_concurrent(WAKES_MAX, catch_up)
            .await;
    });
    let _ = tokio::time::timeout(DEADLINE / 2, catching_up).await;
    Ok(())
}

async fn read_each<T: Send + 'static>(
    groups: &Arc<Groups>,
    ids: Vec<u64>,
    read: fn(&Groups, GroupId) -> Result<T, ReadError>,
) -> Result<Vec<T>, ReadError> {
    let (groups, is_short) = (Arc::clone(groups), ids.len() <= INLINE_READS_MAX);
    let read_all = move || {
        ids.into_iter()
            .map(|id| read(&groups, GroupId(id)))
            .collect()
    };
    match is_short {
        true => read_all(),
        false => (accord_runtime::blocking(read_all).await).unwrap_or(Err(ReadError::Stopping)),
    }
}

/// Skips the channels that `holder` has a replica of.
fn read_awake(groups: &Groups, holder: Option<NodeId>) -> Heads {
    let heads = groups.open().into_iter().filter_map(|group| {
        let is_held = holder.is_some_and(|node| {
            group
                .placement()
                .is_some_and(|it| it.voters.contains(&node))
        });
        let replica = group
            .open_replica()
            .filter(|_| group.id != DIRECTORY && !is_held)?;
        let head = ChannelHead {
            seq: replica.tap.head(),
            trimmed: 0,
        };
        Some((group.id.0, head))
    });
    heads.take(HEADS_MAX).collect()
}

/// Returns no heads if the peer is down or fails.
async fn fetch(groups: &Groups, node: NodeId, request: &Selection) -> Heads {
    let Some(peer) = groups.ctx.peer(node).filter(|peer| peer.is_up()) else {
        return Heads::new();
    };
    let heads = ReadHeads::call(&peer, request, DEADLINE).await;
    heads.unwrap_or_default()
}

fn highest(all: Vec<Heads>) -> Heads {
    let merge = |mut merged: Heads, heads: Heads| {
        for (group, head) in heads {
            merged.entry(group).or_default().raise(head);
        }
        merged
    };
    all.into_iter().reduce(merge).unwrap_or_default()
}
