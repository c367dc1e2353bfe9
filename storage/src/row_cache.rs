//! A cache of the small rows of one group, which nearly every request reads several of. It also remembers absent rows.
//!
//! Invariant: a read returns what the engine held at some instant of that read. The writer turns the cache off before
//! it changes one of the group's rows, and on again after it has removed the changed rows. A reader holds a slot's lock
//! while it fills the slot, so that removal cannot miss an old value.

use std::hash::BuildHasher as _;
use std::hash::BuildHasherDefault;
use std::hash::DefaultHasher;
use std::sync::Mutex;
use std::sync::MutexGuard;
use std::sync::PoisonError;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering;

use crate::GroupId;
use crate::step::Family;
use crate::step::Step;

/// The group whose rows are cached.
pub const CACHED_GROUP: GroupId = GroupId(0);
/// Each key has one slot, and replaces the row that is there.
const SLOTS: usize = 8_192;
/// The size of the largest cached row, with its key. The cache therefore takes at most about 4 MiB.
const ROW_BYTES_MAX: usize = 448;

type Row = (Vec<u8>, Option<Vec<u8>>);

pub struct RowCache {
    slots: Box<[Mutex<Option<Box<Row>>>]>,
    is_off: AtomicBool,
}

impl RowCache {
    pub fn new() -> RowCache {
        RowCache {
            slots: (0..SLOTS).map(|_| Mutex::default()).collect(),
            is_off: AtomicBool::new(false),
        }
    }

    /// Returns a row of [`CACHED_GROUP`] by its key in the engine. `read` fetches it from there.
    pub fn get<E>(
        &self,
        key: Vec<u8>,
        read: impl FnOnce(&[u8]) -> Result<Option<Vec<u8>>, E>,
    ) -> Result<Option<Vec<u8>>, E> {
        if self.is_off.load(Ordering::SeqCst) {
            return read(&key);
        }
        let mut slot = self.slot(&key);
        if let Some(row) = slot.as_ref().filter(|row| row.0 == key) {
            return Ok(row.1.clone());
        }
        let value = read(&key)?;
        if key.len() + value.as_ref().map_or(0, Vec::len) <= ROW_BYTES_MAX {
            *slot = Some(Box::new((key, value.clone())));
        }
        Ok(value)
    }

    /// Calls `write`, which makes `steps` visible in the engine. Only one thread may do so at a time.
    pub fn write<'a, T>(
        &self,
        steps: impl Iterator<Item = &'a Step>,
        write: impl FnOnce() -> T,
    ) -> T {
        let mut changes = steps.filter_map(change_of).peekable();
        if changes.peek().is_none() {
            return write();
        }
        self.is_off.store(true, Ordering::SeqCst);
        let written = write();
        for change in changes {
            match change {
                Change::Row(key) => *self.slot(key) = None,
                Change::Range => self.slots.iter().for_each(|slot| *lock(slot) = None),
            }
        }
        self.is_off.store(false, Ordering::SeqCst);
        written
    }

    fn slot(&self, key: &[u8]) -> MutexGuard<'_, Option<Box<Row>>> {
        let hash = BuildHasherDefault::<DefaultHasher>::default().hash_one(key);
        lock(&self.slots[usize::from(hash as u16) % SLOTS])
    }
}

enum Change<'a> {
    Row(&'a [u8]),
    Range,
}

/// Returns the effect of a step on the cached group's rows, whose keys sort before all others.
fn change_of(step: &Step) -> Option<Change<'_>> {
    let (family, key, change) = match step {
        Step::Put { family, key, .. } | Step::Delete { family, key } => {
            (family, key, Change::Row(key))
        }
        Step::DeleteRange { family, from, .. } => (family, from, Change::Range),
        Step::Entry { .. } => return None,
    };
    let is_cached = key.as_slice() < &(CACHED_GROUP.0 + 1).to_be_bytes()[..];
    (*family == Family::Rows && is_cached).then_some(change)
}

/// Ignores poisoning, because a slot is replaced in one assignment.
fn lock<T>(slot: &Mutex<T>) -> MutexGuard<'_, T> {
    slot.lock().unwrap_or_else(PoisonError::into_inner)
}

#[cfg(test)]
mod tests {
    use std::convert::Infallible;

    use super::*;

    fn key(group: u64, name: u8) -> Vec<u8> {
        [&group.to_be_bytes()[..], &[name]].concat()
    }

    /// Reads a row that has the value `stored` in the engine.
    fn get(cache: &RowCache, name: u8, stored: Option<u8>) -> Option<u8> {
        let read = |_: &[u8]| Ok::<_, Infallible>(stored.map(|byte| vec![byte]));
        let Ok(value) = cache.get(key(0, name), read);
        value.map(|value| value[0])
    }

    fn delete(key: Vec<u8>) -> Step {
        let family = Family::Rows;
        Step::Delete { family, key }
    }

    #[test]
    fn a_write_removes_its_own_rows_and_no_read_sees_a_part_of_it() {
        let cache = RowCache::new();
        assert_eq!(
            [get(&cache, 1, None), get(&cache, 2, Some(2))],
            [None, Some(2)]
        );
        cache.write([delete(key(1, 1))].iter(), || {
            assert_eq!(get(&cache, 1, Some(9)), None, "it is still cached");
        });
        cache.write([delete(key(0, 1))].iter(), || {
            assert_eq!(get(&cache, 1, Some(7)), Some(7));
        });
        assert_eq!(get(&cache, 1, Some(7)), Some(7));
        assert_eq!(get(&cache, 2, Some(9)), Some(2));
        let range = Step::DeleteRange {
            family: Family::Rows,
            from: key(0, 0),
            to: key(1, 0),
        };
        cache.write([range].iter(), || {});
        assert_eq!([get(&cache, 1, None), get(&cache, 2, None)], [None, None]);
    }
}
