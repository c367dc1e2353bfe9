//! Inline rows: the rows of a group's state table that are stored inside its hard state record, with the vote
//! and the applied position. This module does no I/O.
//!
//! A state machine updates a few small rows with nearly every entry, such as its counters and the writers'
//! sessions. Stored under separate keys, each row would cost one memtable search per update on every replica,
//! and one lookup when the group wakes. Stored inline, they cost one in total.
//!
//! Invariants: the rows are sorted by key, the keys are unique, and all of them sort before the other rows of
//! the table.

use std::ops::Bound;
use std::sync::Arc;

use crate::read::Row;

/// The highest first key byte of an inline row of [`Table::State`](crate::Table::State). Inline rows are
/// rewritten with every change to the group, so keep them few and small.
pub const INLINE_TAG_MAX: u8 = 2;

/// The exclusive upper bound on the keys of inline rows.
pub const END: &[u8] = &[INLINE_TAG_MAX + 1];

/// A group's inline rows. Cloning is cheap, and an update does not copy the unchanged rows.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct InlineRows {
    rows: Arc<[Arc<Row>]>,
}

/// Returns whether the state row with this key is stored inline.
pub fn is_inline(key: &[u8]) -> bool {
    key < END
}

impl InlineRows {
    /// # Errors
    /// Fails if the keys are not strictly ascending, or if a key is outside the inline range.
    pub fn new(rows: impl IntoIterator<Item = Row>) -> Result<Self, String> {
        let rows: Arc<[_]> = rows.into_iter().map(Arc::new).collect();
        let ascends = rows.windows(2).all(|pair| pair[0].0 < pair[1].0);
        match ascends && rows.last().is_none_or(|last| is_inline(&last.0)) {
            true => Ok(Self { rows }),
            false => Err("its inline rows are not in order".into()),
        }
    }

    pub fn rows(&self) -> &[Arc<Row>] {
        &self.rows
    }

    pub fn get(&self, key: &[u8]) -> Option<&[u8]> {
        let place = self.place(key).ok()?;
        Some(&self.rows[place].1)
    }

    pub fn range(&self, from: Bound<&[u8]>, to: Bound<&[u8]>) -> &[Arc<Row>] {
        let before = |is_before: &dyn Fn(&[u8]) -> bool| {
            let rows = &self.rows;
            rows.partition_point(|row| is_before(&row.0))
        };
        let start = match from {
            Bound::Unbounded => 0,
            Bound::Included(key) => before(&|row| row < key),
            Bound::Excluded(key) => before(&|row| row <= key),
        };
        let end = match to {
            Bound::Unbounded => self.rows.len(),
            Bound::Included(key) => before(&|row| row <= key),
            Bound::Excluded(key) => before(&|row| row < key),
        };
        self.rows.get(start..end).unwrap_or_default()
    }

    /// Returns a copy with `changes` applied. A value of `None` deletes the row.
    pub fn with(&self, changes: impl IntoIterator<Item = (Vec<u8>, Option<Vec<u8>>)>) -> Self {
        let mut changes = changes.into_iter().peekable();
        if changes.peek().is_none() {
            return self.clone();
        }
        let mut rows = self.rows.to_vec();
        for (key, value) in changes {
            let place = rows.binary_search_by(|row| row.0.cmp(&key));
            match (place, value) {
                (Ok(place), Some(value)) => rows[place] = Arc::new((key, value)),
                (Ok(place), None) => drop(rows.remove(place)),
                (Err(place), Some(value)) => rows.insert(place, Arc::new((key, value))),
                (Err(_), None) => {}
            }
        }
        Self { rows: rows.into() }
    }

    fn place(&self, key: &[u8]) -> Result<usize, usize> {
        self.rows.binary_search_by(|row| row.0.as_slice().cmp(key))
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use proptest::prelude::*;

    use super::*;

    fn keys() -> impl Strategy<Value = Vec<u8>> {
        prop::collection::vec(0..=INLINE_TAG_MAX, 0..3)
    }

    fn bounds() -> impl Strategy<Value = Bound<Vec<u8>>> {
        let bound = prop::collection::vec(0..5_u8, 0..3);
        prop_oneof![
            Just(Bound::Unbounded),
            bound.clone().prop_map(Bound::Included),
            bound.prop_map(Bound::Excluded),
        ]
    }

    #[test]
    fn rows_that_belong_elsewhere_are_refused() {
        let row = |key: &[u8]| (key.to_vec(), Vec::new());
        assert!(InlineRows::new([row(&[]), row(&[2, 255])]).is_ok());
        assert!(InlineRows::new([row(&[1]), row(&[3])]).is_err());
        assert!(InlineRows::new([row(&[1]), row(&[1])]).is_err());
    }

    proptest! {
        #[test]
        fn it_holds_what_a_map_would(
            changes in prop::collection::vec(
                prop::collection::vec((keys(), any::<Option<Vec<u8>>>()), 0..4), 0..10),
            (from, to) in (bounds(), bounds()),
        ) {
            let mut inline_rows = InlineRows::default();
            let mut map = BTreeMap::new();
            for some in changes {
                inline_rows = inline_rows.with(some.clone());
                for (key, value) in some {
                    match value {
                        Some(value) => drop(map.insert(key, value)),
                        None => drop(map.remove(&key)),
                    }
                }
            }
            let rows: Vec<Row> = map.clone().into_iter().collect();
            prop_assert_eq!(InlineRows::new(rows.clone()), Ok(inline_rows.clone()));
            for (key, value) in &rows {
                prop_assert_eq!(inline_rows.get(key), Some(value.as_slice()));
            }
            let (from, to) = (from.as_ref().map(Vec::as_slice), to.as_ref().map(Vec::as_slice));
            let is_in = |key: &[u8]| {
                let is_above = match from {
                    Bound::Unbounded => true,
                    Bound::Included(from) => key >= from,
                    Bound::Excluded(from) => key > from,
                };
                is_above && match to {
                    Bound::Unbounded => true,
                    Bound::Included(to) => key <= to,
                    Bound::Excluded(to) => key < to,
                }
            };
            let expected: Vec<Row> = rows.into_iter().filter(|(key, _)| is_in(key)).collect();
            let found: Vec<Row> = inline_rows.range(from, to).iter().map(|row| (**row).clone()).collect();
            prop_assert_eq!(found, expected);
        }
    }
}
