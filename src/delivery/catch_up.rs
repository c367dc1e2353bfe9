//! Reads history, one page at a time, for a connection whose cursor is older than the channel's tail.
//!
//! A stalled client pins its last page in memory until it is disconnected. Pages therefore have a small byte
//! limit, regardless of the maximum message size.

use super::Cursor;
use super::encode::Framing;
use super::tail::EncodedPage;
use super::tail::Tail;
use std::sync::Arc;
use std::time::Duration;
use tokio::task::JoinError;

use accord_raft::Channel;
use accord_raft::Consistency;
use accord_raft::Messages;
use accord_raft::Node;
use accord_raft::Permit;
use accord_raft::Pool;
use accord_raft::Query;
use accord_raft::ReadError;
use accord_raft::ReadMemory;
use accord_raft::Replay;
use accord_raft::Share;
use accord_raft::machine::Committed;
use accord_raft::machine::Pos;
use accord_raft::machine::channel::Included;
use bytes::Bytes;
use tokio::task::JoinHandle;

use super::Subscription;
use crate::telemetry::counters::Counters;

/// The maximum number of messages and changes per storage read.
const EVENTS_MAX: usize = 128;
/// The size of the texts at which a page ends.
const PAGE_BYTES_MAX: usize = 48 << 10;
/// The memory reserved before a page is read. The read corrects it. A page holds it until it has been sent.
const PAGE_MEMORY_BYTES: usize = 128 << 10;
/// A page with more text than this is encoded on a blocking thread, where it delays no other task.
const LARGE_PAGE_BYTES: usize = 256 << 10;
/// The delay before a failed read is retried.
const RETRY_DELAY: Duration = Duration::from_millis(100);

/// The result of a page read. The page does not advance if history is temporarily unavailable, for example during
/// an election. The caller then retries.
pub type Page = Result<Box<Replayed>, ReadError>;

#[derive(Default)]
pub struct Replayed {
    encoded: EncodedPage,
    /// The position of the channel's last change when the page was read.
    changed_at: Pos,
    /// The changes that this page and the earlier pages of its replay include.
    included: Option<Included>,
}

/// The source of history pages, shared by all connections of a node.
pub struct History {
    pub node: Node,
    /// Paces the reads.
    pub turns: Arc<Pool>,
    pub counters: Arc<Counters>,
}

/// The catch-up state of one connection. Every idle socket has one, so it must stay small.
#[derive(Default)]
pub struct CatchUp {
    state: CatchUpState,
    /// The end of the previous page, and the changes that the replay up to there includes.
    previous: Option<Box<(Pos, Included)>>,
}

#[derive(Default)]
enum CatchUpState {
    #[default]
    CaughtUp,
    Reading(PageTask),
    /// The last page has not been fully sent to the client yet.
    Sending(Box<Permit>),
}

/// The task that reads a page. It has a task of its own, because a session that is blocked on its client would keep
/// its turn, and the data of a remote read.
struct PageTask(JoinHandle<(Permit, Page)>);

impl Drop for PageTask {
    fn drop(&mut self) {
        self.0.abort();
    }
}

impl CatchUp {
    pub fn is_reading(&self) -> bool {
        matches!(self.state, CatchUpState::Reading(_))
    }

    /// Takes the last page's memory reservation. The caller drops it once the page's frames have been sent.
    pub fn take_memory(&mut self) -> Option<Box<Permit>> {
        match std::mem::take(&mut self.state) {
            CatchUpState::Sending(memory) => return Some(memory),
            other => self.state = other,
        }
        None
    }

    /// Returns the memory that is reserved for the frames of the last page.
    pub fn memory(&mut self) -> Option<&mut Permit> {
        match &mut self.state {
            CatchUpState::Sending(memory) => Some(memory),
            CatchUpState::CaughtUp | CatchUpState::Reading(_) => None,
        }
    }

    /// Requests the page after the cursor. The read starts once memory has been reserved for it.
    pub fn request_page(&mut self, history: &History, subscription: &Subscription, share: Share) {
        history.counters.catch_up_pages.one();
        let cursor = subscription.cursor();
        // If the tail has served this connection since the previous page, it sent messages as they were posted.
        let previous = self
            .previous
            .take()
            .filter(|previous| previous.0 == cursor.pos);
        let request = PageRequest {
            node: history.node.clone(),
            channel: Arc::clone(subscription.channel()),
            reader: subscription.reader().map(Box::from),
            changed_at: subscription.changed_at(),
            state_at: subscription.state_at(),
            tail: Arc::clone(subscription.tail()),
            framing: subscription.framing(),
            replay: Replay {
                after: cursor.pos,
                has_changes: cursor.has_changes,
                included: previous.map(|previous| previous.1),
                limit: EVENTS_MAX,
                bytes_max: PAGE_BYTES_MAX,
            },
        };
        let reading = request.read_within(Arc::clone(&history.turns), share);
        self.state = CatchUpState::Reading(PageTask(accord_raft::spawn(reading)));
    }

    /// Waits for the requested page. Never resolves if no page was requested. This method is cancel safe.
    pub async fn page(&mut self) -> Page {
        let CatchUpState::Reading(read) = &mut self.state else {
            return std::future::pending().await;
        };
        let read = (&mut read.0).await;
        self.state = CatchUpState::CaughtUp;
        let (memory, read) = read.map_err(stopped)?;
        self.state = CatchUpState::Sending(Box::new(memory));
        let page = read?;
        self.previous = page
            .included
            .map(|included| Box::new((page.encoded.through, included)));
        Ok(page)
    }
}

/// Propagates a task's panic, to close the connection. Otherwise the runtime has cancelled the task.
fn stopped(error: JoinError) -> ReadError {
    match error.try_into_panic() {
        Ok(panic) => std::panic::resume_unwind(panic),
        Err(_) => ReadError::Stopping,
    }
}

struct PageRequest {
    node: Node,
    channel: Arc<Channel>,
    reader: Option<Box<str>>,
    /// A position that the replica must have reached, or it could return deleted text.
    changed_at: Pos,
    /// See [`Subscription::state_at`].
    state_at: Option<Pos>,
    replay: Replay,
    tail: Arc<Tail>,
    framing: Framing,
}

impl PageRequest {
    async fn read_within(self, turns: Arc<Pool>, share: Share) -> (Permit, Page) {
        let mut memory = self.node.read_memory(share, None);
        memory.permit.resize(PAGE_MEMORY_BYTES).await;
        drop(turns.turn(share).await);
        let page = self.read(&mut memory).await;
        (memory.permit, page)
    }

    async fn read(&self, memory: &mut ReadMemory) -> Page {
        let Replay {
            after,
            has_changes,
            included,
            ..
        } = self.replay;
        let mut found = self.query(memory, Consistency::Stale).await;
        if found.as_ref().is_ok_and(|found| !self.is_useful(found)) {
            // The replica that served the read lags behind the head known to this node. The leader does not.
            found = self.query(memory, Consistency::Linearizable).await;
        }
        match found {
            Ok(found) if self.is_useful(&found) => {
                let first = Included {
                    after_seq: after.seq,
                    through: found.extent.pos,
                };
                Ok(Box::new(Replayed {
                    changed_at: found.extent.changed_at,
                    included: included
                        .or((has_changes && found.next > Some(after)).then_some(first)),
                    encoded: self.encode(found.into_replayed(after)).await?,
                }))
            }
            Ok(_) | Err(ReadError::NoLeader | ReadError::Busy) => {
                #[expect(
                    clippy::disallowed_methods,
                    reason = "a rejected read has no event to wait for"
                )]
                tokio::time::sleep(RETRY_DELAY).await;
                Ok(Box::new(Replayed {
                    encoded: self.encode(Committed::empty(after)).await?,
                    included,
                    ..Replayed::default()
                }))
            }
            Err(error) => Err(error),
        }
    }

    async fn encode(&self, page: Committed) -> Result<EncodedPage, ReadError> {
        #[cfg(feature = "planted-bugs")]
        let page = super::planted::without_first(&page);
        let bytes: usize = page.events().map(|event| event.text_bytes()).sum();
        let cursor = Cursor::new(self.replay.after, self.replay.has_changes);
        let (tail, framing) = (Arc::clone(&self.tail), self.framing);
        let encode = move || tail.encode_page(&page, cursor, framing);
        match bytes > LARGE_PAGE_BYTES {
            true => accord_raft::blocking(encode).await.map_err(stopped),
            false => Ok(encode()),
        }
    }

    async fn query(
        &self,
        memory: &mut ReadMemory,
        consistency: Consistency,
    ) -> Result<Messages, ReadError> {
        let replay = self.replay;
        let query = match self.state_at {
            None => {
                return self
                    .node
                    .state(memory, &self.channel, "", replay.after, consistency)
                    .await;
            }
            Some(state_at) if state_at > replay.after => {
                Query::ReplayAfterSnapshot { replay, state_at }
            }
            Some(_) => Query::Replay(replay),
        };
        self.node
            .query_within(
                memory,
                &self.channel,
                query,
                self.reader.as_deref(),
                consistency,
            )
            .await
    }

    fn is_useful(&self, found: &Messages) -> bool {
        let included = self.replay.included.map(|included| included.through);
        let has_news = match found.snapshot() {
            Some(_) => found.extent.pos >= self.replay.after,
            None => found.next > Some(self.replay.after),
        };
        has_news && found.extent.pos >= self.changed_at.max(included.unwrap_or_default())
    }
}

/// The reason why a subscription cannot continue from its cursor.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Gap {
    /// The channel was repaired, so the cursor may now identify a different message.
    EraChanged,
    /// The channel was deleted.
    Deleted,
}

/// Passes the frames of `page` and their positions to `out`, and advances the cursor past the page.
///
/// # Errors
/// Returns a [`Gap`] if the era has changed or the channel is deleted.
pub fn consume_page(
    subscription: &mut Subscription,
    page: Replayed,
    out: impl FnMut(Pos, Bytes),
) -> Result<(), Gap> {
    if let Some(gap) = subscription.tail().ring().ended_by() {
        return Err(gap);
    }
    subscription.consume(page.encoded, page.changed_at, out);
    Ok(())
}
