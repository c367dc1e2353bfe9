//! Keeps a second copy of the default column family in the files of `rows`.
//!
//! Other nodes have copies of a group, but not of a node's own metadata. So every write to it is repeated under
//! [`keys::MIRROR`], in the same batch. Older releases do not do that. The mirror is current exactly if its journal
//! sequence number is that of the last batch.

use rocksdb::{DB, ReadOptions};

use super::{Batch, Engine, Family, Step, family_handle, write_to_memtables};
use crate::keys;

/// The size of one batch of a copy.
const BATCH_BYTES: usize = 1 << 20;
/// A key above all keys of the default column family.
const FACTS_END: &[u8] = &[u8::MAX];

impl Engine {
    /// Adds the copy of `step` to `batch`, if it changes the default column family.
    pub(super) fn add_mirrored(&self, batch: &mut Batch, step: &Step) {
        let rows = || self.family(Family::Rows);
        match step {
            Step::Put {
                family: Family::Facts,
                key,
                value,
            } => batch.put_cf(rows(), mirrored(key), value),
            Step::Delete {
                family: Family::Facts,
                key,
            } => batch.delete_cf(rows(), mirrored(key)),
            Step::DeleteRange {
                family: Family::Facts,
                from,
                to,
            } if from < to => batch.delete_range_cf(rows(), mirrored(from), mirrored(to)),
            _ => {}
        }
    }

    pub(super) fn is_mirror_current(&self) -> bool {
        let found = self
            .db
            .get_cf(self.family(Family::Rows), keys::MIRROR_JOURNAL);
        let number = found.map(|it| it.unwrap_or_else(|| vec![0; size_of::<u64>()]));
        number.is_ok_and(|number| number == self.sequence().to_be_bytes())
    }

    /// Replaces the mirror with the default column family. The journal has no record of that.
    pub(super) fn rebuild_mirror(&self) -> Result<(), String> {
        let mut first = Batch::default();
        let rows = self.family(Family::Rows);
        first.delete_range_cf(
            rows,
            keys::MIRROR.to_vec(),
            keys::after(keys::MIRROR_JOURNAL),
        );
        self.copy(first, (Family::Facts, &[]), (Family::Rows, keys::MIRROR))?;
        // This comes last, so that an interrupted copy is repeated.
        self.put_sequence(Family::Rows, keys::MIRROR_JOURNAL)
    }

    /// Replaces the default column family with the mirror. The journal has no record of that.
    pub fn restore_from_mirror(&self) -> Result<(), String> {
        if !self.is_mirror_current() {
            return Err("Corruption: the node's metadata has no intact copy".into());
        }
        let mut first = Batch::default();
        first.delete_range_cf(self.family(Family::Facts), &[][..], FACTS_END);
        self.copy(first, (Family::Rows, keys::MIRROR), (Family::Facts, &[]))?;
        self.put_sequence(Family::Facts, keys::JOURNAL)
    }

    /// Copies the keys from one prefix to another, beginning in `batch`.
    fn copy(
        &self,
        mut batch: Batch,
        from: (Family, &[u8]),
        to: (Family, &[u8]),
    ) -> Result<(), String> {
        let mut rows = self.iterate(from.0, from.1.to_vec(), [from.1, FACTS_END].concat());
        rows.seek_to_first();
        while let Some((key, value)) = rows.item_unchecked()? {
            let key = &key[from.1.len()..];
            if key != keys::JOURNAL {
                batch.put_cf(self.family(to.0), [to.1, key].concat(), value);
            }
            if batch.size_in_bytes() >= BATCH_BYTES {
                write_to_memtables(&self.db, std::mem::take(&mut batch))?;
            }
            rows.step(true);
        }
        self.publish(batch)
    }

    fn put_sequence(&self, family: Family, key: &[u8]) -> Result<(), String> {
        let mut batch = Batch::default();
        batch.put_cf(self.family(family), key, self.sequence().to_be_bytes());
        self.publish(batch)
    }
}

/// Checks that the whole mirror is readable, and that it has the journal sequence number `number`, if there is one.
pub(super) fn check(db: &DB, number: Option<u64>) -> Result<(), String> {
    let mut options = ReadOptions::default();
    options.set_iterate_range(keys::MIRROR..keys::MIRROR_JOURNAL);
    let mut rows = db.raw_iterator_cf_opt(family_handle(db, Family::Rows), options);
    rows.seek_to_first();
    while rows.valid() {
        rows.next();
    }
    rows.status().map_err(rocksdb::Error::into_string)?;
    // The copy of `FACTS_END` is `MIRROR_JOURNAL`.
    match number {
        Some(number) if get(db, FACTS_END)?.is_none_or(|it| it != number.to_be_bytes()) => {
            Err("the copy is outdated".into())
        }
        _ => Ok(()),
    }
}

/// Reads the copy of a row of the default column family.
pub(super) fn get(db: &DB, key: &[u8]) -> Result<Option<Vec<u8>>, String> {
    let found = db.get_cf(family_handle(db, Family::Rows), mirrored(key));
    found.map_err(rocksdb::Error::into_string)
}

fn mirrored(key: &[u8]) -> Vec<u8> {
    [keys::MIRROR, key].concat()
}
