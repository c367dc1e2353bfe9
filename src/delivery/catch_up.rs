//! Reads history, one page at a time, for a connection whose cursor is older than the channel's tail.
//!
//! A stalled client pins its last page in memory until it is disconnected. Pages therefore have a small byte
//! limit, regardless of the maximum message size.

use std::sync::Arc;
use std::time::Duration;

use accord_raft::Budget;
use accord_raft::Channel;
use accord_raft::Consistency;
use accord_raft::Node;
use accord_raft::Range;
use accord_raft::ReadError;
use accord_raft::Reservation;
use accord_raft::machine::Message;
use bytes::Bytes;
use futures_util::future::BoxFuture;

use super::Subscription;
use super::encode;
use crate::telemetry::counters::Counters;

/// The maximum number of messages per storage read.
const MESSAGES_MAX: u8 = 128;
/// The maximum size of the usernames and bodies in a page. A single message may exceed it.
const PAGE_BYTES_MAX: usize = 64 << 10;
/// The memory reserved per page, for its messages and their frames.
const PAGE_MEMORY_BYTES: usize = 2 * PAGE_BYTES_MAX;
/// The delay before a failed read is retried.
const RETRY_DELAY: Duration = Duration::from_millis(100);

/// The result of a page read, with its memory reservation.
type Page = (Reservation, Result<Vec<Message>, ReadError>);

/// The source of history pages, shared by all connections of a node.
pub struct History {
    pub node: Node,
    /// The memory budget for pages. A page holds its reservation until it has been sent to the client.
    pub memory: Arc<Budget>,
    pub counters: Arc<Counters>,
    pub message_bytes_max: usize,
}

/// The catch-up state of one connection. Every idle socket has one, so it must stay small.
pub struct CatchUp {
    state: CatchUpState,
    /// The number of messages to request next, estimated from the previous page.
    limit: u8,
}

enum CatchUpState {
    CaughtUp,
    Reading(BoxFuture<'static, Page>),
    /// The last page has not been fully sent to the client yet.
    Sending {
        _memory: Reservation,
    },
}

impl Default for CatchUp {
    fn default() -> CatchUp {
        CatchUp {
            state: CatchUpState::CaughtUp,
            limit: 1,
        }
    }
}

impl CatchUp {
    pub fn is_reading(&self) -> bool {
        matches!(self.state, CatchUpState::Reading(_))
    }

    /// Releases the last page's memory reservation. Call this once its frames have been sent.
    pub fn taken(&mut self) {
        if let CatchUpState::Sending { .. } = self.state {
            self.state = CatchUpState::CaughtUp;
        }
    }

    /// Requests the page after `cursor`. The read starts once memory has been reserved for it.
    pub fn request_page(&mut self, history: &History, channel: &Arc<Channel>, cursor: u64) {
        history.counters.catch_up_pages.one();
        self.taken();
        let fits_always = PAGE_BYTES_MAX / history.message_bytes_max;
        let range = Range::After {
            seq: cursor,
            limit: fits_always.clamp(usize::from(self.limit), usize::from(MESSAGES_MAX)),
        };
        let memory = Arc::clone(&history.memory).hold(PAGE_MEMORY_BYTES);
        let page = read(history.node.clone(), channel.clone(), range);
        self.state = CatchUpState::Reading(Box::pin(async { (memory.await, page.await) }));
    }

    /// Waits for the requested page. Never resolves if no page was requested.
    ///
    /// Returns an empty page if history is temporarily unavailable, for example during an election; the
    /// caller then retries. This method is cancel safe.
    pub async fn page(&mut self) -> Result<Vec<Message>, ReadError> {
        let CatchUpState::Reading(page) = &mut self.state else {
            return std::future::pending().await;
        };
        let (memory, page) = page.await;
        self.state = CatchUpState::Sending { _memory: memory };
        let mut messages = page?;
        let count = count_fitting(messages.iter().map(|it| it.username.len() + it.body.len()));
        let next = match count < messages.len() {
            true => count,
            false => 2 * messages.len(),
        };
        let next = u8::try_from(next).unwrap_or(MESSAGES_MAX);
        self.limit = next.clamp(1, MESSAGES_MAX);
        messages.truncate(count);
        Ok(messages)
    }
}

async fn read(node: Node, channel: Arc<Channel>, range: Range) -> Result<Vec<Message>, ReadError> {
    let mut page = node.messages(&channel, range, Consistency::Stale).await;
    if page.as_ref().is_ok_and(|page| page.messages.is_empty()) {
        // The replica that served the read lags behind the head known to this node. The leader does not.
        page = node
            .messages(&channel, range, Consistency::Linearizable)
            .await;
    }
    match page {
        Ok(page) if !page.messages.is_empty() => Ok(page.messages),
        Ok(_) | Err(ReadError::NoLeader | ReadError::Busy) => {
            #[expect(
                clippy::disallowed_methods,
                reason = "a rejected read has no event to wait for"
            )]
            tokio::time::sleep(RETRY_DELAY).await;
            Ok(Vec::new())
        }
        Err(error) => Err(error),
    }
}

/// Returns the number of leading `sizes` that fit in a page. The first one always fits.
fn count_fitting(sizes: impl Iterator<Item = usize>) -> usize {
    let mut bytes = 0;
    let held = sizes.take_while(|size| {
        let is_first = bytes == 0;
        bytes += size;
        is_first || bytes <= PAGE_BYTES_MAX
    });
    held.count()
}

/// The reason why a subscription cannot continue from its cursor.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Gap {
    /// The message after the cursor is no longer stored.
    Removed { oldest: u64 },
    /// The channel was repaired, so the cursor's seq may now identify a different message.
    EraChanged,
}

/// Advances the cursor past `page` and returns the page's frames.
///
/// # Errors
/// Returns a [`Gap`] if the page does not start right after the cursor, or if the era has changed.
pub fn consume_page(subscription: &mut Subscription, page: &[Message]) -> Result<Vec<Bytes>, Gap> {
    if subscription.tail().ring().is_ended() {
        return Err(Gap::EraChanged);
    }
    let cursor = subscription.cursor();
    match page.first() {
        Some(first) if first.seq != cursor + 1 => return Err(Gap::Removed { oldest: first.seq }),
        _ => {}
    }
    let frames = subscription.apply_framing(encode::frames_of(contiguous_prefix(page)));
    subscription.set_cursor(cursor + frames.len() as u64);
    Ok(frames)
}

/// Returns the longest prefix with consecutive seqs. This should always be the whole slice.
fn contiguous_prefix(messages: &[Message]) -> &[Message] {
    let gap = messages
        .windows(2)
        .position(|pair| pair[1].seq != pair[0].seq + 1);
    match gap {
        Some(index) => &messages[..=index],
        None => messages,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_connection_holds_little_but_always_gets_on() {
        let count_fitting = |sizes: &[usize]| count_fitting(sizes.iter().copied());
        assert_eq!(count_fitting(&[]), 0);
        assert_eq!(count_fitting(&[10; 128]), 128);
        assert_eq!(count_fitting(&[PAGE_BYTES_MAX * 4, 1]), 1);
        assert_eq!(count_fitting(&[PAGE_BYTES_MAX / 2; 5]), 2);
        assert_eq!(count_fitting(&[1, PAGE_BYTES_MAX]), 1);
    }
}
