//! A ring buffer of a channel's most recent message frames. No I/O, no locks.
//!
//! A cursor is the seq of the last message that a connection has sent.
//!
//! Invariants:
//! - The buffered frames have consecutive seqs and end at the head.
//! - The head never decreases.
//! - [`Ring::read`] returns only consecutive messages, starting right after the cursor. A connection that
//!   advances its cursor accordingly sends each message once and in order, regardless of concurrent pushes,
//!   evictions and skips.

use std::collections::VecDeque;
use std::sync::Arc;

use accord_raft::MemoryPool;
use accord_raft::MemoryReservation;
use bytes::Bytes;

use super::websocket::FLUSH_BYTES_MAX;

/// The maximum number of buffered messages. A reader that lags by no more than this needs no storage read.
pub const RING_MESSAGES_MAX: usize = 1_024;
/// The maximum size of the buffered frames while the shared pool is not full.
pub const RING_BYTES_MAX: usize = 1 << 20;
/// The maximum size of the buffered frames while the shared pool is full. It covers two socket writes, so
/// that readers that keep up need no storage read.
const POOL_FULL_BYTES_MAX: usize = 2 * FLUSH_BYTES_MAX;

/// The buffered frames of one channel.
#[derive(Debug, Default)]
pub struct Ring {
    /// Frames of the messages up to and including `head`.
    frames: VecDeque<Bytes>,
    kept: MemoryReservation,
    head: u64,
    /// Whether frames were pushed since the last [`Ring::release_if_idle`].
    is_busy: bool,
    /// Whether the channel's era has changed, which invalidates all cursors.
    is_ended: bool,
}

/// The result of reading from a cursor.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReadResult {
    /// There are no messages after the cursor yet.
    CaughtUp,
    /// Frames were returned. The value is the new cursor.
    Advanced(u64),
    /// The messages after the cursor are not buffered and must be read from storage.
    Behind,
}

impl Ring {
    /// Creates an empty ring whose memory counts against `pool`.
    pub fn of(pool: &Arc<MemoryPool>) -> Ring {
        Ring {
            frames: VecDeque::new(),
            kept: MemoryReservation::of(pool),
            head: 0,
            is_busy: false,
            is_ended: false,
        }
    }

    /// Returns the newest known seq.
    pub fn head(&self) -> u64 {
        self.head
    }

    /// Drops all frames. Every later read returns [`ReadResult::Behind`].
    pub fn end(&mut self) {
        self.clear();
        self.is_ended = true;
    }

    pub fn is_ended(&self) -> bool {
        self.is_ended
    }

    /// Advances the head without frames and clears the buffer. Does nothing unless `head` is newer.
    pub fn advance_head(&mut self, head: u64) {
        if head > self.head {
            self.clear();
            self.head = head;
        }
    }

    /// Appends the frames of consecutive messages, starting at `first_seq`, and skips duplicates. After a
    /// gap, the ring restarts at `first_seq`, and readers fetch the missing messages from storage.
    pub fn push(&mut self, first_seq: u64, frames: Vec<Bytes>) {
        let Some(before) = first_seq.checked_sub(1) else {
            return;
        };
        self.advance_head(before);
        self.is_busy = true;
        let known = usize::try_from(self.head - before).unwrap_or(usize::MAX);
        for frame in frames.into_iter().skip(known) {
            self.kept.add(frame.len());
            self.frames.push_back(frame);
            self.head += 1;
        }
        while self.frames.len() > RING_MESSAGES_MAX
            || self.kept.must_evict(RING_BYTES_MAX, POOL_FULL_BYTES_MAX)
        {
            match self.frames.pop_front() {
                Some(frame) => self.kept.remove(frame.len()),
                None => break,
            }
        }
    }

    /// Appends the frames after `cursor` to `out`, up to `bytes_max`. The first frame may exceed the limit.
    pub fn read(&self, cursor: u64, bytes_max: usize, out: &mut Vec<Bytes>) -> ReadResult {
        if self.is_ended {
            return ReadResult::Behind;
        }
        if cursor >= self.head {
            return ReadResult::CaughtUp;
        }
        let missing = self.head - cursor;
        let kept = self.frames.len();
        let Some(start) = usize::try_from(missing)
            .ok()
            .and_then(|missing| kept.checked_sub(missing))
        else {
            return ReadResult::Behind;
        };
        let mut bytes = 0;
        let mut reached = cursor;
        for frame in self.frames.range(start..) {
            if bytes > 0 && bytes + frame.len() > bytes_max {
                break;
            }
            bytes += frame.len();
            reached += 1;
            out.push(frame.clone());
        }
        ReadResult::Advanced(reached)
    }

    /// Evicts all frames if none were pushed since the last call. Readers then use storage.
    pub fn release_if_idle(&mut self) {
        if !std::mem::take(&mut self.is_busy) {
            self.clear();
        }
    }

    fn clear(&mut self) {
        self.frames = VecDeque::new();
        self.kept.clear();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    /// Stands for a frame: its seq, filled up to a size.
    fn frame(seq: u64, bytes: usize) -> Bytes {
        let mut filled = vec![0; bytes.max(8)];
        filled[..8].copy_from_slice(&seq.to_be_bytes());
        Bytes::from(filled)
    }

    fn seq_of(frame: &Bytes) -> u64 {
        u64::from_be_bytes(frame[..8].try_into().unwrap())
    }

    fn frames(from: u64, count: u64) -> Vec<Bytes> {
        (from..from + count).map(|seq| frame(seq, 1)).collect()
    }

    fn read(ring: &Ring, cursor: u64) -> (ReadResult, Vec<u64>) {
        let mut out = Vec::new();
        let reading = ring.read(cursor, usize::MAX, &mut out);
        (reading, out.iter().map(seq_of).collect())
    }

    #[test]
    fn a_cursor_gets_what_follows_it() {
        let mut ring = Ring::default();
        ring.advance_head(4);
        assert_eq!(read(&ring, 4), (ReadResult::CaughtUp, vec![]));
        assert_eq!(read(&ring, 3), (ReadResult::Behind, vec![]));
        ring.push(5, frames(5, 3));
        assert_eq!(read(&ring, 4), (ReadResult::Advanced(7), vec![5, 6, 7]));
        assert_eq!(read(&ring, 6), (ReadResult::Advanced(7), vec![7]));
        assert_eq!(read(&ring, 7), (ReadResult::CaughtUp, vec![]));
        // A cursor from a node that is ahead of this one waits.
        assert_eq!(read(&ring, 9), (ReadResult::CaughtUp, vec![]));
    }

    #[test]
    fn repetitions_are_skipped_and_gaps_begin_anew() {
        let mut ring = Ring::default();
        ring.push(1, frames(1, 3));
        ring.push(2, frames(2, 4));
        assert_eq!(
            read(&ring, 0),
            (ReadResult::Advanced(5), vec![1, 2, 3, 4, 5])
        );
        ring.push(1, frames(1, 2));
        assert_eq!(ring.head(), 5);
        ring.push(9, frames(9, 1));
        assert_eq!(read(&ring, 5), (ReadResult::Behind, vec![]));
        assert_eq!(read(&ring, 8), (ReadResult::Advanced(9), vec![9]));
        ring.advance_head(7);
        assert_eq!(ring.head(), 9);
    }

    #[test]
    fn count_and_bytes_are_bounded() {
        let mut ring = Ring::default();
        let many = RING_MESSAGES_MAX as u64 + 10;
        ring.push(1, frames(1, many));
        assert_eq!(ring.frames.len(), RING_MESSAGES_MAX);
        assert_eq!(read(&ring, 9), (ReadResult::Behind, vec![]));
        assert_eq!(read(&ring, 10).1.len(), RING_MESSAGES_MAX);
        ring.push(many + 1, vec![frame(many + 1, RING_BYTES_MAX)]);
        assert_eq!(ring.frames.len(), 1);
        ring.push(many + 2, vec![frame(many + 2, RING_BYTES_MAX + 1)]);
        assert_eq!((ring.frames.len(), ring.kept.bytes()), (0, 0));
        assert_eq!(read(&ring, many + 1), (ReadResult::Behind, vec![]));
    }

    #[test]
    fn an_idle_ring_gives_its_frames_away() {
        let mut ring = Ring::default();
        ring.push(1, frames(1, 2));
        ring.release_if_idle();
        assert_eq!(read(&ring, 0), (ReadResult::Advanced(2), vec![1, 2]));
        ring.release_if_idle();
        assert_eq!(ring.kept.bytes(), 0);
        assert_eq!(read(&ring, 2), (ReadResult::CaughtUp, vec![]));
        assert_eq!(read(&ring, 1), (ReadResult::Behind, vec![]));
        ring.push(3, frames(3, 1));
        assert_eq!(read(&ring, 2), (ReadResult::Advanced(3), vec![3]));
    }

    #[test]
    fn one_read_is_bounded_but_never_empty() {
        let mut ring = Ring::default();
        ring.push(1, vec![frame(1, 100), frame(2, 100), frame(3, 100)]);
        let mut out = Vec::new();
        assert_eq!(ring.read(0, 10, &mut out), ReadResult::Advanced(1));
        assert_eq!(ring.read(1, 200, &mut out), ReadResult::Advanced(3));
        assert_eq!(out.len(), 3);
    }

    #[derive(Clone, Debug)]
    enum Step {
        /// The channel grows and the node is told of all of it.
        Commit { count: u64, bytes: usize },
        /// The channel grows without this node being told.
        Miss { count: u64 },
        /// A feed begins again a little earlier.
        Repeat { back: u64 },
        /// The head is learned from an attachment.
        Reach,
        /// A connection reads once.
        Read { who: usize, bytes_max: usize },
    }

    fn step() -> impl Strategy<Value = Step> {
        prop_oneof![
            4 => (1..40_u64, prop_oneof![Just(1_usize), Just(3_000), Just(40_000)])
                .prop_map(|(count, bytes)| Step::Commit { count, bytes }),
            1 => (1..10_u64).prop_map(|count| Step::Miss { count }),
            1 => (1..30_u64).prop_map(|back| Step::Repeat { back }),
            1 => Just(Step::Reach),
            6 => (0..3_usize, 1..100_000_usize)
                .prop_map(|(who, bytes_max)| Step::Read { who, bytes_max }),
        ]
    }

    proptest! {
        /// Whatever happens, each of several connections sends 1, 2, 3 … up to the head.
        #[test]
        fn every_connection_sends_every_message_once(
            steps in prop::collection::vec(step(), 1..60),
        ) {
            let mut ring = Ring::default();
            let mut channel = 0_u64;
            let mut sent: [Vec<u64>; 3] = Default::default();
            // What a connection does: from the ring, else from storage, which has all up to `channel`.
            let turn = |ring: &Ring, channel: u64, sent: &mut Vec<u64>, bytes_max: usize| {
                let cursor = sent.last().copied().unwrap_or(0);
                let mut out = Vec::new();
                match ring.read(cursor, bytes_max, &mut out) {
                    ReadResult::CaughtUp => false,
                    ReadResult::Advanced(to) => {
                        sent.extend(out.iter().map(seq_of));
                        assert_eq!(sent.last(), Some(&to));
                        true
                    }
                    ReadResult::Behind => {
                        sent.extend((cursor + 1..=channel).take(5));
                        true
                    }
                }
            };
            for step in steps {
                match step {
                    Step::Commit { count, bytes } => {
                        let frames = (channel + 1..=channel + count).map(|s| frame(s, bytes));
                        ring.push(channel + 1, frames.collect());
                        channel += count;
                    }
                    Step::Miss { count } => channel += count,
                    Step::Repeat { back } => {
                        let from = channel.saturating_sub(back) + 1;
                        ring.push(from, (from..=channel).map(|s| frame(s, 1)).collect());
                    }
                    Step::Reach => ring.advance_head(channel),
                    Step::Read { who, bytes_max } => {
                        turn(&ring, channel, &mut sent[who], bytes_max);
                    }
                }
                prop_assert!(ring.frames.len() <= RING_MESSAGES_MAX);
                prop_assert!(ring.kept.bytes() <= RING_BYTES_MAX);
                prop_assert!(ring.head() <= channel);
            }
            ring.advance_head(channel);
            for sent in &mut sent {
                while turn(&ring, channel, sent, 50_000) {}
                let expected: Vec<u64> = (1..=channel).collect();
                prop_assert_eq!(&*sent, &expected);
            }
        }
    }
}
