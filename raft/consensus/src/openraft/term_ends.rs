//! Finds the last entry of each term in a log, which openraft needs when it starts.
//!
//! openraft's own binary search fails if it hits a damaged entry, however old. This one probes a neighbor instead, so
//! it fails only if damage hides the end of a term.

use accord_storage::LogId;

/// Returns the last id of each term from `first` through `last`, in order. `read` returns the id at an index.
///
/// # Errors
/// The error of `read`, if no probe between two different terms succeeds.
pub(super) fn term_ends<E>(
    first: LogId,
    last: LogId,
    mut read: impl FnMut(u64) -> Result<LogId, E>,
) -> Result<Vec<LogId>, E> {
    let (mut ends, mut ranges) = (Vec::new(), vec![(first, last)]);
    while let Some((low, high)) = ranges.pop() {
        if low.term == high.term {
            continue;
        }
        if low.index + 1 >= high.index {
            ends.push(low);
            continue;
        }
        let between = read_any(low.index + 1, high.index - 1, &mut read)?;
        ranges.extend([(between, high), (low, between)]);
    }
    ends.push(last);
    Ok(ends)
}

/// Reads the middle of a range, or else entries at doubling distances from it, up to both ends.
fn read_any<E>(
    low: u64,
    high: u64,
    read: &mut impl FnMut(u64) -> Result<LogId, E>,
) -> Result<LogId, E> {
    let middle = low + (high - low) / 2;
    let (mut found, mut distance) = (read(middle), 1_u64);
    while found.is_err() && distance / 2 < high - middle {
        let above = middle.saturating_add(distance).min(high);
        let below = middle.saturating_sub(distance).max(low);
        found = read(above).or_else(|_| read(below));
        distance = distance.saturating_mul(2);
    }
    found
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn damage_fails_the_search_only_if_it_hides_the_end_of_a_term(
            lengths in proptest::collection::vec(1..60_usize, 1..5),
            (start, count) in (1..200_usize, 0..30_usize),
        ) {
            let terms = lengths.iter().zip(1..).flat_map(|(length, term)| vec![term; *length]);
            let log: Vec<_> = terms.zip(0..).map(|(term, index)| LogId { term, index }).collect();
            let last = log.len() - 1;
            let damaged = start.min(last)..(start + count).min(last);
            let read = |index: u64| match usize::try_from(index).unwrap() {
                index if damaged.contains(&index) => Err(()),
                index => Ok(log[index]),
            };
            let is_hidden = !damaged.is_empty() && log[damaged.start - 1].term != log[damaged.end].term;
            let ends = log.chunk_by(|a, b| a.term == b.term).map(|run| run[run.len() - 1]);
            let expected = (!is_hidden).then(|| ends.collect::<Vec<_>>());
            prop_assert_eq!(term_ends(log[0], log[last], read).ok(), expected);
        }
    }
}
