//! Generates increasing sequence numbers for this node's sessions.
//!
//! A group remembers only this node's newest session ([`accord_machine`]). So a session opened after a
//! restart, or after the group wakes, needs a higher sequence than all earlier sessions. A sequence consists
//! of, from the most significant bits:
//!
//! - the *start* (64 bits): the wall-clock time of the process start in milliseconds. It is persisted, and
//!   always exceeds the previous start even if the clock went back.
//! - the *waking* (32 bits): an in-memory counter shared by all groups.
//! - a *salt* (32 bits): a random number.
//!
//! After `accord rejoin`, a node whose clock is behind its previous start generates sequences that are too
//! low. A group then rejects the session and returns the newest sequence that it knows, and the node
//! continues above that sequence for all groups. The node increments the start rather than the waking,
//! because it cannot know which wakings it used in other groups before the disk loss. If it still repeats an
//! earlier start and waking, the salt makes the session distinct, so that new commands are not mistaken for
//! duplicates.
//!
//! Invariants:
//! - [`Sequences::above`] returns strictly increasing sequences.
//! - A process never repeats a sequence of an earlier process, provided that it found the previous start on
//!   disk and no rejection has made it skip ahead.

use std::sync::Mutex;

use accord_runtime::clock;
use accord_runtime::lock::lock;
use accord_storage as storage;
use accord_storage::Store;

/// The persisted start of this process's sequences: 8 bytes little-endian.
const START_FACT: &str = "sessions start";

const START_SHIFT: u32 = 64;
const WAKING_SHIFT: u32 = 32;

pub struct Sequences(Mutex<Position>);

/// The start and waking of the next sequence.
#[derive(Debug, Clone, Copy)]
struct Position {
    start: u64,
    waking: u32,
}

impl Sequences {
    /// Chooses a start above the stored one, and persists it. Blocks until the fsync completes, so that no
    /// sequence is issued that could be reissued after a crash.
    ///
    /// # Errors
    /// If the store cannot be read or written, or the stored start is malformed.
    pub fn begin(store: &Store) -> Result<Sequences, storage::Error> {
        let last = match store.fact(START_FACT)? {
            Some(bytes) => {
                let bytes = <[u8; 8]>::try_from(bytes).map_err(|bytes| {
                    let length = bytes.len();
                    storage::Error::Read(format!("the fact \"{START_FACT}\" has {length} bytes"))
                })?;
                Some(u64::from_le_bytes(bytes))
            }
            None => None,
        };
        let start = start(last, clock::now_ms());
        store.set_fact(START_FACT, &start.to_le_bytes())?;
        Ok(Sequences::from_start(start))
    }

    pub(crate) fn from_start(start: u64) -> Sequences {
        Sequences(Mutex::new(Position { start, waking: 0 }))
    }

    /// Returns a sequence above all those issued so far and above `newest`. `newest` is this node's newest
    /// session known to a group, or 0 if there is none.
    pub(crate) fn above(&self, newest: u128) -> u128 {
        let mut at = lock(&self.0);
        let given = *at;
        if given.lowest() <= newest {
            // The start can overflow only if a node misbehaves. In that case, the group keeps rejecting the
            // session.
            let newest_start = u64::try_from(newest >> START_SHIFT).unwrap_or(u64::MAX);
            *at = given.begin_after(newest_start).unwrap_or(given);
        }
        let given = *at;
        *at = given.next();
        given.lowest() | u128::from(accord_runtime::random() >> WAKING_SHIFT)
    }
}

impl Position {
    /// Returns the sequence at this position with a salt of zero.
    fn lowest(self) -> u128 {
        u128::from(self.start) << START_SHIFT | u128::from(self.waking) << WAKING_SHIFT
    }

    fn next(self) -> Position {
        match self.waking.checked_add(1) {
            Some(waking) => Position { waking, ..self },
            None => self.begin_after(self.start).unwrap_or(self),
        }
    }

    /// Returns the first position after `start`, or `None` on overflow.
    fn begin_after(self, start: u64) -> Option<Position> {
        let start = start.checked_add(1)?;
        Some(Position { start, waking: 0 })
    }
}

/// Returns the start for a process launched at `now_ms`, given the previous start `last`.
fn start(last: Option<u64>, now_ms: u64) -> u64 {
    // Sequence 0 means "no session", so the first start is at least 1.
    let lowest = last.map_or(1, |last| last.saturating_add(1));
    now_ms.max(lowest)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const NOW_MS: u64 = 1_767_225_600_000;

    #[test]
    fn golden() {
        let sequences = Sequences::from_start(NOW_MS);
        for waking in 0..3 {
            let sequence = sequences.above(0);
            assert_eq!(sequence >> START_SHIFT, u128::from(NOW_MS));
            assert_eq!(sequence >> WAKING_SHIFT & u128::from(u32::MAX), waking);
        }
    }

    #[test]
    fn wakings_beyond_their_bits_take_the_next_start() {
        let waking = u32::MAX;
        let sequences = Sequences(Mutex::new(Position { start: 7, waking }));
        let (last, next) = (sequences.above(0), sequences.above(0));
        assert!(next > last);
        assert_eq!(next >> WAKING_SHIFT, 8 << WAKING_SHIFT);
    }

    #[test]
    fn a_node_without_a_memory_goes_above_what_a_group_knows() {
        let before = Sequences::from_start(NOW_MS + 5);
        let known = [before.above(0), before.above(0), before.above(0)];
        let after = Sequences::from_start(NOW_MS);
        let too_low = after.above(0);
        assert!(known.iter().all(|known| *known > too_low));
        // One group's answer is enough, though others know later wakings of the same start.
        let high = after.above(known[0]);
        assert!(known.iter().all(|known| *known < high));
        assert!(after.above(0) > high, "for all groups");
        assert!(
            after.above(known[2]) > high,
            "an older answer changes nothing"
        );
    }

    #[test]
    fn at_the_end_of_all_numbers_nothing_panics() {
        let sequences = Sequences::from_start(u64::MAX);
        sequences.above(u128::MAX);
        let waking = u32::MAX;
        let start = u64::MAX;
        let sequences = Sequences(Mutex::new(Position { start, waking }));
        assert!(sequences.above(0) > 0 && sequences.above(u128::MAX) > 0);
        // What some group claims cannot take the others' numbers away.
        let sequences = Sequences::from_start(NOW_MS);
        assert_eq!(
            sequences.above(u128::MAX) >> START_SHIFT,
            u128::from(NOW_MS)
        );
    }

    #[test]
    fn a_start_is_above_the_last_whatever_the_clock_says() {
        assert_eq!(start(None, NOW_MS), NOW_MS);
        assert_eq!(start(None, 0), 1);
        assert_eq!(start(Some(NOW_MS), NOW_MS + 9), NOW_MS + 9);
        assert_eq!(start(Some(NOW_MS), NOW_MS), NOW_MS + 1);
        assert_eq!(start(Some(NOW_MS), 12), NOW_MS + 1);
    }

    #[test]
    fn a_start_is_remembered() {
        let dir = tempfile::tempdir().unwrap();
        let open = || Store::open(storage::Options::new(dir.path(), "sequence", 1)).unwrap();
        let far = NOW_MS * 2;
        let store = open();
        let first = Sequences::begin(&store).unwrap().above(0);
        let second = Sequences::begin(&store).unwrap().above(0);
        assert!(second >> START_SHIFT > first >> START_SHIFT);
        // The clock has gone back since.
        store.set_fact(START_FACT, &far.to_le_bytes()).unwrap();
        drop(store);
        let store = open();
        for start in far + 1..far + 4 {
            let sequence = Sequences::begin(&store).unwrap().above(0);
            assert_eq!(sequence >> START_SHIFT, u128::from(start));
        }
        store.set_fact(START_FACT, b"?").unwrap();
        assert!(Sequences::begin(&store).is_err());
    }

    proptest! {
        /// Over any number of lives of a process on one disk, with any clock, and whatever groups say.
        #[test]
        fn sequences_rise(
            lives in proptest::collection::vec(
                (0..NOW_MS * 2, proptest::collection::vec(any::<bool>(), 0..6)), 1..20),
        ) {
            let (mut stored, mut last) = (None, 0);
            for (now_ms, wakings) in lives {
                let began = start(stored, now_ms);
                stored = Some(began);
                let sequences = Sequences::from_start(began);
                for is_reported in wakings {
                    let sequence = sequences.above(if is_reported { last } else { 0 });
                    prop_assert!(sequence > last);
                    last = sequence;
                }
            }
        }

        #[test]
        fn a_sequence_reported_by_any_group_is_passed(start in 1..=u64::MAX, newest in ..u128::MAX >> 1) {
            let sequences = Sequences::from_start(start);
            prop_assert!(sequences.above(newest) > newest);
        }
    }
}
