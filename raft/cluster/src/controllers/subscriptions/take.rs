//! Reads the batches of a subscription's next channels on their leader, and leases them.
//!
//! Each read is linearizable, so a deposed leader hands out no text that has been deleted.

use std::sync::Arc;
use std::time::Duration;

use accord_machine::Committed;
use accord_machine::DIRECTORY;
use accord_machine::Pos;
use accord_machine::ToCommand as _;
use accord_machine::channel;
use accord_machine::channel::Acknowledge;
use accord_machine::channel::History;
use accord_machine::channel::Included;
use accord_machine::channel::PinBatch;
use accord_machine::channel::PinnedBatch;
use accord_machine::channel::Unread;
use accord_machine::directory::SUBSCRIPTIONS_LEVEL;
use accord_machine::directory::subscriptions;
use accord_machine::directory::subscriptions::EventType;
use accord_machine::directory::subscriptions::SubscriptionId;
use accord_storage::GroupId;
use accord_transport::NodeId;
use accord_transport::Rejection;
use bincode::Decode;
use bincode::Encode;
use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use tokio::time::Instant;
use tokio::time::timeout_at;

use super::compare;
use super::targets;
use crate::api::BATCH_CONTROL_LEVEL;
use crate::api::BATCHES_MAX;
use crate::api::Consistency;
use crate::api::CreatedChannel;
use crate::api::EventBatch;
use crate::api::Messages;
use crate::api::Pull;
use crate::api::Query;
use crate::api::ReadError;
use crate::api::Receipt;
use crate::api::ReceiptCursor;
use crate::api::Replay;
use crate::api::SentBatch;
use crate::api::Subscription;
use crate::api::storage_error;
use crate::fair::Permit;
use crate::groups::Groups;
use crate::groups::backlog::Ticket;
use crate::groups::backlog::Turn;
use crate::groups::backlog::TurnEnd;
use crate::groups::group::Group;
use crate::groups::group::GroupHandle;
use crate::groups::group::Replica;
use crate::groups::history;
use crate::groups::history::Answer;
use crate::groups::history::MESSAGES_MAX;
use crate::groups::sources;
use crate::rpc::Request;
use crate::rpc::format::Bincode;
use crate::rpc::format::Empty;

/// The size of the texts that the channels of one pull share. Each may exceed its part by one event and its state.
const TEXT_BYTES: usize = 1 << 20;
/// The size of the texts from which a response takes no further batch.
const TEXT_BYTES_MAX: usize = 4 << 20;
/// The time for which a pull waits for its first channel, and then at least for the others. Both grow for a channel that
/// has been too slow before, so that a distant or a cold one gets through.
const FIRST_WAIT: Duration = Duration::from_secs(1);
const OTHERS_WAIT: Duration = Duration::from_millis(25);
pub(crate) const WAIT_MAX: Duration = Duration::from_secs(3);
/// The lease under which this node acknowledges a batch that has no selected event.
const SKIP_LEASE_MS: u64 = 5_000;

/// Takes batches from the receiver's queue.
pub(crate) struct TakeBatches;

impl Request for TakeBatches {
    const KIND: u8 = 54;
    const LEVEL: u32 = SUBSCRIPTIONS_LEVEL;
    type Body = Bincode<(Subscription, Pull), 4_096>;
    type Response = Bincode<Vec<EventBatch>, { 32 << 20 }>;
}

/// Ends leases of the receiver without an acknowledgement.
pub(crate) struct ReturnBatches;

impl Request for ReturnBatches {
    const KIND: u8 = 55;
    const LEVEL: u32 = SUBSCRIPTIONS_LEVEL;
    type Body = Bincode<Returned, { 64 << 10 }>;
    type Response = Empty;
}

/// Asks whether a lease of the receiver still runs. It names a subscription, a group and the lease.
pub(crate) struct IsLeased;

impl Request for IsLeased {
    const KIND: u8 = 57;
    const LEVEL: u32 = SUBSCRIPTIONS_LEVEL;
    type Body = Bincode<(SubscriptionId, u64, u32), 64>;
    type Response = Bincode<bool, 8>;
}

#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub(crate) struct Returned {
    pub(crate) subscription: SubscriptionId,
    /// Groups and their leases.
    pub(crate) leases: Vec<(u64, u32)>,
    pub(crate) delay_ms: Option<u32>,
    pub(crate) error: Option<String>,
}

/// The channels of one pull, each with the number of events that it may add.
pub(crate) struct Picked(Vec<(Ticket, usize)>);

/// A batch without its receipt.
struct Read {
    batch: EventBatch,
    cursor: Option<ReceiptCursor>,
    /// The time of the first event after the batch, if there is one.
    next_ms: Option<u64>,
    _memory: Option<Permit>,
}

pub(crate) async fn serve(
    groups: Arc<Groups>,
    _: NodeId,
    (subscription, pull): (Subscription, Pull),
) -> Result<Vec<EventBatch>, Rejection> {
    let picked = pick(&groups, &subscription, pull);
    Ok(lease(&groups, &subscription, pull, picked).await)
}

pub(crate) fn serve_return(groups: &Arc<Groups>, _: NodeId, it: Returned) -> Result<(), Rejection> {
    let delay = it.delay_ms.map(|ms| Duration::from_millis(ms.into()));
    for (group, lease) in it.leases {
        let (lease, error) = ((GroupId(group), lease), it.error.as_deref());
        groups.backlog.fail(it.subscription, lease, delay, error);
    }
    Ok(())
}

pub(crate) fn serve_is_leased(
    groups: &Arc<Groups>,
    _: NodeId,
    (subscription, group, lease): (SubscriptionId, u64, u32),
) -> Result<bool, Rejection> {
    Ok((groups.backlog).is_leased(&subscription, GroupId(group), lease))
}

/// Takes as many channels as their events fill the pull, and leaves the others to other workers.
pub(crate) fn pick(groups: &Groups, subscription: &Subscription, pull: Pull) -> Picked {
    let (mut picked, mut room) = (Vec::new(), pull.events_max);
    for _ in 0..2 * BATCHES_MAX {
        if room == 0 || picked.len() >= pull.batches_max.min(BATCHES_MAX) {
            break;
        }
        let Some(ticket) = groups.backlog.take(subscription.id, picked.is_empty()) else {
            break;
        };
        let events = match estimate(groups, subscription, ticket.turn) {
            Ok(Some(events)) => events.clamp(1, room.min(MESSAGES_MAX)),
            Ok(None) => {
                ticket.end(TurnEnd::Empty);
                continue;
            }
            Err(_) => continue,
        };
        if ticket.turn.is_probe {
            probe(groups, ticket);
            continue;
        }
        let is_alone = ticket.turn.failures > 0;
        room -= events;
        picked.push((ticket, events));
        if is_alone {
            break;
        }
    }
    let extra = room / picked.len().max(1);
    picked.iter_mut().for_each(|(_, events)| *events += extra);
    Picked(picked)
}

/// Waits in the background until a channel can be read, so that no worker has to.
fn probe(groups: &Groups, ticket: Ticket) {
    let group = match ticket.turn.is_deleted {
        true => groups.directory(),
        false => groups.get(ticket.turn.group),
    };
    accord_runtime::spawn(async move {
        let probed = timeout_at(Instant::now() + WAIT_MAX, led_replica(&group));
        if matches!(probed.await, Ok(Ok(_) | Err(ReadError::NotFound))) {
            ticket.end(TurnEnd::ProbePassed);
        }
    });
}

/// Reads the picked channels, and leases the batches of those that respond in time.
pub(crate) async fn lease(
    groups: &Arc<Groups>,
    subscription: &Subscription,
    pull: Pull,
    Picked(picked): Picked,
) -> Vec<EventBatch> {
    let stalls = picked.iter().map(|(it, _)| it.turn.stalls).max();
    let stalls = stalls.unwrap_or(0).min(4);
    let (began, bytes) = (Instant::now(), TEXT_BYTES / picked.len().max(1));
    let read = |(ticket, events): (Ticket, usize)| async move {
        let found = match ticket.turn.is_deleted {
            true => read_deletion(groups, subscription, ticket.turn.group).await,
            false => Box::pin(read(groups, subscription, ticket.turn, (events, bytes))).await,
        };
        (ticket, found)
    };
    let mut reads: FuturesUnordered<_> = picked.into_iter().map(read).collect();
    let mut deadline = began + WAIT_MAX.min(FIRST_WAIT * (1 << stalls));
    let (mut batches, mut text_bytes) = (Vec::new(), 0);
    while let Ok(Some((ticket, found))) = timeout_at(deadline, reads.next()).await {
        match found {
            Ok(Some(read)) if read.batch.is_empty() => skip(groups, subscription, ticket, &read),
            Ok(Some(_)) if text_bytes >= TEXT_BYTES_MAX => ticket.end(TurnEnd::Unused),
            Ok(Some(read)) => {
                let wait = began.elapsed().max(OTHERS_WAIT) * (1 << (2 * stalls));
                deadline = deadline.min(Instant::now() + wait);
                text_bytes += read.batch.text_bytes();
                batches.push((ticket, read));
            }
            Ok(None) | Err(ReadError::NotFound) => ticket.end(TurnEnd::Empty),
            Err(error) => {
                tracing::debug!(group = ticket.turn.group.0, %error, "a batch could not be read");
            }
        }
    }
    groups.backlog.count_batches(batches.len());
    let grant = |(ticket, read): (Ticket, Read)| {
        let attempt = ticket.turn.failures.saturating_add(1);
        let receipt = begin_lease(groups, subscription, ticket, pull.lease_ms, &read);
        EventBatch {
            receipt: receipt.text(&subscription.id),
            attempt,
            ..read.batch
        }
    };
    batches.into_iter().map(grant).collect()
}

/// Estimates a channel's events without waking it. Returns `None` if this node has none to deliver.
fn estimate(
    groups: &Groups,
    subscription: &Subscription,
    turn: Turn,
) -> Result<Option<usize>, ReadError> {
    if turn.is_deleted {
        return Ok(Some(1));
    }
    let (store, id) = (&groups.ctx.store, turn.group);
    let found = compare::find(&groups.ctx, id).map_err(storage_error)?;
    let Some((channel, _)) = found.filter(|(_, it)| subscription.covers(it.visibility)) else {
        return Ok(None);
    };
    let pending = |rows, head| compare::pending(groups, rows, head, &channel, subscription);
    let replica = groups.registry.look(id, Group::open_replica).flatten();
    let snapshot;
    let found = match &replica {
        Some(replica) => pending(&replica.rows, replica.tap.pos()),
        None => {
            let Ok(stored) = sources::rows(groups, id.0) else {
                return Ok(Some(1));
            };
            snapshot = stored;
            pending(&snapshot, Pos::default())
        }
    };
    let is_applied = || store.position(id).is_ok_and(|it| it.last == it.applied);
    Ok(match found {
        Ok(Some(pending)) => Some(pending.events),
        Ok(None) if is_applied() => None,
        // The read finds out.
        Ok(None) | Err(_) => Some(1),
    })
}

/// Returns the replica once it has applied every acknowledged write, or `None` if another node leads the group. The
/// request wakes that node's replica, which then queues the channel.
async fn led_replica(group: &GroupHandle) -> Result<Option<Arc<Replica>>, ReadError> {
    group.load_record();
    if !group.can_serve_locally() {
        return match group.has_local_replica() {
            true => Err(ReadError::Recovering),
            false => Ok(None),
        };
    }
    // Waiting for a channel without a majority would delay the worker's other channels.
    let voters = group.replicas().unwrap_or_default();
    let up = voters
        .iter()
        .filter(|node| group.ctx.takes_part(group.id, **node));
    if up.count() < accord_consensus::quorum(voters.len()) {
        return Err(ReadError::NoLeader);
    }
    let replica = group.caught_up(Consistency::Linearizable).await?;
    Ok(replica
        .consensus
        .leadership()
        .is_this_node()
        .then_some(replica))
}

async fn read(
    groups: &Groups,
    subscription: &Subscription,
    turn: Turn,
    (events_max, bytes_max): (usize, usize),
) -> Result<Option<Read>, ReadError> {
    let id = turn.group;
    let group = groups.get(id);
    let replica = match led_replica(&group).await? {
        Some(replica) => replica,
        // A replica that has moved here leads before the directory lists it.
        None if groups.backlog.leads(id) => return Err(ReadError::Recovering),
        None => return Ok(None),
    };
    if is_outdated(groups, subscription)? {
        return Err(ReadError::Recovering);
    }
    let found = compare::find(&groups.ctx, id).map_err(storage_error)?;
    let (channel, place) = found.ok_or(ReadError::NotFound)?;
    let (rows, eras) = (&replica.rows, compare::eras(groups, id));
    let head = channel::head(rows).map_err(storage_error)?;
    let unread = Unread::of(rows, &head, subscription, id.0, eras).map_err(storage_error)?;
    if unread.is_empty(head.pos()) {
        return Ok(None);
    }
    let has_level = groups.witness.has_level(BATCH_CONTROL_LEVEL);
    let is_pinned = has_level && subscription.selection.endpoint.is_some();
    let stored = match is_pinned {
        true => PinnedBatch::of(rows, subscription.slot).map_err(storage_error)?,
        false => None,
    };
    let pinned_at = |pos| PinnedBatch {
        subscription: subscription.id,
        era: eras.channel,
        pos,
    };
    let retried = stored.filter(|it| {
        *it == pinned_at(it.pos) && it.pos >= unread.after && !unread.is_empty(it.pos)
    });
    // The messages of a retried range may have grown.
    let bytes_max = retried.map_or(bytes_max, |_| TEXT_BYTES_MAX);
    let has_gap = |oldest: u64| unread.after.seq + 1 < oldest;
    let replay = Replay {
        // Position 0 stands for the oldest retained message.
        after: match has_gap(head.oldest()) {
            true => Pos::default(),
            false => unread.after,
        },
        has_changes: true,
        included: Some(Included::NOTHING),
        limit: events_max - usize::from(unread.has_creation),
        bytes_max,
    };
    let mut batch = EventBatch {
        is_new_era: unread.is_new_era,
        created: unread.has_creation.then(|| CreatedChannel {
            name: channel.name.clone(),
            visibility: place.visibility,
            created_ms: channel.created_ms,
        }),
        events: Committed::empty(unread.after),
        ..batch_of(groups, id, channel.server, channel.id)
    };
    let mut memory = groups.reads.responses.permit(group.share());
    if replay.limit > 0 && unread.after < head.pos() {
        let has_state = subscription.wants(EventType::State);
        let page = replay_page(groups, &replica, (replay, has_state), &mut memory).await;
        let page = page.map_err(|error| groups.explain(id, error))?;
        batch.trimmed_below = Some(page.extent.oldest).filter(|it| has_gap(*it));
        batch.events = page.into_replayed(unread.after);
        (batch.events.messages).retain(|_| subscription.wants(EventType::Message));
        (batch.events.changes).retain(|it| subscription.wants(EventType::from(&it.kind)));
    }
    let halved = turn
        .events_max
        .filter(|max| batch.boundaries().count() > *max);
    let halved = halved.and_then(|max| batch.boundaries().nth(max - 1));
    if let Some(end) = halved.into_iter().chain(retried.map(|it| it.pos)).min() {
        batch.truncate(end);
    }
    if has_level && !batch.events.changes.is_empty() {
        let before = batch.text_bytes();
        let added = targets::add(&mut batch, &replica, bytes_max).await;
        added.map_err(|error| groups.explain(id, error))?;
        memory.force_resize(memory.amount() + batch.text_bytes().saturating_sub(before));
    }
    let pos = batch.events.through;
    if is_pinned && !batch.is_empty() && stored != Some(pinned_at(pos)) {
        let operation = PinBatch {
            slot: subscription.slot,
            batch: pinned_at(pos),
            replaces: stored.map(|it| it.pos),
        };
        pin(&group, operation).await.ok_or(ReadError::Busy)?;
    }
    Ok(Some(Read {
        batch,
        cursor: Some(ReceiptCursor {
            era: eras.channel,
            replaces: unread.replaces,
            pos,
        }),
        next_ms: (channel::time_after(rows, &head, pos).map_err(storage_error)?)
            .map(|it| it.max(subscription.created_ms)),
        _memory: Some(memory),
    }))
}

/// Commits the range of a batch before it is pushed. No quota applies, because that could stall the subscription.
async fn pin(group: &GroupHandle, operation: PinBatch) -> Option<()> {
    group.admit().ok()?;
    let outcome = group.lane().submit(operation.to_command())?;
    outcome.await.ok()?.result::<PinBatch>()?.ok()
}

/// Whether the local directory has deleted or changed the subscription. The old selection would skip or reveal events.
fn is_outdated(groups: &Groups, subscription: &Subscription) -> Result<bool, ReadError> {
    let all = subscriptions::list(&groups.ctx.directory_rows(), subscription.server);
    let is_current =
        |it: &Subscription| it.id == subscription.id && it.revision <= subscription.revision;
    Ok(!all.map_err(storage_error)?.iter().any(is_current))
}

/// Reads a page. Of all pages that need a snapshot of the state, only the last has it.
async fn replay_page(
    groups: &Groups,
    replica: &Arc<Replica>,
    (replay, has_state): (Replay, bool),
    memory: &mut Permit,
) -> Result<Messages, ReadError> {
    let history = || History::new(&replica.rows).map_err(storage_error);
    if !has_state || history()?.needs_snapshot(replay.after) {
        let state_at = history()?.head().pos();
        let query = Query::ReplayAfterSnapshot { replay, state_at };
        let page = read_page(groups, replica, &query, memory).await?;
        if !has_state || history()?.needs_snapshot(page.next.unwrap_or(state_at)) {
            return Ok(page);
        }
    }
    read_page(groups, replica, &Query::Replay(replay), memory).await
}

async fn read_page(
    groups: &Groups,
    replica: &Arc<Replica>,
    query: &Query,
    memory: &mut Permit,
) -> Result<Messages, ReadError> {
    loop {
        match history::answer(&groups.reads, replica, query, None, Some(&mut *memory)).await? {
            Answer::Found(page) => return Ok(page),
            // The pull's deadline ends the wait.
            Answer::Needs(bytes) => memory.resize(bytes + bytes / 16).await,
        }
    }
}

async fn read_deletion(
    groups: &Groups,
    subscription: &Subscription,
    id: GroupId,
) -> Result<Option<Read>, ReadError> {
    // The sweep removes the channel from the queue if another node leads.
    let replica = led_replica(&groups.directory()).await?;
    let replica = replica.ok_or(ReadError::NoLeader)?;
    let found = subscriptions::deleted_channel(&replica.rows, subscription, id.0);
    Ok(found.map_err(storage_error)?.map(|deleted| Read {
        batch: EventBatch {
            deleted_ms: Some(deleted.deleted_ms),
            ..batch_of(groups, id, deleted.server, deleted.channel)
        },
        cursor: None,
        next_ms: None,
        _memory: None,
    }))
}

fn batch_of(groups: &Groups, id: GroupId, server: [u8; 16], channel: [u8; 16]) -> EventBatch {
    EventBatch {
        server,
        channel,
        era: groups.witness.channel_era(id).to_string(),
        cluster_era: groups.witness.channel_era(DIRECTORY).to_string(),
        ..EventBatch::default()
    }
}

/// Acknowledges a batch that has no event for a worker.
fn skip(groups: &Groups, subscription: &Subscription, ticket: Ticket, read: &Read) {
    let (group, lease) = (groups.get(ticket.turn.group), ticket.turn.lease);
    if let Some(cursor) = read.cursor.filter(|_| group.admit().is_ok()) {
        begin_lease(groups, subscription, ticket, SKIP_LEASE_MS, read);
        let command = acknowledgement(subscription, cursor, lease).to_command();
        drop(group.lane().submit(command));
    }
}

pub(crate) fn acknowledgement(
    subscription: &Subscription,
    cursor: ReceiptCursor,
    lease: u32,
) -> Acknowledge {
    Acknowledge {
        slot: subscription.slot,
        subscription: subscription.id,
        era: cursor.era,
        replaces: cursor.replaces,
        pos: cursor.pos,
        lease,
        is_expired: false,
    }
}

fn begin_lease(
    groups: &Groups,
    subscription: &Subscription,
    ticket: Ticket,
    lease_ms: u64,
    read: &Read,
) -> Receipt {
    let now_ms = groups.ctx.clocks.now_ms();
    let receipt = Receipt {
        group: ticket.turn.group.0,
        cursor: read.cursor,
        node: groups.ctx.node(),
        lease: ticket.turn.lease,
        expires_ms: now_ms.saturating_add(lease_ms),
    };
    let batch = SentBatch {
        channel: read.batch.channel,
        after: read.batch.events.after,
        events: read.batch.boundaries().count().max(1),
        is_pushed: subscription.selection.endpoint.is_some(),
        receipt,
    };
    ticket.end(TurnEnd::Leased {
        batch,
        lease_ms,
        next_since_ms: read.next_ms.unwrap_or(now_ms),
    });
    receipt
}
