//! A ring buffer of the frames of a channel's most recent messages and changes. No I/O, no locks.
//!
//! Invariants:
//! - The ring holds the events after its start, up to the head, in order of position.
//! - The head never decreases.
//! - [`Ring::read`] starts right after the cursor. A connection that advances its cursor accordingly sends each
//!   event once and in order, regardless of concurrent pushes, evictions and skips.

use std::collections::VecDeque;
use std::sync::Arc;

use accord_raft::MemoryPool;
use accord_raft::MemoryReservation;
use accord_raft::machine::Pos;
use bytes::Bytes;

use super::Gap;
use super::cursors::Cursor;
use super::websocket::FLUSH_BYTES_MAX;

/// The maximum number of buffered events. A reader that lags by no more than this needs no storage read.
pub const RING_MESSAGES_MAX: usize = 1_024;
/// The maximum size of the buffered frames while the shared pool is not full.
pub const RING_BYTES_MAX: usize = 1 << 20;
/// The maximum size of the buffered frames while the shared pool is full. It covers two socket writes, so
/// that readers that keep up need no storage read.
const POOL_FULL_BYTES_MAX: usize = 2 * FLUSH_BYTES_MAX;

/// The buffered frames of one channel.
#[derive(Debug, Default)]
pub struct Ring {
    frames: VecDeque<(Pos, Bytes)>,
    kept: MemoryReservation,
    /// The position before the first frame.
    start: Pos,
    head: Pos,
    /// Whether frames were pushed since the last [`Ring::release_if_idle`].
    is_busy: bool,
    /// The event that has invalidated all cursors.
    ended_by: Option<Gap>,
}

/// The result of reading from a cursor.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReadResult {
    /// There are no messages after the cursor yet.
    CaughtUp,
    /// Frames were returned. The value is the new cursor.
    Advanced(Cursor),
    /// The messages after the cursor are not buffered and must be read from storage.
    Behind,
}

impl Ring {
    /// Creates an empty ring whose memory counts against `pool`.
    pub fn of(pool: &Arc<MemoryPool>) -> Ring {
        Ring {
            frames: VecDeque::new(),
            kept: MemoryReservation::of(pool),
            start: Pos::default(),
            head: Pos::default(),
            is_busy: false,
            ended_by: None,
        }
    }

    /// Returns the newest known position.
    pub fn head(&self) -> Pos {
        self.head
    }

    /// Drops all frames. Every later read returns [`ReadResult::Behind`].
    pub fn end(&mut self, reason: Gap) {
        self.clear();
        self.ended_by = Some(reason);
    }

    pub fn ended_by(&self) -> Option<Gap> {
        self.ended_by
    }

    /// Advances the head without frames and clears the buffer. Does nothing unless `head` is newer.
    pub fn advance_head(&mut self, head: Pos) {
        if head > self.head {
            self.head = head;
            self.clear();
        }
    }

    /// Appends the frames of the events after `after` and up to `through`, and skips duplicates. After a gap, the
    /// ring restarts at `after`, and readers fetch the missing events from storage.
    pub fn push(&mut self, after: Pos, through: Pos, frames: impl Iterator<Item = (Pos, Bytes)>) {
        self.advance_head(after);
        self.is_busy = true;
        let known = self.head;
        for (pos, frame) in frames.filter(|(pos, _)| *pos > known) {
            self.kept.add(frame.len());
            self.frames.push_back((pos, frame));
        }
        self.head = known.max(through);
        while self.frames.len() > RING_MESSAGES_MAX
            || self.kept.must_evict(RING_BYTES_MAX, POOL_FULL_BYTES_MAX)
        {
            let Some((pos, frame)) = self.frames.pop_front() else {
                break;
            };
            self.kept.remove(frame.len());
            self.start = pos;
        }
    }

    /// Passes the frames after `cursor` to `out`, up to `bytes_max`. The first frame may exceed the limit.
    pub fn read(
        &self,
        cursor: Cursor,
        bytes_max: usize,
        mut out: impl FnMut(Pos, &Bytes),
    ) -> ReadResult {
        if self.ended_by.is_some() || cursor.precedes(self.start) {
            return ReadResult::Behind;
        }
        if !cursor.precedes(self.head) {
            return ReadResult::CaughtUp;
        }
        let first = self.frames.partition_point(|(pos, _)| *pos <= cursor.pos);
        let wanted = self
            .frames
            .range(first..)
            .filter(|(pos, _)| cursor.has_changes || pos.change == 0);
        let (mut bytes, mut reached) = (0, cursor);
        for (pos, frame) in wanted {
            if bytes > 0 && bytes + frame.len() > bytes_max {
                return ReadResult::Advanced(reached);
            }
            bytes += frame.len();
            reached.pos = *pos;
            out(*pos, frame);
        }
        ReadResult::Advanced(cursor.moved_to(self.head))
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
        self.start = self.head;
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

    fn push(ring: &mut Ring, first_seq: u64, frames: Vec<Bytes>) {
        let through = Pos::of(first_seq + frames.len() as u64 - 1);
        ring.push(
            Pos::of(first_seq - 1),
            through,
            (first_seq..).map(Pos::of).zip(frames),
        );
    }

    fn advanced(seq: u64) -> ReadResult {
        ReadResult::Advanced(Cursor::at(seq))
    }

    #[test]
    fn only_cursors_with_changes_get_them() {
        let at = |text: &str| text.parse::<Pos>().unwrap();
        let mut ring = Ring::default();
        let events = ["3.6", "4", "4.2"].map(|text| (at(text), Bytes::from(text)));
        ring.push(at("3.5"), at("4.3"), events.into_iter());
        let read = |after, has_changes| {
            let mut out = Vec::new();
            let reading = ring.read(Cursor::new(at(after), has_changes), usize::MAX, |pos, _| {
                out.push(pos)
            });
            (reading, out)
        };
        let to_head = ReadResult::Advanced(Cursor::new(at("4.3"), true));
        assert_eq!(
            read("3.5", true),
            (to_head, ["3.6", "4", "4.2"].map(at).to_vec())
        );
        assert_eq!(read("4.2", true), (to_head, vec![]));
        assert_eq!(read("3.4", true).0, ReadResult::Behind);
        assert_eq!(read("3", false), (advanced(4), vec![at("4")]));
        assert_eq!(read("4", false).0, ReadResult::CaughtUp);
    }

    fn read(ring: &Ring, cursor: u64) -> (ReadResult, Vec<u64>) {
        let mut out = Vec::new();
        let reading = ring.read(Cursor::at(cursor), usize::MAX, |_, frame| {
            out.push(frame.clone())
        });
        (reading, out.iter().map(seq_of).collect())
    }

    #[test]
    fn a_cursor_gets_what_follows_it() {
        let mut ring = Ring::default();
        ring.advance_head(Pos::of(4));
        assert_eq!(read(&ring, 4), (ReadResult::CaughtUp, vec![]));
        assert_eq!(read(&ring, 3), (ReadResult::Behind, vec![]));
        push(&mut ring, 5, frames(5, 3));
        assert_eq!(read(&ring, 4), (advanced(7), vec![5, 6, 7]));
        assert_eq!(read(&ring, 6), (advanced(7), vec![7]));
        assert_eq!(read(&ring, 7), (ReadResult::CaughtUp, vec![]));
        // A cursor from a node that is ahead of this one waits.
        assert_eq!(read(&ring, 9), (ReadResult::CaughtUp, vec![]));
    }

    #[test]
    fn repetitions_are_skipped_and_gaps_begin_anew() {
        let mut ring = Ring::default();
        push(&mut ring, 1, frames(1, 3));
        push(&mut ring, 2, frames(2, 4));
        assert_eq!(read(&ring, 0), (advanced(5), vec![1, 2, 3, 4, 5]));
        push(&mut ring, 1, frames(1, 2));
        assert_eq!(ring.head().seq, 5);
        push(&mut ring, 9, frames(9, 1));
        assert_eq!(read(&ring, 5), (ReadResult::Behind, vec![]));
        assert_eq!(read(&ring, 8), (advanced(9), vec![9]));
        ring.advance_head(Pos::of(7));
        assert_eq!(ring.head().seq, 9);
    }

    #[test]
    fn count_and_bytes_are_bounded() {
        let mut ring = Ring::default();
        let many = RING_MESSAGES_MAX as u64 + 10;
        push(&mut ring, 1, frames(1, many));
        assert_eq!(ring.frames.len(), RING_MESSAGES_MAX);
        assert_eq!(read(&ring, 9), (ReadResult::Behind, vec![]));
        assert_eq!(read(&ring, 10).1.len(), RING_MESSAGES_MAX);
        push(&mut ring, many + 1, vec![frame(many + 1, RING_BYTES_MAX)]);
        assert_eq!(ring.frames.len(), 1);
        push(
            &mut ring,
            many + 2,
            vec![frame(many + 2, RING_BYTES_MAX + 1)],
        );
        assert_eq!((ring.frames.len(), ring.kept.bytes()), (0, 0));
        assert_eq!(read(&ring, many + 1), (ReadResult::Behind, vec![]));
    }

    #[test]
    fn an_idle_ring_gives_its_frames_away() {
        let mut ring = Ring::default();
        push(&mut ring, 1, frames(1, 2));
        ring.release_if_idle();
        assert_eq!(read(&ring, 0), (advanced(2), vec![1, 2]));
        ring.release_if_idle();
        assert_eq!(ring.kept.bytes(), 0);
        assert_eq!(read(&ring, 2), (ReadResult::CaughtUp, vec![]));
        assert_eq!(read(&ring, 1), (ReadResult::Behind, vec![]));
        push(&mut ring, 3, frames(3, 1));
        assert_eq!(read(&ring, 2), (advanced(3), vec![3]));
    }

    #[test]
    fn one_read_is_bounded_but_never_empty() {
        let mut ring = Ring::default();
        push(
            &mut ring,
            1,
            vec![frame(1, 100), frame(2, 100), frame(3, 100)],
        );
        let mut out = Vec::new();
        assert_eq!(
            ring.read(Cursor::at(0), 10, |_, frame| out.push(frame.clone())),
            advanced(1)
        );
        assert_eq!(
            ring.read(Cursor::at(1), 200, |_, frame| out.push(frame.clone())),
            advanced(3)
        );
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
                match ring.read(Cursor::at(cursor), bytes_max, |_, frame| out.push(frame.clone())) {
                    ReadResult::CaughtUp => false,
                    ReadResult::Advanced(to) => {
                        sent.extend(out.iter().map(seq_of));
                        assert_eq!(sent.last(), Some(&to.pos.seq));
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
                        push(&mut ring, channel + 1, frames.collect());
                        channel += count;
                    }
                    Step::Miss { count } => channel += count,
                    Step::Repeat { back } => {
                        let from = channel.saturating_sub(back) + 1;
                        push(&mut ring, from, (from..=channel).map(|s| frame(s, 1)).collect());
                    }
                    Step::Reach => ring.advance_head(Pos::of(channel)),
                    Step::Read { who, bytes_max } => {
                        turn(&ring, channel, &mut sent[who], bytes_max);
                    }
                }
                prop_assert!(ring.frames.len() <= RING_MESSAGES_MAX);
                prop_assert!(ring.kept.bytes() <= RING_BYTES_MAX);
                prop_assert!(ring.head().seq <= channel);
            }
            ring.advance_head(Pos::of(channel));
            for sent in &mut sent {
                while turn(&ring, channel, sent, 50_000) {}
                let expected: Vec<u64> = (1..=channel).collect();
                prop_assert_eq!(&*sent, &expected);
            }
        }
    }
}
