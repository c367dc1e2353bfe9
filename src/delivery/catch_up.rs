//! Reading history for a connection that is behind what its tail keeps, a page at a time.
//!
//! A client that does not read holds what it was last sent, for as long as it is put up with, so pages are
//! small in bytes, however large the messages of a channel may be.

use std::sync::Arc;
use std::time::Duration;

use accord_raft::Budget;
use accord_raft::Channel;
use accord_raft::Consistency;
use accord_raft::Hold;
use accord_raft::Node;
use accord_raft::Range;
use accord_raft::ReadError;
use accord_raft::machine::Message;
use bytes::Bytes;
use futures_util::future::BoxFuture;

use super::Subscription;
use super::encode;
use crate::telemetry::counters::Counters;

/// Messages read from storage at a time.
const MESSAGES_MAX: u8 = 128;
/// Bytes of their texts that one connection may hold, if one message alone is not larger.
const PAGE_BYTES_MAX: usize = 64 << 10;
/// What a page takes up in memory: its messages, and their frames.
const PAGE_MEMORY_BYTES: usize = 2 * PAGE_BYTES_MAX;
/// Pause before history is asked for again when it could not be read.
const RETRY: Duration = Duration::from_millis(100);

/// A page, with the memory that it takes up.
type Page = (Hold, Result<Vec<Message>, ReadError>);

/// Where pages come from, for all connections of a node.
pub struct History {
    pub node: Node,
    /// What a page takes until its client has it.
    pub memory: Arc<Budget>,
    pub counters: Arc<Counters>,
    pub message_bytes_max: usize,
}

/// One connection's way through history. Small, since each idle socket has one.
pub struct CatchUp {
    state: Paging,
    /// How many messages to ask for, as far as the last page tells.
    limit: u8,
}

enum Paging {
    CaughtUp,
    Reading(BoxFuture<'static, Page>),
    /// The client has yet to take the last page.
    Given {
        _memory: Hold,
    },
}

impl Default for CatchUp {
    fn default() -> CatchUp {
        CatchUp {
            state: Paging::CaughtUp,
            limit: 1,
        }
    }
}

impl CatchUp {
    pub fn is_reading(&self) -> bool {
        matches!(self.state, Paging::Reading(_))
    }

    /// The client has taken all that came of the last page.
    pub fn taken(&mut self) {
        if let Paging::Given { .. } = self.state {
            self.state = Paging::CaughtUp;
        }
    }

    /// Asks for what follows `cursor`, which is read as soon as there is memory for it.
    pub fn ask(&mut self, history: &History, channel: &Arc<Channel>, cursor: u64) {
        history.counters.catch_up_pages.one();
        self.taken();
        let fits_always = PAGE_BYTES_MAX / history.message_bytes_max;
        let range = Range::After {
            seq: cursor,
            limit: fits_always.clamp(usize::from(self.limit), usize::from(MESSAGES_MAX)),
        };
        let memory = Arc::clone(&history.memory).hold(PAGE_MEMORY_BYTES);
        let page = read(history.node.clone(), channel.clone(), range);
        self.state = Paging::Reading(Box::pin(async { (memory.await, page.await) }));
    }

    /// The page that was asked for; never, if none was. Empty when it cannot be read for now: the caller asks
    /// again, until there is a leader. Nothing is lost if this is dropped before it is ready.
    pub async fn page(&mut self) -> Result<Vec<Message>, ReadError> {
        let Paging::Reading(page) = &mut self.state else {
            return std::future::pending().await;
        };
        let (memory, page) = page.await;
        self.state = Paging::Given { _memory: memory };
        let mut messages = page?;
        let fitting = fitting(messages.iter().map(|it| it.username.len() + it.body.len()));
        let next = match fitting < messages.len() {
            true => fitting,
            false => 2 * messages.len(),
        };
        let next = u8::try_from(next).unwrap_or(MESSAGES_MAX);
        self.limit = next.clamp(1, MESSAGES_MAX);
        messages.truncate(fitting);
        Ok(messages)
    }
}

async fn read(node: Node, channel: Arc<Channel>, range: Range) -> Result<Vec<Message>, ReadError> {
    let mut page = node.messages(&channel, range, Consistency::Stale).await;
    if page.as_ref().is_ok_and(|page| page.messages.is_empty()) {
        // The replica that answered was behind the head that this node knows; the leader is not.
        page = node
            .messages(&channel, range, Consistency::Linearizable)
            .await;
    }
    match page {
        Ok(page) if !page.messages.is_empty() => Ok(page.messages),
        Ok(_) | Err(ReadError::NoLeader | ReadError::Busy) => {
            #[expect(clippy::disallowed_methods, reason = "a refused read says no when")]
            tokio::time::sleep(RETRY).await;
            Ok(Vec::new())
        }
        Err(error) => Err(error),
    }
}

/// How many of these sizes, from the first on, one connection may hold: at least one.
fn fitting(sizes: impl Iterator<Item = usize>) -> usize {
    let mut bytes = 0;
    let held = sizes.take_while(|size| {
        let is_first = bytes == 0;
        bytes += size;
        is_first || bytes <= PAGE_BYTES_MAX
    });
    held.count()
}

/// Why a subscription cannot continue from its cursor.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Gap {
    /// The message after the cursor is no longer kept.
    Removed { oldest: u64 },
    /// The channel was repaired, so the cursor's number may belong to another message.
    EraChanged,
}

/// Moves the cursor behind a page, and gives the page's frames.
///
/// # Errors
/// See [`Gap`].
pub fn follow(subscription: &mut Subscription, page: &[Message]) -> Result<Vec<Bytes>, Gap> {
    if subscription.tail().ring().is_ended() {
        return Err(Gap::EraChanged);
    }
    let cursor = subscription.cursor();
    match page.first() {
        Some(first) if first.seq != cursor + 1 => return Err(Gap::Removed { oldest: first.seq }),
        _ => {}
    }
    let frames = subscription.framed(encode::frames_of(gapless(page)));
    subscription.set_cursor(cursor + frames.len() as u64);
    Ok(frames)
}

/// The messages up to the first gap, of which there should be none.
fn gapless(messages: &[Message]) -> &[Message] {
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
        let fitting = |sizes: &[usize]| fitting(sizes.iter().copied());
        assert_eq!(fitting(&[]), 0);
        assert_eq!(fitting(&[10; 128]), 128);
        assert_eq!(fitting(&[PAGE_BYTES_MAX * 4, 1]), 1);
        assert_eq!(fitting(&[PAGE_BYTES_MAX / 2; 5]), 2);
        assert_eq!(fitting(&[1, PAGE_BYTES_MAX]), 1);
    }
}
