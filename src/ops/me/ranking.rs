//! Chooses the channels of one page of an inbox, and reads as few last messages as it can (docs/adr/0056). No I/O.
//!
//! Each channel comes with a *bound*: a time that is not before the commit of its last message, and so not before that
//! message's timestamp. A page reads previews in order of the bounds, until no remaining channel can belong to it.

use std::collections::BTreeMap;

use accord_raft::PREVIEWS_MAX;

/// The minimum number of previews per read, which saves round trips.
const PREVIEWS_MIN: usize = 32;

/// A time and a channel's id. An inbox starts with the highest timestamp of a last message, and has 0 if there is none.
pub type Rank = (u64, [u8; 16]);

/// The start of a later page.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Cursor {
    pub before: Rank,
    /// The highest bound of the channels that no page has listed. A channel whose last message was committed later is
    /// not read again. It exceeds the time in `before` if such a channel has an imported message, or a later change.
    pub bound_ms: u64,
}

/// The selection of one page. `C` is a channel before its preview is read, and `P` after.
pub(super) struct Ranking<C, P> {
    cursor: Option<Cursor>,
    limit: usize,
    /// The channels that are not read yet with their bounds, lowest first.
    remaining: Vec<(Rank, C)>,
    /// The best channels so far with their bounds. One more than `limit` shows that another page follows.
    best: BTreeMap<Rank, (u64, P)>,
    /// The highest bound of the channels that have dropped out of `best`.
    dropped_ms: u64,
}

impl<C, P> Ranking<C, P> {
    /// A bound that has reached the time in the cursor's `before` must be the exact time of the commit.
    pub(super) fn new(mut channels: Vec<(Rank, C)>, cursor: Option<Cursor>, limit: usize) -> Self {
        if let Some(Cursor { before, bound_ms }) = cursor {
            channels.retain(|(bound, _)| bound.0 <= bound_ms && (bound.0 > 0 || *bound < before));
        }
        channels.sort_unstable_by_key(|(bound, _)| *bound);
        Ranking {
            cursor,
            limit,
            remaining: channels,
            best: BTreeMap::new(),
            dropped_ms: 0,
        }
    }

    /// Returns the channels to read next, or `None` if the page is complete.
    pub(super) fn next_batch(&mut self) -> Option<Vec<(Rank, C)>> {
        let (highest, _) = self.remaining.last()?;
        if self.best.len() > self.limit && self.best.keys().next() >= Some(highest) {
            return None;
        }
        let count = (self.limit + 1 - self.best.len()).clamp(PREVIEWS_MIN, PREVIEWS_MAX);
        Some((self.remaining).split_off(self.remaining.len().saturating_sub(count)))
    }

    /// Adds a channel of the last batch, whose last message has the timestamp `at_ms`.
    pub(super) fn add(&mut self, (bound_ms, id): Rank, at_ms: u64, channel: P) {
        if self.cursor.is_none_or(|it| (at_ms, id) < it.before) {
            self.best.insert((at_ms, id), (bound_ms, channel));
        }
        if self.best.len() > self.limit + 1 {
            self.drop_worst();
        }
    }

    /// Returns the page, and the cursor of the next.
    pub(super) fn finish(mut self) -> (Vec<P>, Option<Cursor>) {
        let mut next = None;
        if self.best.len() > self.limit {
            self.drop_worst();
            let unread_ms = self.remaining.last().map_or(0, |(bound, _)| bound.0);
            next = self.best.keys().next().map(|&before| Cursor {
                before,
                bound_ms: before.0.max(self.dropped_ms).max(unread_ms),
            });
        }
        (
            self.best.into_values().rev().map(|(_, it)| it).collect(),
            next,
        )
    }

    fn drop_worst(&mut self) {
        if let Some((_, (bound_ms, _))) = self.best.pop_first() {
            self.dropped_ms = self.dropped_ms.max(bound_ms);
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    /// Pages through channels, each of which is its last message's timestamp, that message's commit, and its clock. Checks
    /// the order, and returns the number of previews that each page has read.
    fn reads(channels: &[[u64; 3]], limit: usize) -> Vec<usize> {
        let ids = || (0_u128..).map(u128::to_be_bytes);
        let (mut listed, mut reads, mut cursor) = (Vec::new(), Vec::new(), None::<Cursor>);
        while reads.is_empty() || cursor.is_some() {
            let with_bound = |(id, &[at_ms, posted_ms, clock_ms]): (_, &[u64; 3])| {
                let is_exact = cursor.is_some_and(|it| clock_ms >= it.before.0);
                ((if is_exact { posted_ms } else { clock_ms }, id), at_ms)
            };
            let all = ids().zip(channels).map(with_bound).collect();
            let (mut ranking, mut count) = (Ranking::new(all, cursor, limit), 0);
            while let Some(batch) = ranking.next_batch() {
                count += batch.len();
                for (bound, at_ms) in batch {
                    ranking.add(bound, at_ms, (at_ms, bound.1));
                }
            }
            let page;
            (page, cursor) = ranking.finish();
            listed.extend(page);
            reads.push(count);
        }
        let mut expected: Vec<Rank> = channels.iter().map(|it| it[0]).zip(ids()).collect();
        expected.sort_by(|a, b| b.cmp(a));
        assert_eq!(listed, expected);
        reads
    }

    #[test]
    fn a_later_page_does_not_read_the_earlier_ones_again() {
        let quiet: Vec<_> = (1..=2_000).map(|at_ms| [at_ms; 3]).collect();
        assert!(
            reads(&quiet, 100)
                .iter()
                .all(|it| *it <= 101 + PREVIEWS_MIN)
        );
        // Reactions have advanced the clocks of old channels.
        let mut changed = quiet;
        changed[..10].iter_mut().for_each(|it| it[2] = 3_000);
        let reads = reads(&changed, 100);
        assert!(
            reads[2..].iter().all(|it| *it <= 101 + PREVIEWS_MIN),
            "{reads:?}"
        );
    }

    proptest! {
        #[test]
        fn the_pages_have_each_channel_once_and_in_order(
            times in prop::collection::vec([0..40_u64, 0..3_u64, 0..30_u64], 0..150),
            limit in 1..50_usize,
        ) {
            let sums = |[at_ms, import, change]: [u64; 3]| [at_ms, at_ms + import / 2 * 20, at_ms + import / 2 * 20 + change];
            reads(&times.into_iter().map(sums).collect::<Vec<_>>(), limit);
        }
    }
}
