//! All keys of the disk format.
//!
//! Integers are big-endian, so byte order equals numeric order and each group's keys are contiguous. Every
//! key in the `log` and `rows` column families starts with the group id. These first [`GROUP_BYTES`] bytes
//! are the prefix for RocksDB's Bloom filters and iterators.
//!
//! | family    | key                                         | value                     |
//! |-----------|---------------------------------------------|---------------------------|
//! | `default` | `format`, `cluster`, `node`, `identity`     | metadata of the store     |
//! | `default` | `due/` due_ms u64, group u64                | a version byte: see [`crate::due`] |
//! | `default` | `fact/` name                                | a fact: metadata set by the node |
//! | `default` | `loss/` group u64, `repaired`                | a group that is set aside, and totals: see [`crate::damage`] |
//! | `default` | `marked/` group u64                         | empty: see [`crate::marked`] |
//! | `default` | `patched/` family u8, file u64, first key   | the end of a range that is overwritten in all files up to that one |
//! | `default` | `review/` group u64, task u128              | log entries to examine: see [`crate::erasure`] |
//! | `default` | `stale/` group u64, task u128               | a key range to compact    |
//! | `default` | `journal`                                   | sequence number u64 of the last journal record in the database |
//! | `log`     | group u64, generation u32, index u64        | a log entry: see [`crate::records`] |
//! | `rows`    | 0 u64, 0, key                               | the copy of a row of `default`, with `0xff` for `journal` |
//! | `rows`    | group u64, 1                                | the hard state, with the inline rows of `Table::State`: see [`crate::inline_rows`] |
//! | `rows`    | group u64, 16, state generation u32, bytes  | any other row of `Table::State` |
//! | `rows`    | group u64, 17, index generation u32, bytes  | a row of `Table::Index`   |

use crate::step::Family;
use crate::types::{GroupId, Table};

/// The disk format version of a new store. Version 2 added the acknowledged mark, version 3 the journal, and
/// version 4 the single hard state record per group.
pub const FORMAT: u32 = 4;
/// The format version of a store that has the layout of format 4, but contents that older releases would
/// misread. See `Group::raise_format`.
pub const RAISED_FORMAT: u32 = 5;

pub const FORMAT_FACT: &[u8] = b"format";
pub const CLUSTER_FACT: &[u8] = b"cluster";
pub const NODE_FACT: &[u8] = b"node";
pub const IDENTITY_FACT: &[u8] = b"identity";
/// The key under which every batch stores its journal sequence number. Recovery replays the records after it.
#[cfg_attr(
    feature = "sim",
    expect(dead_code, reason = "a simulated disk has no log")
)]
pub const JOURNAL: &[u8] = b"journal";
/// The prefix of the mirror of the default column family. It precedes the rows of group 0.
#[cfg(not(feature = "sim"))]
pub const MIRROR: &[u8] = &[0; GROUP_BYTES + 1];
/// The mirror's copy of [`JOURNAL`], which follows all its other keys.
#[cfg(not(feature = "sim"))]
pub const MIRROR_JOURNAL: &[u8] = &[0, 0, 0, 0, 0, 0, 0, 0, 0, u8::MAX];
/// A key of the default column family that never has a value.
#[cfg(not(feature = "sim"))]
pub const UNUSED: &[u8] = b"unused";
pub const REPAIRED: &[u8] = b"repaired";
const LOSS_PREFIX: &[u8] = b"loss/";
const MARKED_PREFIX: &[u8] = b"marked/";
const PATCHED_PREFIX: &[u8] = b"patched/";
const FACT_PREFIX: &[u8] = b"fact/";
const DUE_PREFIX: &[u8; 4] = b"due/";

/// The length of the group id prefix in the `log` and `rows` column families.
pub const GROUP_BYTES: usize = 8;
pub const ENTRY_PREFIX_BYTES: usize = GROUP_BYTES + 4;
const ENTRY_BYTES: usize = ENTRY_PREFIX_BYTES + 8;
const DUE_BYTES: usize = 4 + 8 + 8;
pub const ROW_PREFIX_BYTES: usize = GROUP_BYTES + 1 + 4;

const HARD_STATE: u8 = 1;
const STATE: u8 = 16;
const INDEX: u8 = 17;

/// The kinds of task in the erasure queue.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum TaskKind {
    Review,
    Stale,
}

impl TaskKind {
    fn prefix(self) -> &'static [u8] {
        match self {
            Self::Review => b"review/",
            Self::Stale => b"stale/",
        }
    }
}

pub fn task(kind: TaskKind, group: GroupId, id: u128) -> Vec<u8> {
    [kind.prefix(), &group.0.to_be_bytes(), &id.to_be_bytes()].concat()
}

/// Parses a key built by [`task`]. Returns `None` for any other key.
pub fn parse_task(key: &[u8]) -> Option<(TaskKind, GroupId, u128)> {
    let mut kinds = [TaskKind::Review, TaskKind::Stale].into_iter();
    let (kind, rest) = kinds.find_map(|kind| Some((kind, key.strip_prefix(kind.prefix())?)))?;
    let (group, id) = rest.split_first_chunk()?;
    let id = u128::from_be_bytes(id.try_into().ok()?);
    Some((kind, GroupId(u64::from_be_bytes(*group)), id))
}

/// Returns the half-open range of a group's keys in the `log` or `rows` column family.
pub fn group_range(group: GroupId) -> (Vec<u8>, Vec<u8>) {
    let start = group.0.to_be_bytes();
    (
        start.to_vec(),
        [&start[..], &[u8::MAX; ENTRY_BYTES]].concat(),
    )
}

/// Returns the half-open range of a table's keys in all generations.
pub fn table_range(group: GroupId, table: Table) -> (Vec<u8>, Vec<u8>) {
    (row(group, table, 0, &[]), rows_end(group, table, u32::MAX))
}

/// Returns the group of a key in the `log` or `rows` column family, or of a bound between such keys.
pub fn group_of(key: &[u8]) -> GroupId {
    let byte = |position| key.get(position).copied().unwrap_or(0);
    GroupId(u64::from_be_bytes(std::array::from_fn(byte)))
}

pub fn loss(group: GroupId) -> Vec<u8> {
    [LOSS_PREFIX, &group.0.to_be_bytes()].concat()
}

pub fn marked(group: GroupId) -> Vec<u8> {
    [MARKED_PREFIX, &group.0.to_be_bytes()].concat()
}

pub fn patched(family: Family, file: u64, from: &[u8]) -> Vec<u8> {
    [PATCHED_PREFIX, &[family as u8], &file.to_be_bytes(), from].concat()
}

/// Returns the half-open range of all keys built by [`patched`].
pub fn patched_range() -> (Vec<u8>, Vec<u8>) {
    (PATCHED_PREFIX.to_vec(), successor(PATCHED_PREFIX))
}

pub fn fact(name: &str) -> Vec<u8> {
    [FACT_PREFIX, name.as_bytes()].concat()
}

/// Returns the key of the fact that bounds a group's rewritten entries. Its value is the first index that is certainly
/// as it was committed.
pub fn intact_from(group: GroupId) -> Vec<u8> {
    fact(&format!("intact from {group}"))
}

pub fn due(due_ms: u64, group: GroupId) -> [u8; DUE_BYTES] {
    let mut key = [0; DUE_BYTES];
    key[..4].copy_from_slice(DUE_PREFIX);
    key[4..12].copy_from_slice(&due_ms.to_be_bytes());
    key[12..].copy_from_slice(&group.0.to_be_bytes());
    key
}

/// Parses a key built by [`due`] into its time and group. Returns `None` for a malformed key.
pub fn parse_due(key: &[u8]) -> Option<(u64, GroupId)> {
    let rest = key.strip_prefix(DUE_PREFIX)?;
    let (due_ms, group) = rest.split_first_chunk()?;
    let group = u64::from_be_bytes(group.try_into().ok()?);
    Some((u64::from_be_bytes(*due_ms), GroupId(group)))
}

pub fn entry(group: GroupId, generation: u32, index: u64) -> [u8; ENTRY_BYTES] {
    let mut key = [0; ENTRY_BYTES];
    key[..8].copy_from_slice(&group.0.to_be_bytes());
    key[8..12].copy_from_slice(&generation.to_be_bytes());
    key[12..].copy_from_slice(&index.to_be_bytes());
    key
}

/// Returns the log index in a key built by [`entry`], or `None` if the key has the wrong length.
pub fn entry_index(key: &[u8]) -> Option<u64> {
    let index: &[u8; 8] = key.last_chunk()?;
    (key.len() == ENTRY_BYTES).then(|| u64::from_be_bytes(*index))
}

/// Returns the exclusive upper bound on the entry keys of a generation.
pub fn generation_end(group: GroupId, generation: u32) -> Vec<u8> {
    successor(&entry(group, generation, 0)[..12])
}

pub fn hard_state(group: GroupId) -> [u8; GROUP_BYTES + 1] {
    let mut key = [HARD_STATE; GROUP_BYTES + 1];
    key[..GROUP_BYTES].copy_from_slice(&group.0.to_be_bytes());
    key
}

pub fn row(group: GroupId, table: Table, generation: u32, key: &[u8]) -> Vec<u8> {
    let mut bytes = Vec::with_capacity(ROW_PREFIX_BYTES + key.len());
    bytes.extend_from_slice(&group.0.to_be_bytes());
    bytes.push(match table {
        Table::State => STATE,
        Table::Index => INDEX,
    });
    bytes.extend_from_slice(&generation.to_be_bytes());
    bytes.extend_from_slice(key);
    bytes
}

/// Returns the exclusive upper bound on the row keys of a table's generation.
pub fn rows_end(group: GroupId, table: Table, generation: u32) -> Vec<u8> {
    successor(&row(group, table, generation, &[]))
}

/// Strips the prefix from a key built by [`row`]. Returns `None` if the key is too short.
pub fn row_key(key: &[u8]) -> Option<&[u8]> {
    key.get(ROW_PREFIX_BYTES..)
}

/// Returns the smallest key greater than `key`.
pub fn after(key: &[u8]) -> Vec<u8> {
    let mut next = Vec::with_capacity(key.len() + 1);
    next.extend_from_slice(key);
    next.push(0);
    next
}

/// Returns the smallest key greater than all keys that start with `prefix`. A prefix of only `0xff` bytes has
/// no such key. That occurs only for the last log generation of group `u64::MAX`, an id that is never
/// assigned.
fn successor(prefix: &[u8]) -> Vec<u8> {
    let mut next = prefix.to_vec();
    while let Some(last) = next.pop() {
        if last < u8::MAX {
            next.push(last + 1);
            return next;
        }
    }
    vec![u8::MAX; ENTRY_BYTES + 1]
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    const GROUP: GroupId = GroupId(0x0102_0304_0506_0708);
    const GROUP_HEX: [u8; 8] = [1, 2, 3, 4, 5, 6, 7, 8];

    #[test]
    fn the_format_is_what_is_on_disks_today() {
        let with = |rest: &[u8]| [&GROUP_HEX[..], rest].concat();
        assert_eq!(fact("peer/2"), b"fact/peer/2");
        let patch = patched(Family::Rows, 7, b"k");
        assert_eq!(patch, b"patched/\x02\0\0\0\0\0\0\0\x07k");
        let due_then = [&b"due/\0\0\0\0\0\0\x01\x02"[..], &GROUP_HEX].concat();
        assert_eq!(due(0x0102, GROUP).to_vec(), due_then);
        assert_eq!(
            entry(GROUP, 9, 0x0a0b).to_vec(),
            with(&[0, 0, 0, 9, 0, 0, 0, 0, 0, 0, 0x0a, 0x0b])
        );
        assert_eq!(hard_state(GROUP).to_vec(), with(&[1]));
        assert_eq!(
            row(GROUP, Table::State, 7, b"k"),
            with(&[16, 0, 0, 0, 7, b'k'])
        );
        assert_eq!(
            row(GROUP, Table::Index, 7, b"k"),
            with(&[17, 0, 0, 0, 7, b'k'])
        );
        assert_eq!(rows_end(GROUP, Table::State, 7), with(&[16, 0, 0, 0, 8]));
        assert_eq!(
            rows_end(GROUP, Table::State, u32::MAX),
            with(&[17]),
            "the last generation ends where the next table begins"
        );
        assert_eq!(generation_end(GROUP, 9), with(&[0, 0, 0, 10]));
    }

    proptest! {
        #[test]
        fn entries_sort_by_group_generation_index(
            a in any::<(u64, u32, u64)>(), b in any::<(u64, u32, u64)>()
        ) {
            let key = |(group, generation, index)| entry(GroupId(group), generation, index);
            prop_assert_eq!(key(a).cmp(&key(b)), a.cmp(&b));
            prop_assert_eq!(entry_index(&key(a)), Some(a.2));
        }

        #[test]
        fn due_times_sort_by_time_and_then_group(a in any::<(u64, u64)>(), b in any::<(u64, u64)>()) {
            let key = |(due_ms, group)| due(due_ms, GroupId(group));
            prop_assert_eq!(key(a).cmp(&key(b)), a.cmp(&b));
            prop_assert_eq!(parse_due(&key(a)), Some((a.0, GroupId(a.1))));
            // The node's facts are outside the due index.
            prop_assert!(key(a).as_slice() < FACT_PREFIX);
        }

        #[test]
        fn an_entry_lies_before_the_end_of_its_generation(
            group in 0..u64::MAX, generation: u32, index: u64
        ) {
            let group = GroupId(group);
            let end = generation_end(group, generation);
            prop_assert!(entry(group, generation, index).as_slice() < end.as_slice());
            if let Some(next) = generation.checked_add(1) {
                prop_assert!(end.as_slice() <= entry(group, next, 0).as_slice());
            }
        }

        #[test]
        fn rows_keep_the_order_of_their_keys_within_a_table(
            group: u64, generation: u32, a: Vec<u8>, b: Vec<u8>
        ) {
            let group = GroupId(group);
            for table in [Table::State, Table::Index] {
                let (row_a, row_b) = (row(group, table, generation, &a), row(group, table, generation, &b));
                prop_assert_eq!(row_a.cmp(&row_b), a.cmp(&b));
                prop_assert_eq!(row_key(&row_a), Some(&a[..]));
                prop_assert!(row_a < rows_end(group, table, generation));
                prop_assert!(row_a.starts_with(&group.0.to_be_bytes()));
            }
            prop_assert!(row(group, Table::State, u32::MAX, &a) < row(group, Table::Index, 0, &b));
        }

        #[test]
        fn nothing_lies_between_a_key_and_the_one_after(key: Vec<u8>, other: Vec<u8>) {
            let next = after(&key);
            prop_assert!(key < next);
            prop_assert!(other <= key || other >= next);
        }

        #[test]
        fn foreign_bytes_are_no_entry_key(bytes: Vec<u8>) {
            prop_assert_eq!(entry_index(&bytes).is_some(), bytes.len() == ENTRY_BYTES);
            prop_assert_eq!(parse_due(&bytes), None);
        }
    }
}
