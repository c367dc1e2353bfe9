//! A simulated disk that loses unsynced writes in a crash.
//!
//! The disk tracks the durable state, the ordered list of unsynced batches, and the batch being written. A
//! write-ahead log is sequential, so a power failure loses only a suffix of those batches. A process crash
//! can do the same, because the journal buffers unsynced records in memory.

use std::collections::BTreeMap;
use std::collections::btree_map;
use std::ops::Bound;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use bytes::Bytes;

use crate::damage::{LEDGER, Ledger};
use crate::engine::{Batch, Change};
use crate::keys;
use crate::sim::{DurableGroup, random};
use crate::space::Space;
use crate::step::Family;
use crate::types::GroupId;

/// The contents of the three column families.
#[derive(Debug, Clone, Default)]
pub(crate) struct Maps([BTreeMap<Bytes, Bytes>; 3]);

impl Maps {
    pub fn family(&self, family: Family) -> &BTreeMap<Bytes, Bytes> {
        &self.0[family as usize]
    }

    pub fn get(&self, family: Family, key: &[u8]) -> Option<Bytes> {
        self.family(family).get(key).cloned()
    }

    /// Returns an iterator over a key range, or `None` for an empty range, on which `BTreeMap::range` could
    /// panic.
    pub fn range(
        &self,
        family: Family,
        from: Bound<&[u8]>,
        to: Bound<&[u8]>,
    ) -> Option<btree_map::Range<'_, Bytes, Bytes>> {
        let (Bound::Included(low) | Bound::Excluded(low)) = from else {
            return Some(self.family(family).range::<[u8], _>((from, to)));
        };
        let (Bound::Included(high) | Bound::Excluded(high)) = to else {
            return Some(self.family(family).range::<[u8], _>((from, to)));
        };
        (low < high).then(|| self.family(family).range::<[u8], _>((from, to)))
    }

    fn apply(&mut self, batch: &Batch) {
        for change in &batch.changes {
            match change {
                Change::Put(family, key, value) => {
                    self.0[*family as usize].insert(key.clone(), value.clone());
                }
                Change::Delete(family, key) => {
                    self.0[*family as usize].remove(key);
                }
                Change::DeleteRange(family, from, to) => {
                    let bounds = (Bound::Included(&from[..]), Bound::Excluded(&to[..]));
                    let range = self.range(*family, bounds.0, bounds.1);
                    let keys: Vec<Bytes> = range
                        .into_iter()
                        .flatten()
                        .map(|(key, _)| key.clone())
                        .collect();
                    for key in keys {
                        self.0[*family as usize].remove(&key);
                    }
                }
            }
        }
    }
}

/// The distribution of simulated fsync latency.
#[derive(Debug, Clone, Copy)]
pub struct Fsync {
    /// The minimum latency of a normal fsync.
    pub usual_ms_min: u64,
    /// The maximum latency of a normal fsync.
    pub usual_ms_max: u64,
    /// One in this many fsyncs is slow. 0 disables slow fsyncs.
    pub long_one_in: u64,
    /// The maximum latency of a slow fsync.
    pub long_ms_max: u64,
}

impl Default for Fsync {
    fn default() -> Self {
        Self {
            usual_ms_min: 0,
            usual_ms_max: 5,
            long_one_in: 300,
            long_ms_max: 200,
        }
    }
}

/// The data that a crash loses.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Loss {
    /// No batches: the process was killed after writing all of them to the page cache.
    Nothing,
    /// All unsynced batches.
    Unsynced,
    /// A random suffix of the unsynced batches.
    SomeUnsynced,
}

/// A point-in-time copy of a disk.
pub struct DiskBackup {
    maps: Arc<Maps>,
    sequence: u64,
    mark: Option<u64>,
}

/// A handle to a simulated disk. Clones refer to the same disk.
#[derive(Clone, Default)]
pub struct Disk(Arc<Mutex<DiskState>>);

#[derive(Default)]
struct DiskState {
    /// The state that survives a power failure.
    durable: Arc<Maps>,
    /// The state that reads see: `durable` with all of `unsynced` applied.
    visible: Arc<Maps>,
    unsynced: Vec<Batch>,
    /// The batch being written. It is not visible yet, but may survive a crash.
    begun: Option<Batch>,
    fencing_token: u64,
    /// The number of changes ever applied to `durable` and to `visible`, respectively.
    durable_sequence: u64,
    visible_sequence: u64,
    /// The acknowledged mark. A real mark may be stale after a power failure. This one is always current,
    /// which is stricter but valid, because the mark is updated only after the fsync that it records.
    mark: Option<u64>,
    fsync: Fsync,
    /// A counter that increases whenever `durable` changes.
    version: u64,
    /// The number of batches lost in crashes.
    lost: u64,
    /// Whether fsyncs report success without making anything durable.
    ignores_fsyncs: bool,
    space: Space,
    /// The files beside the database, which are always durable.
    files: BTreeMap<String, String>,
}

impl Disk {
    pub fn set_fsync(&self, fsync: Fsync) {
        self.lock().fsync = fsync;
    }

    /// Sets the free space level that the disk reports.
    pub fn set_space(&self, space: Space) {
        self.lock().space = space;
    }

    pub(crate) fn space(&self) -> Space {
        self.lock().space
    }

    /// Makes the next start set a group aside, as it does with one that a damaged file has made unreadable. With
    /// `loses_vote`, the group's hard state is unreadable too. No store may have the disk open.
    pub fn damage(&self, group: GroupId, loses_vote: bool) {
        let mut state = self.lock();
        let ledger = state.files.entry(LEDGER.to_owned()).or_default();
        ledger.push_str(&format!("group {group} due\n"));
        if loses_vote {
            let key = Bytes::copy_from_slice(&keys::hard_state(group));
            let changes = vec![Change::Put(Family::Rows, key, Bytes::new())];
            let mut batch = Batch::default();
            batch.changes = changes;
            Arc::make_mut(&mut state.visible).apply(&batch);
        }
    }

    /// Returns whether a group is known to be damaged, or is set aside.
    pub fn is_damaged(&self, group: GroupId) -> bool {
        let ledger = Ledger::decode(&self.file(LEDGER));
        ledger.groups.contains_key(&group) || self.is_set_aside(group)
    }

    /// Returns the groups that the next start sets aside.
    pub fn due(&self) -> Vec<GroupId> {
        let groups = Ledger::decode(&self.file(LEDGER)).groups.into_iter();
        groups
            .filter_map(|(id, is_due)| is_due.then_some(id))
            .collect()
    }

    pub fn is_set_aside(&self, group: GroupId) -> bool {
        let loss = self.lock().durable.get(Family::Facts, &keys::loss(group));
        loss.is_some()
    }

    pub(crate) fn file(&self, name: &str) -> String {
        self.lock().files.get(name).cloned().unwrap_or_default()
    }

    pub(crate) fn set_file(&self, name: &str, text: &str) {
        self.lock().files.insert(name.to_owned(), text.to_owned());
    }

    /// Makes all later fsyncs report success without making anything durable.
    pub fn ignore_fsyncs(&self) {
        self.lock().ignores_fsyncs = true;
    }

    /// Simulates a power failure or a process crash, and returns the number of batches lost. The next store
    /// that opens the disk sees the surviving data.
    pub fn crash(&self, loss: Loss) -> u64 {
        let mut state = self.lock();
        state.fencing_token += 1;
        let mut written = std::mem::take(&mut state.unsynced);
        written.extend(state.begun.take());
        let all = written.len();
        let kept = match loss {
            Loss::Nothing => all,
            Loss::Unsynced => 0,
            Loss::SomeUnsynced => {
                let sizes = u64::try_from(all + 1).unwrap_or(u64::MAX);
                usize::try_from(random() % sizes).unwrap_or(0)
            }
        };
        written.truncate(kept);
        let lost = (all - kept) as u64;
        state.lost += lost;
        state.visible = state.durable.clone();
        let sequence: usize = written.iter().map(|batch| batch.changes.len()).sum();
        state.visible_sequence = state.durable_sequence + sequence as u64;
        if loss == Loss::Nothing {
            // The batches are still only in the page cache.
            for batch in &written {
                Arc::make_mut(&mut state.visible).apply(batch);
            }
            state.unsynced = written;
        } else {
            for batch in &written {
                Arc::make_mut(&mut state.durable).apply(batch);
            }
            state.visible = state.durable.clone();
            state.durable_sequence = state.visible_sequence;
        }
        state.version += 1;
        lost
    }

    /// Takes a backup of all written data, including unsynced batches.
    pub fn copy(&self) -> DiskBackup {
        let state = self.lock();
        DiskBackup {
            maps: state.visible.clone(),
            sequence: state.visible_sequence,
            mark: state.mark,
        }
    }

    /// Restores the disk from a backup. No store may have the disk open.
    pub fn restore_backup(&self, copied: &DiskBackup) {
        let mut state = self.lock();
        state.fencing_token += 1;
        state.begun = None;
        state.unsynced.clear();
        state.durable = copied.maps.clone();
        state.visible = copied.maps.clone();
        state.durable_sequence = copied.sequence;
        state.visible_sequence = copied.sequence;
        state.mark = copied.mark;
        state.version += 1;
    }

    /// Returns a counter that increases whenever the durable state changes.
    pub fn version(&self) -> u64 {
        self.lock().version
    }

    /// Returns the total number of batches lost in crashes.
    pub fn lost(&self) -> u64 {
        self.lock().lost
    }

    /// Returns the durable state of one group.
    ///
    /// # Errors
    /// Fails if the hard state cannot be decoded.
    pub fn durable(&self, group: GroupId) -> Result<DurableGroup, String> {
        let maps = self.lock().durable.clone();
        DurableGroup::new(maps, group)
    }

    /// Returns the state of one group that reads see, including unsynced writes.
    ///
    /// # Errors
    /// Fails if the hard state cannot be decoded.
    pub fn held(&self, group: GroupId) -> Result<DurableGroup, String> {
        let maps = self.lock().visible.clone();
        DurableGroup::new(maps, group)
    }

    /// Opens the disk for a new store and returns a fencing token. Data that a killed process left in the
    /// page cache becomes durable, because the real store fsyncs its journal segments during recovery.
    pub(crate) fn begin_use(&self) -> u64 {
        let mut state = self.lock();
        state.fencing_token += 1;
        state.begun = None;
        state.unsynced.clear();
        state.durable = state.visible.clone();
        state.durable_sequence = state.visible_sequence;
        state.version += 1;
        state.fencing_token
    }

    pub(crate) fn visible(&self) -> Arc<Maps> {
        self.lock().visible.clone()
    }

    pub(crate) fn begin_write(&self, fencing_token: u64, batch: Batch) {
        let mut state = self.lock();
        if state.fencing_token == fencing_token {
            state.begun = Some(batch);
        }
    }

    pub(crate) fn write(&self, fencing_token: u64, batch: Batch, sync: bool) -> Result<(), String> {
        let mut state = self.lock();
        if state.fencing_token != fencing_token {
            return Err("this disk is in use by a later process".into());
        }
        state.begun = None;
        Arc::make_mut(&mut state.visible).apply(&batch);
        state.visible_sequence += batch.changes.len() as u64;
        if !batch.is_empty() {
            state.unsynced.push(batch);
        }
        if sync && !state.ignores_fsyncs && !state.unsynced.is_empty() {
            let unsynced = std::mem::take(&mut state.unsynced);
            let durable = Arc::make_mut(&mut state.durable);
            for batch in &unsynced {
                durable.apply(batch);
            }
            state.durable_sequence = state.visible_sequence;
            state.version += 1;
        }
        Ok(())
    }

    pub(crate) fn sequence(&self) -> u64 {
        self.lock().visible_sequence
    }

    pub(crate) fn mark(&self) -> Option<u64> {
        self.lock().mark
    }

    pub(crate) fn set_mark(&self, mark: u64) {
        self.lock().mark = Some(mark);
    }

    pub(crate) fn fsync_ms(&self) -> u64 {
        let fsync = self.lock().fsync;
        let is_long = fsync.long_one_in > 0 && random().is_multiple_of(fsync.long_one_in);
        if is_long {
            return random() % (fsync.long_ms_max + 1);
        }
        let span = fsync.usual_ms_max.saturating_sub(fsync.usual_ms_min);
        fsync.usual_ms_min + random() % (span + 1)
    }

    fn lock(&self) -> MutexGuard<'_, DiskState> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
