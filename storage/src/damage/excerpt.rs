//! Reads a range of one replica for another, which has the same data under other generations.

use std::ops::Bound::Unbounded;
use std::ops::Range;

use bincode::{Decode, Encode};

use crate::engine::Family;
use crate::error::Error;
use crate::keys;
use crate::layout::Layout;
use crate::read::{self, Row};
use crate::snapshot::Snapshot;
use crate::types::{GroupId, Table};

/// The size of the rows at which an excerpt ends. With the largest entry, it still fits in a peer's frame.
const BYTES_MAX: usize = 512 << 10;

/// A range of a replica's keys, without their prefix. The key of a log entry is its index in big-endian order.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct Wanted {
    pub(super) area: Area,
    pub(super) from: Vec<u8>,
    /// The exclusive end, if there is one.
    pub(super) to: Option<Vec<u8>>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, Decode)]
pub(super) enum Area {
    Log,
    State,
    Index,
}

/// The first rows or applied entries that a replica has in a range, as far as it can read them.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct Excerpt {
    pub(super) wanted: Wanted,
    pub(super) rows: Vec<Row>,
    /// Whether the replica has no more rows in the range.
    pub(super) is_complete: bool,
    pub(super) applied: u64,
    pub(super) floor: u64,
    /// See [`Snapshot::intact_from`].
    pub(super) intact_from: u64,
}

/// The database keys of one area in one generation.
pub(super) struct Run {
    pub area: Area,
    pub prefix: Vec<u8>,
    pub keys: Range<Vec<u8>>,
}

impl Snapshot {
    /// Reads from the start of `wanted` up to any damage. Returns `None` if the replica is empty.
    ///
    /// # Errors
    /// Fails if the node's metadata cannot be read.
    pub fn excerpt(&self, wanted: Wanted) -> Result<Option<Excerpt>, Error> {
        let Some(applied) = self.applied().map(|it| it.index) else {
            return Ok(None);
        };
        let mut rows = Vec::new();
        Ok(Some(Excerpt {
            is_complete: self.collect(&wanted, applied, &mut rows) == Ok(true),
            wanted,
            rows,
            applied,
            floor: self.first_entry(),
            intact_from: self.intact_from()?,
        }))
    }

    /// Returns whether it has reached the end of the range.
    fn collect(&self, wanted: &Wanted, applied: u64, found: &mut Vec<Row>) -> Result<bool, Error> {
        let mut bytes = 0;
        for run in wanted.area.runs(self.group(), self.layout()) {
            let from = run.key(&wanted.from).max(run.keys.start.clone());
            let to = wanted.to.iter().map(|it| run.key(it));
            let to = to.fold(run.keys.end.clone(), Ord::min);
            if from >= to {
                continue;
            }
            let mut rows = self.iterate(run.area.family(), from..to);
            rows.seek_to_first();
            while let Some((key, value)) = rows.item()? {
                let key = &key[run.prefix.len()..];
                if bytes >= BYTES_MAX || (run.area == Area::Log && index_from(key) > applied) {
                    return Ok(false);
                }
                bytes += size_of::<Row>() + key.len() + value.len();
                found.push((key.to_vec(), value.to_vec()));
                rows.step(true);
            }
        }
        Ok(true)
    }
}

impl Excerpt {
    /// Returns the applied index of its source.
    pub fn applied(&self) -> u64 {
        self.applied
    }

    /// Returns the index of the last entry that erasure may have blanked. Raft must never send such an entry, so the
    /// receiver purges its log through it first.
    pub fn last_rewritten(&self) -> Option<u64> {
        let entries = self.rows.iter().filter(|_| self.wanted.area == Area::Log);
        let mut indexes = entries.map(|(key, _)| index_from(key));
        indexes.rfind(|index| *index < self.intact_from)
    }
}

impl Area {
    pub(super) fn family(self) -> Family {
        match self {
            Area::Log => Family::Log,
            Area::State | Area::Index => Family::Rows,
        }
    }

    /// Lists the keys that `layout` uses, in the order of their rows or entries.
    pub(super) fn runs(self, id: GroupId, layout: &Layout) -> Vec<Run> {
        let rows = |table| read::key_ranges(id, layout, table, Unbounded, Unbounded);
        let (ranges, prefix_bytes) = match self {
            Area::Log => (log_ranges(id, layout), keys::ENTRY_PREFIX_BYTES),
            Area::State => (rows(Table::State), keys::ROW_PREFIX_BYTES),
            Area::Index => (rows(Table::Index), keys::ROW_PREFIX_BYTES),
        };
        let run = |(from, to): (Vec<u8>, Vec<u8>)| Run {
            area: self,
            prefix: from[..prefix_bytes].to_vec(),
            keys: from..to,
        };
        ranges.into_iter().map(run).collect()
    }
}

impl Run {
    pub fn key(&self, suffix: &[u8]) -> Vec<u8> {
        [&self.prefix[..], suffix].concat()
    }

    pub fn wanted(&self) -> Wanted {
        let to = self.keys.end.strip_prefix(&self.prefix[..]);
        Wanted {
            area: self.area,
            from: self.keys.start[self.prefix.len()..].to_vec(),
            to: to.map(<[u8]>::to_vec),
        }
    }
}

/// Returns the first log index whose key is not below `key`.
pub(super) fn index_from(key: &[u8]) -> u64 {
    let byte = |position| key.get(position).copied().unwrap_or(0);
    let index = u64::from_be_bytes(std::array::from_fn(byte));
    index.saturating_add((key.len() > size_of::<u64>()).into())
}

fn log_ranges(id: GroupId, layout: &Layout) -> Vec<(Vec<u8>, Vec<u8>)> {
    let ends = layout.log.iter().skip(1).map(|next| next.first);
    let segments = layout.log.iter().zip(ends.chain([u64::MAX]));
    let ranges = segments.map(|(segment, end)| {
        let key = |index| keys::entry(id, segment.generation, index).to_vec();
        (key(segment.first), key(end))
    });
    ranges.collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::codec;

    #[test]
    fn the_encoding_between_peers_is_stable() {
        let excerpt = Excerpt {
            wanted: Wanted {
                area: Area::Index,
                from: vec![3],
                to: Some(vec![4]),
            },
            rows: vec![(vec![5], vec![6])],
            is_complete: true,
            applied: 9,
            floor: 7,
            intact_from: 8,
        };
        let mut bytes = Vec::new();
        codec::encode(&excerpt, &mut bytes);
        assert_eq!(bytes, [2, 1, 3, 1, 1, 4, 1, 1, 5, 1, 6, 1, 9, 7, 8]);
    }
}
