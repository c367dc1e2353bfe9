//! The RocksDB operations that remove old values from the files.

use std::collections::BTreeSet;
use std::fs;

use rocksdb::{BottommostLevelCompaction, CompactOptions, Range};

use super::{Engine, Family, LOG, persisted};

const OLDEST_SNAPSHOT: &str = "rocksdb.oldest-snapshot-sequence";
/// The number of free inodes below which a compaction might fail to create its files.
const FREE_FILES_MIN: u64 = 64;

impl Engine {
    /// Returns a number that identifies the writes that are visible now.
    pub fn visible_writes(&self) -> u64 {
        self.db.latest_sequence_number()
    }

    /// Returns whether any open view lacks some of the [`visible_writes`](Self::visible_writes).
    pub fn has_view_before(&self, writes: u64) -> bool {
        let oldest = self.db.property_int_value(OLDEST_SNAPSHOT);
        // The property is 0 if no snapshot is open.
        oldest.is_ok_and(|oldest| oldest.is_some_and(|oldest| (1..writes).contains(&oldest)))
    }

    /// Flushes the memtables, and deletes every journal segment that exists now.
    pub fn clear_journal(&self) -> Result<(), String> {
        self.journal
            .retire_all()
            .map_err(|it| self.journal.describe(&it))?;
        // This repeats only if the last record was not in a memtable yet.
        loop {
            self.flush(true)?;
            let persisted = persisted(&self.db)?;
            self.journal
                .recycle(persisted)
                .map_err(|it| self.journal.describe(&it))?;
            if !self.journal.has_retired_segments() {
                return Ok(());
            }
        }
    }

    /// Estimates the space that the keys in `from..to` take in SST files, including their old values.
    pub fn file_bytes(&self, family: Family, from: &[u8], to: &[u8]) -> u64 {
        let range = [Range::new(from, to)];
        let sizes = self
            .db
            .get_approximate_sizes_cf(self.family(family), &range);
        sizes.iter().sum()
    }

    /// Returns the size of a column family's SST files.
    pub fn family_bytes(&self, family: Family) -> u64 {
        self.int_property(family, rocksdb::properties::LIVE_SST_FILES_SIZE)
    }

    /// Measures the disk space that new files can take. Returns `None` if that is unknown.
    pub fn free_bytes(&self) -> Option<u64> {
        let disk = rustix::fs::statvfs(self.db.path()).ok()?;
        // A file system that allocates inodes dynamically reports none.
        Some(match disk.f_files > 0 && disk.f_favail < FREE_FILES_MIN {
            true => 0,
            false => disk.f_bavail.saturating_mul(disk.f_frsize),
        })
    }

    /// Returns whether [`drop_log_files`](Self::drop_log_files) would find a file.
    pub fn has_log_files(&self, first: &[u8], last: &[u8]) -> bool {
        let is_within = |key: Option<&[u8]>| key.is_some_and(|key| first <= key && key <= last);
        let files = self.db.live_files().unwrap_or_default();
        files.iter().any(|file| {
            file.column_family_name == LOG
                && file.level > 0
                && is_within(file.start_key.as_deref())
                && is_within(file.end_key.as_deref())
        })
    }

    /// Deletes the log's SST files that have only keys in `first..=last`, except in level 0. It ignores open
    /// views, and the files may hold tombstones for keys in other files.
    pub fn drop_log_files(&self, first: &[u8], last: &[u8]) -> Result<(), String> {
        self.db
            .delete_file_in_range_cf(self.family(Family::Log), first, last)
            .map_err(rocksdb::Error::into_string)
    }

    /// Compacts the keys in `from..=to` into the last level.
    pub fn compact(&self, family: Family, from: &[u8], to: &[u8]) {
        let mut options = CompactOptions::default();
        // A file in the last level can hold old values too, if a snapshot was open when it was written.
        options.set_bottommost_level_compaction(BottommostLevelCompaction::ForceOptimized);
        self.db
            .compact_range_cf_opt(self.family(family), Some(from), Some(to), &options);
    }

    /// Returns the names of the SST files that exist but are not part of the database, optionally only
    /// `among` an earlier result. They are about to be deleted, or are still being written.
    pub fn obsolete_files(&self, among: Option<&BTreeSet<String>>) -> BTreeSet<String> {
        let files = fs::read_dir(self.db.path()).into_iter().flatten().flatten();
        let mut names: BTreeSet<String> = files
            .filter_map(|file| file.file_name().into_string().ok())
            .filter(|name| name.ends_with(".sst") && among.is_none_or(|it| it.contains(name)))
            .collect();
        for live in self.db.live_files().unwrap_or_default() {
            names.remove(live.name.trim_start_matches('/'));
        }
        names
    }

    /// Deletes the obsolete files that nothing reads. If a point read was their last user, RocksDB would keep
    /// them until its next flush or compaction.
    pub fn delete_obsolete_files(&self) -> Result<(), String> {
        // Enabling deletions also searches for obsolete files.
        self.db
            .disable_file_deletions()
            .and_then(|()| self.db.enable_file_deletions())
            .map_err(rocksdb::Error::into_string)
    }

    /// Interrupts all flushes and compactions for good, without waiting for them.
    pub fn stop_background_work(&self) {
        self.db.cancel_all_background_work(false);
    }
}
