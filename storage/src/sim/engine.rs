//! The simulation's replacement for RocksDB: ordered maps on a simulated [`Disk`].
//!
//! As in RocksDB, a batch becomes visible when its write completes. It becomes durable with the next fsync.

use std::collections::BTreeSet;
use std::marker::PhantomData;
use std::ops::Bound;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;

use crate::alarm::Alarm;
use crate::damage::{Hole, Ledger, Verdict};
use crate::error::{Error, OpenError};
use crate::mark::MarkState;
use crate::options::Options;
use crate::records;
use crate::sim::{self, Disk, Maps};
use crate::types::GroupId;

pub use crate::step::{Family, Mode, Step};

/// The key and value at an iterator's position.
pub type Item<'a> = (&'a [u8], &'a [u8]);

/// A consistent point-in-time view of the database.
pub struct View<'a> {
    maps: Arc<Maps>,
    engine: PhantomData<&'a Engine>,
}

/// A set of changes that are written atomically.
#[derive(Debug, Clone, Default)]
pub struct Batch {
    pub(crate) changes: Vec<Change>,
    bytes: usize,
}

#[derive(Debug, Clone)]
pub(crate) enum Change {
    Put(Family, Bytes, Bytes),
    Delete(Family, Bytes),
    DeleteRange(Family, Bytes, Bytes),
}

impl Batch {
    pub fn with_capacity_bytes(_: usize) -> Self {
        Self::default()
    }

    pub fn is_empty(&self) -> bool {
        self.changes.is_empty()
    }

    pub fn size_in_bytes(&self) -> usize {
        self.bytes
    }
}

pub struct Engine {
    disk: Disk,
    /// A fencing token that stops an engine from before a crash from writing to the disk.
    fencing_token: u64,
    dir: PathBuf,
}

impl Engine {
    /// Opens the simulated disk that is mounted at the parent of `dir`.
    pub fn open(dir: &Path, _: &Options, _: &Alarm, _: Mode) -> Result<Self, OpenError> {
        let disk = dir.parent().and_then(sim::mounted);
        let disk = disk.ok_or_else(|| OpenError::Engine {
            dir: dir.to_path_buf(),
            detail: "no simulated disk is mounted there".into(),
        })?;
        let fencing_token = disk.begin_use();
        let dir = dir.to_path_buf();
        Ok(Self {
            disk,
            fencing_token,
            dir,
        })
    }

    pub fn last_segment_path(&self) -> &Path {
        &self.dir
    }

    pub fn set_identity(&self, _: [u8; 16]) {}

    pub fn finish_recovery(&self) -> Result<(), String> {
        Ok(())
    }

    pub fn run_maintenance(&self) -> Result<(), String> {
        Ok(())
    }

    pub fn disk(&self) -> &Disk {
        &self.disk
    }

    /// Returns the number of mutations ever written. It decreases only if data is lost.
    pub fn sequence(&self) -> u64 {
        self.disk.sequence()
    }

    pub fn get(&self, family: Family, key: &[u8]) -> Result<Option<Vec<u8>>, Error> {
        Ok(self.get_pinned(family, key)?.map(Into::into))
    }

    pub fn get_pinned(&self, family: Family, key: &[u8]) -> Result<Option<Bytes>, Error> {
        Ok(self.disk.visible().get(family, key))
    }

    pub fn may_exist(&self, family: Family, key: &[u8]) -> bool {
        self.disk.visible().get(family, key).is_some()
    }

    /// Returns an iterator over the keys in `lower..upper`.
    pub fn iterate(&self, family: Family, lower: Vec<u8>, upper: Vec<u8>) -> Rows<'_> {
        Rows::new(self.disk.visible(), family, lower, upper)
    }

    pub fn view(&self) -> View<'_> {
        View {
            maps: self.disk.visible(),
            engine: PhantomData,
        }
    }

    /// Reads `key` from the snapshot `view`.
    pub fn get_at(
        &self,
        view: &View<'_>,
        family: Family,
        key: &[u8],
    ) -> Result<Option<Vec<u8>>, Error> {
        Ok(view.maps.get(family, key).map(Into::into))
    }

    /// Like [`iterate`](Self::iterate), but reads from the snapshot `view`.
    pub fn iterate_at<'a>(
        &self,
        view: &'a View<'_>,
        family: Family,
        lower: Vec<u8>,
        upper: Vec<u8>,
    ) -> Rows<'a> {
        Rows::new(view.maps.clone(), family, lower, upper)
    }

    /// Equals [`iterate_at`](Self::iterate_at), because the simulation has no block cache.
    pub fn scan_at<'a>(
        &self,
        view: &'a View<'_>,
        family: Family,
        lower: Vec<u8>,
        upper: Vec<u8>,
    ) -> Rows<'a> {
        self.iterate_at(view, family, lower, upper)
    }

    /// Adds `step` to `batch`. `scratch` is a reusable encoding buffer.
    pub fn add(&self, batch: &mut Batch, step: &Step, scratch: &mut Vec<u8>) {
        batch.bytes += step.bytes();
        batch.changes.push(match step {
            Step::Put { family, key, value } => {
                Change::Put(*family, Bytes::copy_from_slice(key), value.clone().into())
            }
            Step::Entry { key, term, payload } => {
                records::encode_entry(*term, payload, scratch);
                let record = Bytes::copy_from_slice(scratch);
                Change::Put(Family::Log, Bytes::copy_from_slice(key), record)
            }
            Step::Delete { family, key } => Change::Delete(*family, Bytes::copy_from_slice(key)),
            Step::DeleteRange { family, from, to } => {
                Change::DeleteRange(*family, from.clone().into(), to.clone().into())
            }
        });
    }

    /// Marks `batch` as being written, so that it may survive a crash from now on.
    pub fn begin(&self, batch: Batch) {
        self.disk.begin_write(self.fencing_token, batch);
    }

    /// Writes `batch` and makes it visible immediately.
    pub fn log(&self, batch: &mut Batch, sync: bool) -> Result<(), String> {
        self.disk
            .write(self.fencing_token, std::mem::take(batch), sync)
    }

    /// Does nothing, because the batch is already visible.
    #[expect(
        clippy::unnecessary_wraps,
        reason = "the signature matches the real engine, which can fail"
    )]
    pub fn publish(&self, _: Batch) -> Result<(), String> {
        Ok(())
    }

    /// Writes `steps` as one batch and fsyncs it.
    pub fn write_steps(&self, steps: &[Step]) -> Result<(), String> {
        let mut batch = Batch::default();
        let mut scratch = Vec::new();
        for step in steps {
            self.add(&mut batch, step, &mut scratch);
        }
        self.log(&mut batch, true)?;
        self.publish(batch)
    }

    /// Makes all earlier writes durable.
    pub fn sync(&self) -> Result<(), String> {
        let mut nothing = Batch::default();
        self.log(&mut nothing, true)?;
        self.publish(nothing)
    }

    pub fn cache_bytes(&self) -> u64 {
        0
    }

    pub fn memtable_bytes(&self) -> u64 {
        0
    }

    pub fn background_errors(&self) -> u64 {
        0
    }
}

/// A simulated disk keeps no old values, so erasure has nothing to wait for or to remove.
impl Engine {
    pub fn visible_writes(&self) -> u64 {
        self.sequence()
    }

    pub fn has_view_before(&self, _: u64) -> bool {
        false
    }

    pub fn clear_journal(&self) -> Result<(), String> {
        Ok(())
    }

    pub fn file_bytes(&self, _: Family, _: &[u8], _: &[u8]) -> u64 {
        0
    }

    pub fn family_bytes(&self, _: Family) -> u64 {
        0
    }

    pub fn free_bytes(&self) -> Option<u64> {
        None
    }

    pub fn has_log_files(&self, _: &[u8], _: &[u8]) -> bool {
        false
    }

    pub fn drop_log_files(&self, _: &[u8], _: &[u8]) -> Result<(), String> {
        Ok(())
    }

    pub fn compact(&self, _: Family, _: &[u8], _: &[u8]) {}

    pub fn obsolete_files(&self, _: Option<&BTreeSet<String>>) -> BTreeSet<String> {
        BTreeSet::new()
    }

    pub fn delete_obsolete_files(&self) -> Result<(), String> {
        Ok(())
    }

    pub fn stop_background_work(&self) {}
}

/// Returns `None` for a new store. Opening a simulated disk deletes nothing, so the checks can follow it.
pub fn inspect(
    dir: &Path,
    _: &Options,
    _: MarkState,
    _: &Ledger,
) -> Result<Option<Vec<TableFile>>, OpenError> {
    let disk = dir.parent().and_then(sim::mounted);
    Ok(disk.filter(|it| it.sequence() > 0).map(|_| Vec::new()))
}

pub fn classify_open_error(dir: &Path, detail: String) -> OpenError {
    let dir = dir.to_path_buf();
    OpenError::Engine { dir, detail }
}

/// An SST file, of which a simulated disk has none.
pub struct TableFile {
    pub name: String,
    pub number: u64,
    pub family: Family,
    pub size: u64,
}

/// A simulated disk has no files to verify or to salvage. [`Disk::damage`] damages groups instead.
impl Engine {
    pub fn get_unchecked(&self, family: Family, key: &[u8]) -> Result<Option<Vec<u8>>, String> {
        self.get(family, key).map_err(|error| error.to_string())
    }

    pub fn flush(&self, _: bool) -> Result<(), String> {
        Ok(())
    }

    pub fn table_files(&self) -> Vec<TableFile> {
        Vec::new()
    }

    pub fn table_file(&self, _: &str) -> Option<TableFile> {
        None
    }

    pub fn renew_files(&self) -> Result<(), String> {
        Ok(())
    }

    pub fn verify(
        &self,
        _: &TableFile,
        _: &mut dyn FnMut() -> Result<(), Error>,
    ) -> Result<Verdict, Error> {
        Ok(Verdict::Intact)
    }

    pub fn is_near_write_stall(&self) -> bool {
        false
    }

    pub fn evict(&self, _: &TableFile) {}

    pub fn failed_compaction(&self) -> Result<Option<String>, String> {
        Ok(None)
    }

    pub fn has_damaged_filter(&self, _: &[TableFile]) -> bool {
        false
    }

    pub fn unreadable_groups(
        &self,
        _: &TableFile,
        _: &Options,
    ) -> Result<BTreeSet<GroupId>, String> {
        Ok(BTreeSet::new())
    }

    pub fn holes(&self, _: &[TableFile], _: &Options) -> Result<Vec<Hole>, String> {
        Ok(Vec::new())
    }

    pub fn restore_from_mirror(&self) -> Result<(), String> {
        Ok(())
    }

    pub fn salvage_groups(&self, _: &[TableFile]) -> Result<BTreeSet<GroupId>, String> {
        Ok(BTreeSet::new())
    }

    pub fn remove_files(self, _: &[TableFile]) -> Result<(), String> {
        Ok(())
    }

    pub fn delete_kept_files(&self) {}
}

/// An iterator over a key range. Seek before the first read.
pub struct Rows<'a> {
    maps: Arc<Maps>,
    family: Family,
    lower: Vec<u8>,
    upper: Vec<u8>,
    at: Option<Bytes>,
    view: PhantomData<&'a Engine>,
}

impl Rows<'_> {
    fn new(maps: Arc<Maps>, family: Family, lower: Vec<u8>, upper: Vec<u8>) -> Self {
        Rows {
            maps,
            family,
            lower,
            upper,
            at: None,
            view: PhantomData,
        }
    }

    pub fn seek_to_first(&mut self) {
        self.at = self.first(Bound::Included(&self.lower), Bound::Excluded(&self.upper));
    }

    pub fn seek_to_last(&mut self) {
        self.at = self.last(Bound::Included(&self.lower), Bound::Excluded(&self.upper));
    }

    pub fn step(&mut self, forward: bool) {
        let Some(at) = self.at.take() else {
            return;
        };
        self.at = if forward {
            self.first(Bound::Excluded(&at), Bound::Excluded(&self.upper))
        } else {
            self.last(Bound::Included(&self.lower), Bound::Excluded(&at))
        };
    }

    /// Returns the current key and value, or `None` at the end of the range.
    pub fn item(&self) -> Result<Option<Item<'_>>, Error> {
        let item = self
            .at
            .as_ref()
            .and_then(|at| self.maps.family(self.family).get_key_value(at));
        Ok(item.map(|(key, value)| (&key[..], &value[..])))
    }

    fn first(&self, from: Bound<&[u8]>, to: Bound<&[u8]>) -> Option<Bytes> {
        let mut range = self.maps.range(self.family, from, to)?;
        range.next().map(|(key, _)| key.clone())
    }

    fn last(&self, from: Bound<&[u8]>, to: Bound<&[u8]>) -> Option<Bytes> {
        let mut range = self.maps.range(self.family, from, to)?;
        range.next_back().map(|(key, _)| key.clone())
    }
}
