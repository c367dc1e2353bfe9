//! The RocksDB wrapper: three column families, write batches and reads, with the journal as write-ahead log.
//!
//! No other code calls RocksDB, except for the compaction filter in [`compaction`](crate::compaction). RocksDB's
//! own write-ahead log is disabled. RocksDB flushes all column families atomically, and the row
//! [`keys::JOURNAL`] holds the sequence number of the last journal record that the SST files include. Opening
//! the database replays later records from the [`journal`](crate::journal). Every block read verifies its
//! checksum.

mod block;
mod erase;
mod inspect;
mod manifest;
mod mirror;
mod salvage;
mod table;
mod verify;

use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};

use rocksdb::{
    BlockBasedIndexType, BlockBasedOptions, Cache, ColumnFamily, ColumnFamilyDescriptor, DB,
    DBCompressionType, DBPinnableSlice, DBRawIterator, ErrorKind, FlushOptions, LogLevel,
    ReadOptions, ReadTier, SliceTransform, WriteOptions,
};

use crate::alarm::Alarm;
use crate::compaction::CompactionThrottle;
use crate::error::{Error, OpenError};
use crate::journal::{Journal, RecoveredJournal};
use crate::keys;
use crate::options::Options;
use crate::records;
use crate::store::JOURNAL;
use crate::types::GroupId;

pub use crate::step::{Family, Mode, Step};
#[cfg(any(test, feature = "fuzzing"))]
pub use block::decode_block;
pub use inspect::inspect;
pub use verify::TableFile;

/// The maximum number of files that RocksDB keeps open. They share the file descriptor limit with sockets.
const OPEN_FILES_MAX: i32 = 512;
/// Limits on RocksDB's info log, large enough to diagnose the last few starts.
const INFO_LOG_BYTES_MAX: usize = 4 << 20;
const INFO_LOG_FILES_MAX: usize = 4;
/// The block cache of a read-only instance.
const READ_ONLY_CACHE_BYTES: usize = 4 << 20;
const LOG_MEMTABLE_BYTES: usize = 32 << 20;
/// Staggers the log memtable size by node id, across this many distinct sizes. Replicas write the same data,
/// so with equal sizes they would all compact at the same time and no majority would be fast.
const LOG_MEMTABLE_STEPS: u64 = 5;
const LOG_MEMTABLE_STEP_BYTES: usize = 3 << 20;
const ROWS_MEMTABLE_BYTES: usize = 16 << 20;
/// The memtable size of the default column family. Every batch writes a row to it, and one full memtable
/// flushes all column families, so it must not be the first to fill up.
const FACTS_MEMTABLE_BYTES: usize = 8 << 20;
const MEMTABLES_PER_FAMILY_MAX: i32 = 3;
const BACKGROUND_JOBS_MAX: i32 = 2;
/// The interval, in bytes, at which RocksDB starts writeback of an SST file that it is writing. A journal
/// fsync waits for writeback in progress, so small increments are better than one burst at the end.
const BYTES_PER_SYNC: u64 = 128 << 10;
/// The rate limit for writing SST files, shared by flushes and compactions. Flushes have priority. An
/// unthrottled flush saturates the CPU and the disk, and delays a concurrent fsync by about 100 ms. The limit
/// is several times the write rate of a busy node.
const SST_BYTES_PER_SECOND: i64 = 128 << 20;
/// The refill period of the rate limiter.
const RATE_LIMIT_REFILL_MICROS: i64 = 2_000;
/// The rate limiter serves compactions before flushes in one of this many refills.
const RATE_LIMIT_FAIRNESS: i32 = 10;
/// The number of level-0 files in a column family at which RocksDB slows writes down. It is low enough that
/// the count never reaches the limit at which writes stop.
const LEVEL0_SLOWDOWN_FILES: i32 = 48;
const LEVEL0_STOP_FILES: i32 = 256;
/// The target size of the base level. Level-0 files span the keys of all busy groups, so every level-0
/// compaction rewrites the whole base level. Deeper compactions rewrite only overlapping files, and the files
/// of a single busy group never overlap. With RocksDB's default of 256 MB, the whole history of one busy
/// channel was rewritten every six seconds once other channels were active too.
const BASE_LEVEL_BYTES: u64 = 32 << 20;
/// The target size of an SST file in the base level. It grows by the factor below with each deeper level, but
/// trivially moved files keep their size. A level needs several files, or each file would again span all busy
/// groups.
const FILE_BYTES: u64 = 8 << 20;
const FILE_BYTES_FACTOR: i32 = 2;
const BLOCK_BYTES: usize = 16 << 10;
/// The partition size of index and filter blocks. Only the top-level index is pinned in the block cache.
/// Unpartitioned, the index and filter of a large file fill most of a cache shard and evict each other: with
/// 100,000 groups, rereading and checksumming them took two thirds of all CPU time.
const METADATA_BLOCK_BYTES: usize = 4 << 10;
/// The number of prefix-compressed keys between restart points in an index block. The keys of a group differ
/// only in their last bytes. The index of every new SST file enters the block cache, where the uncompressed
/// keys of one busy channel would add up within minutes.
const INDEX_RESTART_INTERVAL: i32 = 16;
/// RocksDB's `uncache_aggressiveness`, from 0 to 10,000. With this value, RocksDB evicts a deleted SST file's
/// blocks from the block cache for as long as one lookup in ten finds a block.
const UNCACHE_AGGRESSIVENESS: u32 = 230;
/// The Bloom filter size, which gives a false positive rate of about 1%.
const FILTER_BITS_PER_KEY: f64 = 10.0;

/// The fraction of a memtable used for its Bloom filter: ten bits for each of 150,000 rows. A group that
/// wakes from hibernation has no rows in the memtable, and without the filter each of its reads would search
/// the memtable.
const MEMTABLE_FILTER_RATIO: f64 = 0.012;

/// The number of range deletions in a memtable that triggers a flush. After each one, the next read sorts
/// them all again.
const RANGE_DELETIONS_MAX: u32 = 4_096;

const FAMILIES: [Family; 3] = [Family::Facts, Family::Log, Family::Rows];
const LOG: &str = "log";
const ROWS: &str = "rows";

/// A RocksDB snapshot: a consistent point-in-time view of the database.
pub type View<'a> = rocksdb::SnapshotWithThreadMode<'a, DB>;

/// A set of changes that are written atomically.
pub type Batch = rocksdb::WriteBatch;

/// The key and value at an iterator's position.
pub type Item<'a> = (&'a [u8], &'a [u8]);

pub struct Engine {
    db: DB,
    journal: Journal,
    journal_bytes_max: u64,
    compaction: CompactionThrottle,
    /// The journal sequence number that the most recently requested flush will cover.
    flushing_to: AtomicU64,
    /// The journal file that held the last record at startup, or the journal's directory if there was none.
    last_segment_path: PathBuf,
    /// Whether any journal records were replayed at startup.
    has_replayed: bool,
    alarm: Alarm,
}

impl Engine {
    /// Opens the database in `dir`, creating it if necessary, and replays the journal. Call [`inspect()`] first.
    ///
    /// # Errors
    /// Returns [`OpenError::Damaged`] if the database or the journal is corrupt.
    pub fn open(
        dir: &Path,
        options: &Options,
        alarm: &Alarm,
        mode: Mode,
    ) -> Result<Self, OpenError> {
        let compaction = CompactionThrottle::default();
        let families = column_families(options.node, options.block_cache_bytes, &compaction, mode);
        let db = DB::open_cf_descriptors(&database_options(options), dir, families)
            .map_err(|error| classify_open_error(dir, error.into_string()))?;
        let failed = |detail: String| classify_open_error(dir, detail);
        let persisted = persisted(&db).map_err(failed)?;
        let logs = dir.with_file_name(JOURNAL);
        let io = |source| OpenError::Io {
            path: logs.clone(),
            source,
        };
        let found = RecoveredJournal::scan(&logs, persisted, None)?;
        let write = |payload: &[u8]| write_to_memtables(&db, Batch::from_data(payload));
        let has_replayed = found.replay(persisted, write).map_err(failed)?;
        let journal = Journal::begin(&logs, &found, options.wal_bytes_max).map_err(io)?;
        Ok(Self {
            db,
            journal,
            journal_bytes_max: options.wal_bytes_max,
            compaction,
            flushing_to: AtomicU64::new(0),
            has_replayed,
            last_segment_path: found.end(),
            alarm: alarm.clone(),
        })
    }

    /// Returns the journal file that held the last record at startup, for error messages.
    pub fn last_segment_path(&self) -> &Path {
        &self.last_segment_path
    }

    /// Sets the identity with which the journal names its store. Call this before the first write.
    pub fn set_identity(&self, identity: [u8; 16]) {
        self.journal.set_identity(identity);
    }

    /// Updates the mirror, flushes the replayed records so that the next start need not replay them, and enables
    /// write slowdowns. Call this only after verifying that no acknowledged write is missing.
    pub fn finish_recovery(&self) -> Result<(), String> {
        let is_mirror_outdated = !self.is_mirror_current();
        if is_mirror_outdated {
            self.rebuild_mirror()?;
        }
        if self.has_replayed || is_mirror_outdated {
            self.flush(true)?;
        }
        // Lower the slowdown trigger only now. Otherwise the flush above could wait for compactions.
        let slow = LEVEL0_SLOWDOWN_FILES.to_string();
        for family in FAMILIES {
            let slowed = [("level0_slowdown_writes_trigger", slow.as_str())];
            let set = self.db.set_options_cf(self.family(family), &slowed);
            set.map_err(rocksdb::Error::into_string)?;
        }
        self.run_maintenance()
    }

    /// Runs periodic maintenance: reports the compaction backlog, writes out buffered journal records,
    /// recycles obsolete journal segments, and starts a flush if the journal is too large.
    pub fn run_maintenance(&self) -> Result<(), String> {
        self.compaction.set_level0_files(self.level0_files());
        self.journal
            .write_idle_buffer()
            .map_err(|it| self.journal.describe(&it))?;
        if !self.journal.has_sealed_segments() {
            return Ok(());
        }
        let persisted = persisted(&self.db)?;
        self.journal
            .recycle(persisted)
            .map_err(|it| self.journal.describe(&it))?;
        let is_flushing = persisted < self.flushing_to.load(Ordering::Relaxed);
        if self.journal.sealed_bytes() > self.journal_bytes_max && !is_flushing {
            self.flush(false)?;
        }
        Ok(())
    }

    /// Flushes all memtables to SST files. Blocks until the flush completes if `wait` is set.
    pub fn flush(&self, wait: bool) -> Result<(), String> {
        // The last batch may be in the journal but not yet in a memtable.
        let flushed_to = self.sequence().saturating_sub(1);
        self.flushing_to.store(flushed_to, Ordering::Relaxed);
        let mut options = FlushOptions::default();
        options.set_wait(wait);
        let families = FAMILIES.map(|family| self.family(family));
        match self.db.flush_cfs_opt(&families, &options) {
            // Writes are stalled on flushes in progress. The next call retries.
            Err(error) if !wait && error.kind() == ErrorKind::TryAgain => {
                self.flushing_to.store(0, Ordering::Relaxed);
                Ok(())
            }
            flushed => flushed.map_err(rocksdb::Error::into_string),
        }
    }

    /// Replaces the journal, the MANIFEST and `CURRENT` with new files, without reading the old ones.
    pub fn renew_files(&self) -> Result<(), String> {
        // Only a flush that has something to write changes the MANIFEST.
        let mut batch = Batch::default();
        batch.delete(keys::UNUSED);
        write_to_memtables(&self.db, batch)?;
        self.clear_journal()
    }

    /// Returns the sequence number of the last batch written to the journal. It decreases only if data is
    /// lost.
    pub fn sequence(&self) -> u64 {
        self.journal.last()
    }

    pub fn get(&self, family: Family, key: &[u8]) -> Result<Option<Vec<u8>>, Error> {
        let found = self.db.get_cf(self.family(family), key);
        found.map_err(|error| self.alarm.read_error(owner(family, key), error))
    }

    /// Like [`get`](Self::get), but does not treat an error as newly found damage.
    pub fn get_unchecked(&self, family: Family, key: &[u8]) -> Result<Option<Vec<u8>>, String> {
        let found = self.db.get_cf(self.family(family), key);
        found.map_err(rocksdb::Error::into_string)
    }

    pub fn get_pinned(
        &self,
        family: Family,
        key: &[u8],
    ) -> Result<Option<DBPinnableSlice<'_>>, Error> {
        let found = self.db.get_pinned_cf(self.family(family), key);
        found.map_err(|error| self.alarm.read_error(owner(family, key), error))
    }

    /// Returns false only if `key` is definitely absent. Does no disk I/O, so false positives are possible.
    pub fn may_exist(&self, family: Family, key: &[u8]) -> bool {
        self.db.key_may_exist_cf(self.family(family), key)
    }

    /// Returns an iterator over the keys in `lower..upper`. Both bounds must have the same group prefix. The
    /// iterator sees all writes completed before this call.
    pub fn iterate(&self, family: Family, lower: Vec<u8>, upper: Vec<u8>) -> Rows<'_> {
        let mut options = ReadOptions::default();
        let (is_empty, owner) = (lower >= upper, owner(family, &lower));
        options.set_iterate_range(lower..upper);
        Rows {
            inner: self.db.raw_iterator_cf_opt(self.family(family), options),
            is_empty,
            owner,
            alarm: self.alarm.clone(),
        }
    }

    pub fn view(&self) -> View<'_> {
        self.db.snapshot()
    }

    /// Reads `key` from the snapshot `view`.
    pub fn get_at(
        &self,
        view: &View<'_>,
        family: Family,
        key: &[u8],
    ) -> Result<Option<Vec<u8>>, Error> {
        let found = view.get_cf(self.family(family), key);
        found.map_err(|error| self.alarm.read_error(owner(family, key), error))
    }

    /// Like [`iterate`](Self::iterate), but reads from the snapshot `view` and does not fill the block cache,
    /// so that a long scan does not evict hot blocks.
    pub fn iterate_at<'a>(
        &self,
        view: &'a View<'_>,
        family: Family,
        lower: Vec<u8>,
        upper: Vec<u8>,
    ) -> Rows<'a> {
        let mut options = ReadOptions::default();
        options.fill_cache(false);
        self.iterate_with(view, family, lower, upper, options)
    }

    /// Like [`iterate_at`](Self::iterate_at), for a short read whose blocks are worth caching.
    pub fn scan_at<'a>(
        &self,
        view: &'a View<'_>,
        family: Family,
        lower: Vec<u8>,
        upper: Vec<u8>,
    ) -> Rows<'a> {
        self.iterate_with(view, family, lower, upper, ReadOptions::default())
    }

    fn iterate_with<'a>(
        &self,
        view: &'a View<'_>,
        family: Family,
        lower: Vec<u8>,
        upper: Vec<u8>,
        mut options: ReadOptions,
    ) -> Rows<'a> {
        let (is_empty, owner) = (lower >= upper, owner(family, &lower));
        options.set_iterate_range(lower..upper);
        Rows {
            inner: view.raw_iterator_cf_opt(self.family(family), options),
            is_empty,
            owner,
            alarm: self.alarm.clone(),
        }
    }

    /// Adds `step` to `batch`. `scratch` is a reusable encoding buffer.
    pub fn add(&self, batch: &mut Batch, step: &Step, scratch: &mut Vec<u8>) {
        self.add_mirrored(batch, step);
        match step {
            Step::Put { family, key, value } => batch.put_cf(self.family(*family), key, value),
            Step::Entry { key, term, payload } => {
                records::encode_entry(*term, payload, scratch);
                #[cfg(feature = "planted-bugs")]
                if crate::planted::applied_before_log() {
                    return self.write_without_log(key, scratch);
                }
                batch.put_cf(self.family(Family::Log), key, scratch);
            }
            Step::Delete { family, key } => batch.delete_cf(self.family(*family), key),
            Step::DeleteRange { family, from, to } if from < to => {
                batch.delete_range_cf(self.family(*family), from, to);
            }
            Step::DeleteRange { .. } => {}
        }
    }

    #[cfg(feature = "planted-bugs")]
    fn write_without_log(&self, key: &[u8], record: &[u8]) {
        let mut options = WriteOptions::default();
        options.disable_wal(true);
        self.db
            .put_cf_opt(self.family(Family::Log), key, record, &options)
            .expect("a memtable write cannot fail");
    }

    /// Appends `batch` to the journal. If `sync` is set, this batch and all earlier ones are durable on
    /// return. Only one thread may call this at a time, and it must [`publish`](Self::publish) the batch
    /// next.
    pub fn log(&self, batch: &mut Batch, sync: bool) -> Result<(), String> {
        if !batch.is_empty() {
            let number = (self.journal.last() + 1).to_be_bytes();
            batch.put_cf(self.family(Family::Facts), keys::JOURNAL, number);
            batch.put_cf(self.family(Family::Rows), keys::MIRROR_JOURNAL, number);
            self.journal
                .append(batch.data())
                .map_err(|it| self.journal.describe(&it))?;
        }
        if sync {
            self.journal
                .sync()
                .map_err(|it| self.journal.describe(&it))?;
        }
        Ok(())
    }

    /// Inserts a journaled batch into the memtables, which makes it visible to reads. Blocks during a write
    /// stall.
    ///
    /// A batch may be flushed to SST files before its journal record is fsynced. Such a flush includes all
    /// earlier batches, so a crash always leaves a prefix of the writes.
    pub fn publish(&self, batch: Batch) -> Result<(), String> {
        match batch.is_empty() {
            true => Ok(()),
            false => write_to_memtables(&self.db, batch),
        }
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

    /// Fsyncs the journal.
    pub fn sync(&self) -> Result<(), String> {
        self.log(&mut Batch::default(), true)
    }

    /// Returns the number of failed flushes and compactions since the database was opened.
    pub fn background_errors(&self) -> u64 {
        self.int_property(Family::Facts, rocksdb::properties::BACKGROUND_ERRORS)
    }

    /// Returns the highest number of level-0 files in any column family.
    fn level0_files(&self) -> u64 {
        let name = rocksdb::properties::num_files_at_level(0);
        let of = |family| self.int_property(family, &name);
        FAMILIES.into_iter().map(of).max().unwrap_or_default()
    }

    /// Returns the memory usage of the block cache, which all column families share.
    pub fn cache_bytes(&self) -> u64 {
        self.int_property(Family::Facts, rocksdb::properties::BLOCK_CACHE_USAGE)
    }

    /// Returns the memory usage of all memtables, including flushed ones that readers still pin.
    pub fn memtable_bytes(&self) -> u64 {
        let of = |family| self.int_property(family, rocksdb::properties::SIZE_ALL_MEM_TABLES);
        FAMILIES.into_iter().map(of).sum()
    }

    /// Returns an integer property of RocksDB, or 0 if it is unavailable.
    fn int_property(&self, family: Family, name: &rocksdb::properties::PropName) -> u64 {
        let int_property = self.db.property_int_value_cf(self.family(family), name);
        int_property.ok().flatten().unwrap_or(0)
    }

    fn family(&self, family: Family) -> &ColumnFamily {
        family_handle(&self.db, family)
    }
}

/// Opens the database without writing to any file. It lacks the writes that are only in the journal.
fn open_read_only(dir: &Path, options: &Options, mode: Mode) -> Result<DB, String> {
    let compaction = CompactionThrottle::default();
    let families = column_families(options.node, READ_ONLY_CACHE_BYTES, &compaction, mode);
    DB::open_cf_descriptors_read_only(&database_options(options), dir, families, false)
        .map_err(rocksdb::Error::into_string)
}

fn family_handle(db: &DB, family: Family) -> &ColumnFamily {
    let name = match family {
        Family::Facts => rocksdb::DEFAULT_COLUMN_FAMILY_NAME,
        Family::Log => LOG,
        Family::Rows => ROWS,
    };
    db.cf_handle(name)
        .expect("all families are opened with the database")
}

/// Returns the group to which a key belongs, or `None` for the node's metadata.
fn owner(family: Family, key: &[u8]) -> Option<GroupId> {
    (family != Family::Facts).then(|| keys::group_of(key))
}

/// Returns the sequence number of the last journal record that was flushed to SST files.
fn persisted(db: &DB) -> Result<u64, String> {
    let mut options = ReadOptions::default();
    options.set_read_tier(ReadTier::Persisted);
    let mirrored = || {
        db.get_cf_opt(
            family_handle(db, Family::Rows),
            keys::MIRROR_JOURNAL,
            &options,
        )
    };
    let found = match db.get_opt(keys::JOURNAL, &options) {
        Ok(Some(number)) => Ok(Some(number)),
        // The store is new, or its metadata is damaged or partly restored. An outdated mirror only causes a longer
        // replay, or is detected as a gap.
        failed => mirrored().ok().flatten().map_or(failed, |it| Ok(Some(it))),
    };
    match found.map_err(rocksdb::Error::into_string)? {
        None => Ok(0),
        Some(number) => <[u8; 8]>::try_from(number)
            .map(u64::from_be_bytes)
            .map_err(|_| "Corruption: invalid journal sequence number".into()),
    }
}

fn write_to_memtables(db: &DB, batch: Batch) -> Result<(), String> {
    let mut options = WriteOptions::default();
    options.disable_wal(true);
    db.write_opt(batch, &options)
        .map_err(rocksdb::Error::into_string)
}

/// An iterator over a key range. Seek before the first read.
pub struct Rows<'a> {
    inner: DBRawIterator<'a>,
    is_empty: bool,
    owner: Option<GroupId>,
    alarm: Alarm,
}

impl Rows<'_> {
    pub fn seek_to_first(&mut self) {
        self.inner.seek_to_first();
    }

    pub fn seek_to_last(&mut self) {
        self.inner.seek_to_last();
    }

    pub fn step(&mut self, forward: bool) {
        if forward {
            self.inner.next();
        } else {
            self.inner.prev();
        }
    }

    /// Like [`item`](Self::item), while the store opens.
    fn item_unchecked(&self) -> Result<Option<Item<'_>>, String> {
        self.item().map_err(|error| format!("Corruption: {error}"))
    }

    /// Returns the current key and value, or `None` at the end of the range.
    pub fn item(&self) -> Result<Option<Item<'_>>, Error> {
        if self.is_empty {
            return Ok(None);
        }
        match self.inner.item() {
            Some(item) => Ok(Some(item)),
            None => match self.inner.status() {
                Ok(()) => Ok(None),
                Err(error) => Err(self.alarm.read_error(self.owner, error)),
            },
        }
    }
}

fn database_options(options: &Options) -> rocksdb::Options {
    // The journal covers the memtables, so shutdown need not wait for a flush. The Rust binding has no
    // setters for these options.
    let mut database = rocksdb::Options::default()
        .get_options_from_string("avoid_flush_during_shutdown=true;max_manifest_space_amp_pct=0")
        .expect("RocksDB 11 supports these options");
    // With no space amplification either, every flush and compaction writes a new MANIFEST and `CURRENT` from memory.
    // The binding has no other way to replace a damaged one while the database is open.
    database.set_max_manifest_file_size(1);
    database.create_if_missing(true);
    database.create_missing_column_families(true);
    // Without atomic flushes, the SST files of one column family could be ahead of another's.
    database.set_atomic_flush(true);
    // Otherwise one damaged file would keep the database from opening, or make it read-only after a compaction. Reads
    // still verify their checksums, and the store itself checks the files' sizes and the background errors.
    database.set_paranoid_checks(false);
    database.set_db_write_buffer_size(options.write_buffers_bytes);
    database.set_max_open_files(OPEN_FILES_MAX);
    database.set_max_background_jobs(BACKGROUND_JOBS_MAX);
    database.set_bytes_per_sync(BYTES_PER_SYNC);
    database.set_writable_file_max_buffer_size(BYTES_PER_SYNC);
    database.set_ratelimiter(
        SST_BYTES_PER_SECOND,
        RATE_LIMIT_REFILL_MICROS,
        RATE_LIMIT_FAIRNESS,
    );
    database.set_avoid_unnecessary_blocking_io(true);
    database.set_log_level(LogLevel::Info);
    database.set_max_log_file_size(INFO_LOG_BYTES_MAX);
    database.set_keep_log_file_num(INFO_LOG_FILES_MAX);
    database.set_stats_dump_period_sec(0);
    // There is only one writer thread, so this costs nothing. It lets every write use the insert hints that
    // `options_by_group` enables.
    database.set_allow_concurrent_memtable_write(false);
    database
}

fn column_families(
    node: u64,
    cache_bytes: usize,
    compaction: &CompactionThrottle,
    mode: Mode,
) -> [ColumnFamilyDescriptor; 3] {
    let cache = Cache::new_lru_cache(cache_bytes);
    let family = |name, buffer_bytes, by_group| {
        let options = family_options(&cache, compaction, buffer_bytes, by_group, mode);
        ColumnFamilyDescriptor::new(name, options)
    };
    [
        family(
            rocksdb::DEFAULT_COLUMN_FAMILY_NAME,
            FACTS_MEMTABLE_BYTES,
            false,
        ),
        family(LOG, log_memtable_bytes(node), true),
        family(ROWS, ROWS_MEMTABLE_BYTES, true),
    ]
}

fn log_memtable_bytes(node: u64) -> usize {
    let step = usize::try_from(node % LOG_MEMTABLE_STEPS).expect("the remainder fits in a usize");
    LOG_MEMTABLE_BYTES - step * LOG_MEMTABLE_STEP_BYTES
}

fn family_options(
    cache: &Cache,
    compaction: &CompactionThrottle,
    buffer_bytes: usize,
    by_group: bool,
    mode: Mode,
) -> rocksdb::Options {
    let mut table = BlockBasedOptions::default();
    table.set_block_cache(cache);
    table.set_block_size(BLOCK_BYTES);
    table.set_cache_index_and_filter_blocks(true);
    table.set_cache_index_and_filter_blocks_with_high_priority(true);
    table.set_pin_l0_filter_and_index_blocks_in_cache(true);
    if mode
        != (Mode::Salvage {
            uses_filters: false,
        })
    {
        table.set_bloom_filter(FILTER_BITS_PER_KEY, false);
    }
    table.set_index_type(BlockBasedIndexType::TwoLevelIndexSearch);
    table.set_partition_filters(true);
    table.set_metadata_block_size(METADATA_BLOCK_BYTES);
    table.set_index_block_restart_interval(INDEX_RESTART_INTERVAL);
    table.set_pin_top_level_index_and_filter(true);
    let mut options = match by_group {
        true => options_by_group(),
        false => options_from(""),
    };
    options.set_block_based_table_factory(&table);
    options.set_write_buffer_size(buffer_bytes);
    options.set_max_write_buffer_number(MEMTABLES_PER_FAMILY_MAX);
    // Compress level 0 too. This reduces disk writes, and the files of a single busy channel do not overlap,
    // so compaction can move them down without rewriting them.
    options.set_compression_type(DBCompressionType::Lz4);
    options.set_max_bytes_for_level_base(BASE_LEVEL_BYTES);
    options.set_target_file_size_base(FILE_BYTES);
    options.set_target_file_size_multiplier(FILE_BYTES_FACTOR);
    compaction.install(&mut options);
    options.set_disable_auto_compactions(mode != Mode::Serve);
    // `Engine::finish_recovery` lowers this trigger after recovery.
    options.set_level_zero_slowdown_writes_trigger(LEVEL0_STOP_FILES);
    options.set_level_zero_stop_writes_trigger(LEVEL0_STOP_FILES);
    options
}

/// Returns the options for a column family whose keys start with a group id.
///
/// Insert hints start each memtable search at the group's previous insert position, which is nearby. Without
/// hints, that search is 15% of the cost of many busy groups. A hint takes about 250 bytes per group and
/// memtable.
fn options_by_group() -> rocksdb::Options {
    let mut options = options_from(&format!(
        "memtable_insert_with_hint_prefix_extractor=fixed:{};\
         memtable_max_range_deletions={RANGE_DELETIONS_MAX}",
        keys::GROUP_BYTES
    ));
    // Prefix Bloom filters let a seek skip the SST files and memtables that do not contain the group.
    options.set_prefix_extractor(SliceTransform::create_fixed_prefix(keys::GROUP_BYTES));
    options.set_memtable_prefix_bloom_ratio(MEMTABLE_FILTER_RATIO);
    options.set_memtable_whole_key_filtering(true);
    options
}

/// Returns the base options for a column family, plus the option string `more`. The Rust binding has no
/// setters for these options.
fn options_from(more: &str) -> rocksdb::Options {
    rocksdb::Options::default()
        .get_options_from_string(format!(
            "uncache_aggressiveness={UNCACHE_AGGRESSIVENESS};{more}"
        ))
        .expect("RocksDB 11 supports these options")
}

impl Alarm {
    /// Converts and reports a RocksDB read error. A read fails only on an I/O error or a checksum mismatch.
    fn read_error(&self, owner: Option<GroupId>, error: rocksdb::Error) -> Error {
        let file = named_file(error.as_ref());
        let error = Error::Read(error.into_string());
        self.unreadable(owner, file.as_deref(), &error);
        error
    }
}

/// Classifies an error from opening RocksDB. For corruption, identifies the damaged file.
pub fn classify_open_error(dir: &Path, detail: String) -> OpenError {
    let is_damage = detail.starts_with("Corruption")
        || detail.contains("No such file")
        || detail.contains("does not exist");
    if !is_damage {
        return OpenError::Engine {
            dir: dir.to_path_buf(),
            detail,
        };
    }
    OpenError::Damaged {
        file: named_file(&detail).map_or_else(|| dir.to_path_buf(), |name| dir.join(name)),
        detail,
    }
}

/// Returns the last RocksDB file name in `text`, without its directory.
fn named_file(text: &str) -> Option<String> {
    if let Some(number) = foreign_file(text) {
        return Some(format!("{number:06}.sst"));
    }
    text.split(|c: char| c.is_whitespace() || "'\"(),:;".contains(c))
        .filter_map(|word| word.rsplit('/').next())
        .map(|name| name.trim_end_matches('.'))
        .rfind(|name| {
            let numbered = name.split('.').next().unwrap_or_default();
            (name.ends_with(".sst")
                && numbered.bytes().all(|b| b.is_ascii_digit())
                && !numbered.is_empty())
                || name.starts_with("MANIFEST-")
                || *name == "CURRENT"
        })
        .map(str::to_owned)
}

/// Returns the number of the SST file that an error reports as another one than the MANIFEST lists.
fn foreign_file(text: &str) -> Option<u64> {
    let (_, rest) = text.split_once("Mismatch in unique ID on table file ")?;
    rest.split('.').next()?.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_damaged_file_is_found_in_a_message() {
        let found = |text| named_file(text);
        assert_eq!(
            found("Corruption: block checksum mismatch in /data/db/000012.sst offset 0"),
            Some("000012.sst".into())
        );
        assert_eq!(
            found("Corruption: /data/db/MANIFEST-000004 may be corrupted."),
            Some("MANIFEST-000004".into())
        );
        assert_eq!(
            found("Corruption: Mismatch in unique ID on table file 12. Expected: {1,2}"),
            Some("000012.sst".into())
        );
        assert_eq!(found("Corruption: checksum mismatch"), None);
        assert_eq!(found("see ./what.sst and .sst"), None);
    }
}
