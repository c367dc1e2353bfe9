//! Answers queries about a channel's messages from one snapshot of the local replica.

use std::sync::Arc;

use accord_consensus::SnapshotRows;
use accord_machine::Committed;
use accord_machine::MachineError;
use accord_machine::Pos;
use accord_machine::channel;
use accord_machine::channel::History;
use accord_machine::channel::PageLimit;
use accord_runtime::TimeSlice;
use accord_storage::Order;
use tokio::sync::Semaphore;

use crate::api::Messages;
use crate::api::Query;
use crate::api::Range;
use crate::api::ReadError;
use crate::api::storage_error;
use crate::groups::group::Replica;

/// The maximum number of messages per read.
pub(crate) const MESSAGES_MAX: usize = 1_000;
/// A read ends once its texts reach this size. The caller continues from the last message.
const BYTES_MAX: usize = 4 * 1024 * 1024;
/// The maximum number of searches that run or wait.
const SEARCHES_MAX: usize = 64;

/// Runs one search at a time, so that searches use at most one CPU and leave the others to writes.
pub(crate) struct Searches {
    admitted: Semaphore,
    running: Arc<Semaphore>,
}

impl Default for Searches {
    fn default() -> Searches {
        Searches {
            admitted: Semaphore::new(SEARCHES_MAX),
            running: Arc::new(Semaphore::new(1)),
        }
    }
}

/// Reads the messages in `range` that this replica has applied.
///
/// # Errors
/// `Trimmed`, or `Storage` if rows or entries cannot be read.
pub(crate) fn read(replica: &Replica, range: Range) -> Result<Messages, ReadError> {
    answer_now(replica, &Query::Range(range), None)
}

/// Answers a query. A search runs on a blocking thread.
///
/// # Errors
/// Like [`read`], or `Busy` if too many searches are waiting.
pub(crate) async fn answer(
    searches: &Searches,
    replica: &Arc<Replica>,
    query: &Query,
    reader: Option<&str>,
) -> Result<Messages, ReadError> {
    if !matches!(query, Query::Search { .. }) {
        return answer_now(replica, query, reader);
    }
    let _admitted = searches
        .admitted
        .try_acquire()
        .map_err(|_| ReadError::Busy)?;
    let running = Arc::clone(&searches.running).acquire_owned().await;
    let (replica, query, reader) = (
        Arc::clone(replica),
        query.clone(),
        reader.map(str::to_owned),
    );
    let searched = accord_runtime::blocking(move || {
        // The permit is held until the work ends, even if the caller has gone.
        let _running = running;
        answer_now(&replica, &query, reader.as_deref())
    });
    searched.await.unwrap_or(Err(ReadError::Stopping))
}

pub(crate) fn answer_now(
    replica: &Replica,
    query: &Query,
    reader: Option<&str>,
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
    run(&history, query, reader).map_err(|error| match error {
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
) -> Result<Messages, MachineError> {
    let limit = |items: usize| PageLimit {
        items: items.min(MESSAGES_MAX),
        bytes: BYTES_MAX,
    };
    let mut found = Messages::empty(history.head().extent());
    match *query {
        Query::Extent => {}
        Query::Range(range) => {
            found.messages = match range {
                Range::Latest { limit: items } => {
                    history.page(u64::MAX, Order::Descending, limit(items))?
                }
                Range::Before { seq, limit: items } => {
                    history.page(seq.saturating_sub(1), Order::Descending, limit(items))?
                }
                Range::After { seq, limit: items } => {
                    history.page(seq.saturating_add(1), Order::Ascending, limit(items))?
                }
            };
        }
        Query::Replies {
            root,
            after,
            limit: items,
        } => {
            let (replies, has_more) = history.replies(root, after, limit(items))?;
            found.next = replies
                .last()
                .filter(|_| has_more)
                .map(|last| Pos::of(last.seq));
            found.messages = replies;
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
        Query::State { ref prefix, at } => {
            (found.changes, found.next) = (vec![history.state(prefix, at)?], Some(at));
        }
        Query::Replay(replay) | Query::ReplayAfterSnapshot { replay, .. } => {
            let state_at = match *query {
                Query::ReplayAfterSnapshot { state_at, .. } => state_at.max(replay.after),
                _ => replay.after,
            };
            let limit = PageLimit {
                bytes: replay.bytes_max.min(BYTES_MAX),
                ..limit(replay.limit)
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
