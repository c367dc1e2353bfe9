//! Answers queries about a channel's messages from one snapshot of the local replica.

use std::sync::Arc;
use std::time::Duration;

use accord_consensus::SnapshotRows;
use accord_machine::Committed;
use accord_machine::MachineError;
use accord_machine::Message;
use accord_machine::Pos;
use accord_machine::Text;
use accord_machine::channel;
use accord_machine::channel::Change;
use accord_machine::channel::ChangeKind;
use accord_machine::channel::History;
use accord_machine::channel::PageLimit;
use accord_machine::channel::StateSnapshot;
use accord_runtime::TimeSlice;
use accord_storage::Order;
use tokio::time::Instant;

use crate::api::Messages;
use crate::api::Query;
use crate::api::Range;
use crate::api::ReadError;
use crate::api::storage_error;
use crate::fair::Permit;
use crate::fair::Pool;
use crate::fair::Share;
use crate::groups::group::Replica;

/// The maximum number of messages per read.
pub const MESSAGES_MAX: usize = 1_000;
/// The same for a replay. A subscription's batch costs a round trip and a commit, so small messages fill larger ones.
const REPLAY_EVENTS_MAX: usize = 10_000;
/// A read ends once its texts reach this size. The caller continues from the last message.
const BYTES_MAX: usize = 4 * 1024 * 1024;
/// A read of at most this much text runs on the task's own thread, and reserves its memory afterwards. So each
/// thread has one such read at a time that is not counted.
const SMALL_BYTES: usize = 256 * 1024;
/// The factor by which a read's limit grows when a page turns out to be larger.
const GROWTH: usize = 2;
/// A text is in memory twice while it is encoded for a client.
const COPIES: usize = 2;
/// The memory that a message, a change or a key needs besides its text, including its JSON fields.
const ITEM_BYTES: usize = 400;
/// The maximum wait for a search's turn. It leaves the client time to try another node.
pub(super) const SEARCH_WAIT_MAX: Duration = Duration::from_secs(3);

/// The messages that a timeline reads without a turn, and with one. The latter take a few tenths of a second.
const TIMELINE_WORK: PageLimit = PageLimit {
    items: 2 * MESSAGES_MAX,
    bytes: 2 * SMALL_BYTES,
};
const DEEP_TIMELINE_WORK: PageLimit = PageLimit {
    items: 200_000,
    bytes: 64 << 20,
};

/// The pools that reads draw from.
pub struct ReadPools {
    pub responses: Arc<Pool>,
    /// Runs one search or large read at a time, so that they use at most one CPU and leave the others to writes.
    pub scans: Arc<Pool>,
}

/// The memory that a read reserves for its result. The caller keeps it until the client has the result.
#[derive(Debug)]
pub struct ReadMemory {
    /// A permit of `Node::responses`.
    pub permit: Permit,
    /// The time for which the read may still wait for memory. Without a limit, the caller must limit the number of waiting reads.
    pub wait_max: Option<Duration>,
}

/// The result of one attempt at a read.
pub enum Answer {
    Found(Messages),
    /// The read needs this many bytes, which are not available now. It holds no data, so it can wait.
    Needs(usize),
}

impl ReadPools {
    pub fn new(responses_bytes: usize) -> ReadPools {
        ReadPools {
            responses: Pool::new(responses_bytes),
            scans: Pool::new(1),
        }
    }
}

impl ReadMemory {
    /// Waits for the memory that an attempt lacked.
    ///
    /// # Errors
    /// `Busy` after the maximum wait.
    pub async fn wait_for(&mut self, bytes: usize) -> Result<(), ReadError> {
        // The margin lets the next attempt succeed although the channel has grown meanwhile.
        let bytes = bytes + bytes / 16;
        let Some(wait_max) = &mut self.wait_max else {
            self.permit.resize(bytes).await;
            return Ok(());
        };
        let since = Instant::now();
        let is_granted = self.permit.resize_within(bytes, *wait_max).await;
        *wait_max = wait_max.saturating_sub(since.elapsed());
        is_granted.then_some(()).ok_or(ReadError::Busy)
    }
}

impl Answer {
    /// Resizes `memory` to fit a result, or else drops the result.
    pub fn within(memory: Option<&mut Permit>, found: Messages) -> Answer {
        let Some(memory) = memory else {
            return Answer::Found(found);
        };
        let bytes = memory_for(&found);
        match memory.try_resize(bytes) {
            true => Answer::Found(found),
            false => Answer::Needs(bytes),
        }
    }
}

/// Reads the messages in `range` that this replica has applied.
///
/// # Errors
/// `Trimmed`, or `Storage` if rows or entries cannot be read.
pub fn read(replica: &Replica, range: Range) -> Result<Messages, ReadError> {
    answer_now(replica, &Query::Range(range), None)
}

/// Answers a query. With `memory`, a large result is reserved before it is read. The size of a page is not known in
/// advance, so the page is read with a growing limit until it ends for another reason.
///
/// # Errors
/// Like [`read`], or `Busy` if a search has waited too long.
pub async fn answer(
    pools: &ReadPools,
    replica: &Arc<Replica>,
    query: &Query,
    reader: Option<&str>,
    memory: Option<&mut Permit>,
) -> Result<Answer, ReadError> {
    let mut read = Read {
        replica,
        query,
        reader,
        bytes_max: page_bytes_max(query),
    };
    let Some(memory) = memory else {
        let found = read.run(pools, Share::default(), false).await?;
        return Ok(Answer::Found(found));
    };
    let (page_max, state) = (read.bytes_max, snapshot_bytes(replica, query)?);
    read.bytes_max = page_max.min(SMALL_BYTES);
    loop {
        let is_large = state + read.bytes_max > SMALL_BYTES;
        let needed = COPIES * (state + read.bytes_max);
        if is_large && needed > memory.amount() && !memory.try_resize(needed) {
            return Ok(Answer::Needs(needed));
        }
        let found = read.run(pools, memory.share(), is_large).await?;
        // A longer replay is not worth reading again.
        let is_long = found.messages.len() + found.changes.len() > MESSAGES_MAX;
        if is_long || read.bytes_max == page_max || page_bytes(&found) < read.bytes_max {
            return Ok(Answer::within(Some(memory), found));
        }
        read.bytes_max = page_max.min(GROWTH * read.bytes_max);
    }
}

/// One execution of a query.
struct Read<'a> {
    replica: &'a Arc<Replica>,
    query: &'a Query,
    reader: Option<&'a str>,
    /// The size of the texts at which a page ends.
    bytes_max: usize,
}

impl Read<'_> {
    /// Runs a search or a large read on a blocking thread, where it delays no other task.
    async fn run(
        &self,
        pools: &ReadPools,
        share: Share,
        is_large: bool,
    ) -> Result<Messages, ReadError> {
        let turn = match self.query {
            Query::Search { .. }
            | Query::Reactions { .. }
            | Query::Timeline { is_deep: true, .. } => {
                let turn = pools.scans.take_within(share, 1, SEARCH_WAIT_MAX);
                turn.await.ok_or(ReadError::Busy)?
            }
            // Large reads hold their memory, which limits how many wait here.
            _ if is_large => pools.scans.take(share, 1).await,
            _ => return answer_up_to(self.replica, self.query, self.reader, self.bytes_max),
        };
        let (replica, query) = (Arc::clone(self.replica), self.query.clone());
        let (reader, bytes_max) = (self.reader.map(str::to_owned), self.bytes_max);
        let found = accord_runtime::blocking(move || {
            // The turn lasts until the work ends, even if the caller has gone.
            let _turn = turn;
            answer_up_to(&replica, &query, reader.as_deref(), bytes_max)
        });
        found.await.unwrap_or(Err(ReadError::Stopping))
    }
}

/// Returns the size of the texts at which the query's page ends.
fn page_bytes_max(query: &Query) -> usize {
    match query {
        Query::Extent | Query::State { .. } | Query::Reactions { .. } => 0,
        Query::Replay(replay) | Query::ReplayAfterSnapshot { replay, .. } => {
            replay.bytes_max.min(BYTES_MAX)
        }
        Query::Range(_)
        | Query::Replies { .. }
        | Query::RepliesBefore { .. }
        | Query::Timeline { .. }
        | Query::Search { .. } => BYTES_MAX,
    }
}

/// Returns the size of the state if the query reads all of it, and otherwise 0. A prefix usually selects a small part.
fn snapshot_bytes(replica: &Replica, query: &Query) -> Result<usize, ReadError> {
    let known = match query {
        Query::State { prefix, .. } if prefix.is_empty() => None,
        Query::Replay(replay) if replay.has_changes => Some(replay.after),
        Query::ReplayAfterSnapshot { replay, state_at } => Some(replay.after.max(*state_at)),
        _ => return Ok(0),
    };
    let history = History::new(&replica.rows).map_err(storage_error)?;
    let bytes = usize::try_from(history.head().state_bytes()).unwrap_or(usize::MAX);
    let is_needed = known.is_none_or(|known| history.needs_snapshot(known));
    Ok(if is_needed { bytes } else { 0 })
}

/// Returns the size of the texts that count towards the limit of a page.
fn page_bytes(found: &Messages) -> usize {
    let messages = found.messages.iter().map(Message::text_bytes);
    let changes = found.changes.iter().map(Change::text_bytes);
    messages.chain(changes).sum::<usize>() - found.snapshot().map_or(0, StateSnapshot::text_bytes)
}

/// Estimates the memory of a result together with its JSON, which needs six bytes for a control character.
fn memory_for(found: &Messages) -> usize {
    let edits = found.changes.iter().filter_map(|it| match &it.kind {
        ChangeKind::Edited { text, .. } | ChangeKind::Appended { text, .. } => Some(text),
        _ => None,
    });
    let texts = found.messages.iter().map(|it| &it.body).chain(edits);
    let controls = |text: &Text| text.as_bytes().iter().filter(|byte| **byte < b' ').count();
    let (keys, state) = found
        .snapshot()
        .map_or((0, 0), |it| (it.entries.len(), it.text_bytes()));
    COPIES * (page_bytes(found) + state)
        + 5 * texts.map(controls).sum::<usize>()
        + ITEM_BYTES * (found.messages.len() + found.changes.len() + keys)
}

pub fn answer_now(
    replica: &Replica,
    query: &Query,
    reader: Option<&str>,
) -> Result<Messages, ReadError> {
    answer_up_to(replica, query, reader, page_bytes_max(query))
}

fn answer_up_to(
    replica: &Replica,
    query: &Query,
    reader: Option<&str>,
    bytes_max: usize,
) -> Result<Messages, ReadError> {
    if *query == Query::Extent {
        let head = channel::head(&replica.rows).map_err(storage_error)?;
        return Ok(Messages::empty(head.extent()));
    }
    let group = replica.consensus.group();
    let rows = SnapshotRows::new(group.snapshot().map_err(storage_error)?);
    let history = History::new(&rows).map_err(storage_error)?;
    let extent = history.head().extent();
    if query
        .cursor()
        .is_some_and(|after| extent.has_gap_after(after))
    {
        return Err(ReadError::Trimmed {
            oldest: extent.oldest,
        });
    }
    run(&history, query, reader, bytes_max).map_err(|error| match error {
        // An index row is written only for an applied entry, and a read never goes below the floor.
        MachineError::Entry { log_index } => {
            storage_error(group.report_corruption(log_index, error.to_string()))
        }
        MachineError::View(_) | MachineError::Row(_) => storage_error(error),
    })
}

fn run(
    history: &History<'_>,
    query: &Query,
    reader: Option<&str>,
    bytes_max: usize,
) -> Result<Messages, MachineError> {
    let limit = |items: usize| PageLimit {
        items: items.min(MESSAGES_MAX),
        bytes: bytes_max,
    };
    let mut found = Messages::empty(history.head().extent());
    match *query {
        Query::Extent => {}
        Query::Range(range) => {
            let (from, order, items) = start_of(range);
            found.messages = history.page(from, order, limit(items))?;
        }
        Query::Timeline { range, is_deep } => {
            let (from, order, items) = start_of(range);
            let work = if is_deep {
                DEEP_TIMELINE_WORK
            } else {
                TIMELINE_WORK
            };
            let (page, next) = history.timeline(from, order, limit(items), work)?;
            (found.messages, found.next) = (page, next.map(Pos::of));
        }
        Query::Replies {
            root,
            after,
            limit: items,
        } => {
            let from = after.saturating_add(1);
            let (replies, has_more) =
                history.replies(root, from, Order::Ascending, limit(items))?;
            found.next = replies
                .last()
                .filter(|_| has_more)
                .map(|last| Pos::of(last.seq));
            found.messages = replies;
        }
        Query::RepliesBefore {
            root,
            before,
            limit: items,
        } => {
            let from = before.saturating_sub(1);
            (found.messages, _) = history.replies(root, from, Order::Descending, limit(items))?;
        }
        Query::Search {
            ref words,
            before,
            limit: items,
        } => {
            let (work, mut slice) = (channel::SEARCH_SCAN_MAX, TimeSlice::begin());
            let (matches, next) =
                history.search(words, before, limit(items), work, || slice.yield_if_spent())?;
            (found.messages, found.next) = (matches, next.map(Pos::of));
        }
        Query::Reactions {
            seq,
            ref key,
            ref after,
            limit,
        } => {
            // One more than a page shows that another page follows.
            found.changes = history.reactions(seq, key, after, limit.min(MESSAGES_MAX + 1))?;
        }
        Query::State { ref prefix, at } => {
            (found.changes, found.next) = (vec![history.state(prefix, at)?], Some(at));
        }
        Query::Replay(replay) | Query::ReplayAfterSnapshot { replay, .. } => {
            let state_at = match *query {
                Query::ReplayAfterSnapshot { state_at, .. } => state_at.max(replay.after),
                _ => replay.after,
            };
            let limit = PageLimit {
                items: replay.limit.min(REPLAY_EVENTS_MAX),
                bytes: bytes_max,
            };
            let Committed {
                through,
                messages,
                changes,
                ..
            } = match replay.has_changes {
                true => history.replay_with(replay.after, replay.included, state_at, limit)?,
                false => history.replay_messages(replay.after, limit)?,
            };
            (found.messages, found.changes, found.next) = (messages, changes, Some(through));
        }
    }
    if let Some(reader) = reader {
        history.mark_own_reactions(&mut found.messages, reader)?;
    }
    Ok(found)
}

/// Returns the first `seq`, the direction and the limit of a range.
fn start_of(range: Range) -> (u64, Order, usize) {
    match range {
        Range::Latest { limit } => (u64::MAX, Order::Descending, limit),
        Range::Before { seq, limit } => (seq.saturating_sub(1), Order::Descending, limit),
        Range::After { seq, limit } => (seq.saturating_add(1), Order::Ascending, limit),
    }
}
