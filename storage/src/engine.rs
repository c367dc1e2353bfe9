//! RocksDB as this store uses it: three column families, batches, reads, and a write-ahead log of our own
//! before it.
//!
//! Nothing else in the repository calls RocksDB, and it calls nothing but [`sorting`](crate::sorting). It
//! writes its tables by itself, those of all families at the same moment of the log: the row
//! [`keys::JOURNAL`] in them says of which. What came after that is read from the
//! [`journal`](crate::journal) when the database is opened. Every block that is read is checked.

use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};

use rocksdb::{
    BlockBasedIndexType, BlockBasedOptions, Cache, ColumnFamily, ColumnFamilyDescriptor, DB,
    DBCompressionType, DBPinnableSlice, DBRawIterator, ErrorKind, FlushOptions, LogLevel,
    ReadOptions, ReadTier, SliceTransform, WriteOptions,
};

use crate::alarm::Alarm;
use crate::error::{Error, OpenError};
use crate::journal::{Found, Journal};
use crate::keys;
use crate::options::Options;
use crate::records;
use crate::sorting::Sorting;
use crate::store::JOURNAL;

pub use crate::step::{Family, Step};

/// Files kept open; each costs a descriptor that sockets need too.
const OPEN_FILES_MAX: i32 = 512;
/// RocksDB's info log: enough to explain the last starts.
const INFO_LOG_BYTES_MAX: usize = 4 << 20;
const INFO_LOG_FILES_MAX: usize = 4;
const LOG_BUFFER_BYTES: usize = 32 << 20;
/// Replicas write the same, and would all sort their tables at the same moments: then no majority is quick.
/// So the buffers of up to so many nodes differ, by steps of their ids.
const LOG_BUFFER_STEPS: u64 = 5;
const LOG_BUFFER_STEP_BYTES: usize = 3 << 20;
const ROWS_BUFFER_BYTES: usize = 16 << 20;
/// Each batch leaves a row here, and when one buffer is full all of them are flushed: it must not be this.
const FACTS_BUFFER_BYTES: usize = 8 << 20;
const BUFFERS_PER_FAMILY_MAX: i32 = 3;
const BACKGROUND_JOBS_MAX: i32 = 2;
/// Written-out files reach the disk in steps of this, not in one burst at the end. An fsync waits for what
/// is on its way, so the steps are small.
const BYTES_PER_SYNC: u64 = 128 << 10;
/// Tables are written at this pace, those of flushes first. A full buffer would else be written as fast as processor
/// and disk can, and a writer that waits for an fsync meanwhile waits for a tenth of a second. The pace is several
/// times what a busy node has to write; sorting counts too.
const TABLE_BYTES_PER_SECOND: i64 = 128 << 20;
/// In steps of so many microseconds.
const PACE_MICROS: i64 = 2_000;
/// One in so many steps may prefer a compaction to a flush.
const PACE_FAIRNESS: i32 = 10;
/// So many tables of a family may wait to be sorted before writes are slowed down, which is soon enough for
/// them never to reach the number at which writes stop.
const UNSORTED_TABLES_SLOW: i32 = 48;
const UNSORTED_TABLES_MAX: i32 = 256;
/// New tables are sorted into a level of this size, all of it each time, as they hold something of every
/// busy group. Further down only files that overlap are touched, and a single busy group's never do. With
/// RocksDB's 256 MB all that one busy channel had ever said was written again every six seconds, as soon
/// as others spoke as well.
const FIRST_LEVEL_BYTES: u64 = 32 << 20;
/// Of that level; files of each further one are larger by the factor, except those that are moved there as
/// they are. One level needs several, or each would hold something of every busy group again.
const FILE_BYTES: u64 = 8 << 20;
const FILE_BYTES_FACTOR: i32 = 2;
const BLOCK_BYTES: usize = 16 << 10;
/// Indexes and filters are cut into pieces of this, and only the tops are always at hand. In one
/// piece those of a large file are most of a cache shard, and push each other out: with 100,000
/// groups, two thirds of all processor time went into reading and checking them again and again.
const METADATA_BLOCK_BYTES: usize = 4 << 10;
/// In an index each key says only how it differs from the one before, but for one in so many, where a search
/// begins. Keys of a group differ in their last bytes, and the index of every new table is put into the
/// cache, where whole keys of one busy channel add up within minutes.
const INDEX_RESTART_INTERVAL: i32 = 16;
/// With a table that is deleted, what the cache has of it goes too, as long as one in ten of the blocks
/// looked for is there: RocksDB's measure for that, from 0 to 10,000.
const UNCACHE_AGGRESSIVENESS: u32 = 230;
/// One miss in a hundred reads a block in vain.
const FILTER_BITS_PER_KEY: f64 = 10.0;

/// Part of a write buffer that its own filter takes: ten bits for each of 150,000 rows. A group that is
/// opened after a sleep has nothing there, and finding that out without it means a search for each row.
const MEMTABLE_FILTER_RATIO: f64 = 0.012;

const FAMILIES: [Family; 3] = [Family::Facts, Family::Log, Family::Rows];
const LOG: &str = "log";
const ROWS: &str = "rows";

/// A consistent view of the moment it was taken.
pub type View<'a> = rocksdb::SnapshotWithThreadMode<'a, DB>;

/// Changes that take effect together.
pub type Batch = rocksdb::WriteBatch;

/// A key and its value under a cursor.
pub type Item<'a> = (&'a [u8], &'a [u8]);

pub struct Engine {
    db: DB,
    journal: Journal,
    journal_bytes_max: u64,
    sorting: Sorting,
    /// Up to where the tables will be once the flush that was asked for last is done.
    flushing_to: AtomicU64,
    /// Where the journal ended when this was opened.
    opened_at: PathBuf,
    /// Whether anything had to be read from it.
    has_replayed: bool,
    alarm: Alarm,
}

impl Engine {
    /// Opens the database in `dir`, which is made when missing, and brings it to where its journal ends.
    ///
    /// # Errors
    /// [`OpenError::Damaged`] if something in either cannot be read.
    pub fn open(dir: &Path, options: &Options, alarm: &Alarm) -> Result<Self, OpenError> {
        let cache = Cache::new_lru_cache(options.block_cache_bytes);
        let sorting = Sorting::default();
        let family = |name, buffer_bytes, by_group| {
            let options = family_options(&cache, &sorting, buffer_bytes, by_group);
            ColumnFamilyDescriptor::new(name, options)
        };
        let families = [
            family(
                rocksdb::DEFAULT_COLUMN_FAMILY_NAME,
                FACTS_BUFFER_BYTES,
                false,
            ),
            family(LOG, log_buffer_bytes(options.node), true),
            family(ROWS, ROWS_BUFFER_BYTES, true),
        ];
        let db = DB::open_cf_descriptors(&database_options(options), dir, families)
            .map_err(|error| explain(dir, error.into_string()))?;
        let failed = |detail: String| explain(dir, detail);
        let persisted = persisted(&db).map_err(failed)?;
        let logs = dir.with_file_name(JOURNAL);
        let io = |source| OpenError::Io {
            path: logs.clone(),
            source,
        };
        let found = Found::look(&logs, persisted)?;
        let write = |payload: &[u8]| write_to_memory(&db, Batch::from_data(payload));
        let has_replayed = found.replay(persisted, write).map_err(failed)?;
        let journal = Journal::begin(&logs, &found, options.wal_bytes_max).map_err(io)?;
        Ok(Self {
            db,
            journal,
            journal_bytes_max: options.wal_bytes_max,
            sorting,
            flushing_to: AtomicU64::new(0),
            has_replayed,
            opened_at: found.newest().unwrap_or_else(|| dir.to_path_buf()),
            alarm: alarm.clone(),
        })
    }

    /// The file in which the last write was found when this was opened.
    pub fn opened_at(&self) -> &Path {
        &self.opened_at
    }

    /// Writes into tables what had to be read from the journal, so that the next start need not do it
    /// again. To be called when what was found is known to be all.
    pub fn settle(&self) -> Result<(), String> {
        if self.has_replayed {
            self.flush(true)?;
        }
        // Not sooner: that flush would wait for tables to be sorted.
        let slow = UNSORTED_TABLES_SLOW.to_string();
        for family in FAMILIES {
            let slowed = [("level0_slowdown_writes_trigger", slow.as_str())];
            let set = self.db.set_options_cf(self.family(family), &slowed);
            set.map_err(rocksdb::Error::into_string)?;
        }
        self.tidy()
    }

    /// Writes what was left in the journal's memory, frees what it need not keep, has the tables written if it
    /// is too long, and sees whether those are sorted soon enough. To be called now and then.
    pub fn tidy(&self) -> Result<(), String> {
        self.sorting.note_waiting(self.unsorted_tables());
        self.journal.write_rest().map_err(of_journal)?;
        if !self.journal.has_full_files() {
            return Ok(());
        }
        let persisted = persisted(&self.db)?;
        self.journal.release(persisted).map_err(of_journal)?;
        let is_flushing = persisted < self.flushing_to.load(Ordering::Relaxed);
        if self.journal.full_bytes() > self.journal_bytes_max && !is_flushing {
            self.flush(false)?;
        }
        Ok(())
    }

    /// Has all that is in memory written into tables, and waits for that if `wait` says so.
    fn flush(&self, wait: bool) -> Result<(), String> {
        // The last batch may be in the journal and not in memory yet.
        let flushed_to = self.sequence().saturating_sub(1);
        self.flushing_to.store(flushed_to, Ordering::Relaxed);
        let mut options = FlushOptions::default();
        options.set_wait(wait);
        let families = FAMILIES.map(|family| self.family(family));
        match self.db.flush_cfs_opt(&families, &options) {
            // Writes wait for flushes that are under way.
            Err(error) if !wait && error.kind() == ErrorKind::TryAgain => {
                self.flushing_to.store(0, Ordering::Relaxed);
                Ok(())
            }
            flushed => flushed.map_err(rocksdb::Error::into_string),
        }
    }

    /// How many batches were ever written: it never goes back as long as nothing is lost.
    pub fn sequence(&self) -> u64 {
        self.journal.last()
    }

    pub fn get(&self, family: Family, key: &[u8]) -> Result<Option<Vec<u8>>, Error> {
        let found = self.db.get_cf(self.family(family), key);
        found.map_err(|error| self.alarm.read_error(error))
    }

    pub fn get_pinned(
        &self,
        family: Family,
        key: &[u8],
    ) -> Result<Option<DBPinnableSlice<'_>>, Error> {
        let found = self.db.get_pinned_cf(self.family(family), key);
        found.map_err(|error| self.alarm.read_error(error))
    }

    /// False only if there is nothing at `key`. It is not looked for on the disk: true may mean that nothing in
    /// memory rules it out.
    pub fn may_exist(&self, family: Family, key: &[u8]) -> bool {
        self.db.key_may_exist_cf(self.family(family), key)
    }

    /// An iterator over the keys from `lower` to just before `upper`, which
    /// must begin with the same group. It sees what was written before now.
    pub fn iterate(&self, family: Family, lower: Vec<u8>, upper: Vec<u8>) -> Rows<'_> {
        let mut options = ReadOptions::default();
        let is_empty = lower >= upper;
        options.set_iterate_range(lower..upper);
        Rows {
            inner: self.db.raw_iterator_cf_opt(self.family(family), options),
            is_empty,
            alarm: self.alarm.clone(),
        }
    }

    pub fn view(&self) -> View<'_> {
        self.db.snapshot()
    }

    /// Reads `key` as of `view`.
    pub fn get_at(
        &self,
        view: &View<'_>,
        family: Family,
        key: &[u8],
    ) -> Result<Option<Vec<u8>>, Error> {
        let found = view.get_cf(self.family(family), key);
        found.map_err(|error| self.alarm.read_error(error))
    }

    /// Like [`iterate`](Self::iterate), as of `view` and for one long pass,
    /// which shall not push what others use out of the cache.
    pub fn iterate_at<'a>(
        &self,
        view: &'a View<'_>,
        family: Family,
        lower: Vec<u8>,
        upper: Vec<u8>,
    ) -> Rows<'a> {
        let mut options = ReadOptions::default();
        let is_empty = lower >= upper;
        options.set_iterate_range(lower..upper);
        options.fill_cache(false);
        Rows {
            inner: view.raw_iterator_cf_opt(self.family(family), options),
            is_empty,
            alarm: self.alarm.clone(),
        }
    }

    /// Adds `step` to `batch`. `scratch` is reused memory.
    pub fn add(&self, batch: &mut Batch, step: &Step, scratch: &mut Vec<u8>) {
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
            .expect("memory takes it");
    }

    /// Adds `batch` to the write-ahead log; with `sync` it is on the disk when this returns, with all before
    /// it. Only one thread at a time may call this, and it must [`publish`](Self::publish) the batch next.
    pub fn log(&self, batch: &mut Batch, sync: bool) -> Result<(), String> {
        if !batch.is_empty() {
            let number = self.journal.last() + 1;
            batch.put_cf(
                self.family(Family::Facts),
                keys::JOURNAL,
                number.to_be_bytes(),
            );
            self.journal.append(batch.data()).map_err(of_journal)?;
        }
        if sync {
            self.journal.sync().map_err(of_journal)?;
        }
        Ok(())
    }

    /// Makes a batch readable that was logged.
    ///
    /// One that is not on the disk yet may be in tables sooner, but only together with everything before it,
    /// so that a crash leaves a beginning of what was written in any case. This waits while tables cannot be
    /// written as fast as they fill.
    pub fn publish(&self, batch: Batch) -> Result<(), String> {
        match batch.is_empty() {
            true => Ok(()),
            false => write_to_memory(&self.db, batch),
        }
    }

    /// Writes a few steps at once and brings them to the disk.
    pub fn write_steps(&self, steps: &[Step]) -> Result<(), String> {
        let mut batch = Batch::default();
        let mut scratch = Vec::new();
        for step in steps {
            self.add(&mut batch, step, &mut scratch);
        }
        self.log(&mut batch, true)?;
        self.publish(batch)
    }

    /// Brings everything written so far to the disk.
    pub fn sync(&self) -> Result<(), String> {
        self.log(&mut Batch::default(), true)
    }

    /// Failed flushes and compactions since the database was opened.
    pub fn background_errors(&self) -> u64 {
        self.figure(Family::Facts, rocksdb::properties::BACKGROUND_ERRORS)
    }

    /// Tables that wait to be sorted, of the family that has most.
    fn unsorted_tables(&self) -> u64 {
        let name = rocksdb::properties::num_files_at_level(0);
        let of = |family| self.figure(family, &name);
        FAMILIES.into_iter().map(of).max().unwrap_or_default()
    }

    /// Bytes in memory of blocks that were read; all families share them.
    pub fn cache_bytes(&self) -> u64 {
        self.figure(Family::Facts, rocksdb::properties::BLOCK_CACHE_USAGE)
    }

    /// Bytes in memory of what is not in tables yet, or is still being read from there.
    pub fn memtable_bytes(&self) -> u64 {
        let of = |family| self.figure(family, rocksdb::properties::SIZE_ALL_MEM_TABLES);
        FAMILIES.into_iter().map(of).sum()
    }

    /// What RocksDB says of itself; 0 if it does not.
    fn figure(&self, family: Family, name: &rocksdb::properties::PropName) -> u64 {
        let figure = self.db.property_int_value_cf(self.family(family), name);
        figure.ok().flatten().unwrap_or(0)
    }

    fn family(&self, family: Family) -> &ColumnFamily {
        let name = match family {
            Family::Facts => rocksdb::DEFAULT_COLUMN_FAMILY_NAME,
            Family::Log => LOG,
            Family::Rows => ROWS,
        };
        self.db
            .cf_handle(name)
            .expect("all families are opened with the database")
    }
}

fn of_journal(error: std::io::Error) -> String {
    format!("the journal: {error}")
}

/// Up to which record of the journal the tables hold everything.
fn persisted(db: &DB) -> Result<u64, String> {
    let mut options = ReadOptions::default();
    options.set_read_tier(ReadTier::Persisted);
    let found = db.get_opt(keys::JOURNAL, &options);
    match found.map_err(rocksdb::Error::into_string)? {
        None => Ok(0),
        Some(number) => <[u8; 8]>::try_from(number)
            .map(u64::from_be_bytes)
            .map_err(|_| "Corruption: the journal's number is none".into()),
    }
}

fn write_to_memory(db: &DB, batch: Batch) -> Result<(), String> {
    let mut options = WriteOptions::default();
    options.disable_wal(true);
    db.write_opt(batch, &options)
        .map_err(rocksdb::Error::into_string)
}

/// A cursor over a range of keys. It must be placed before it is read.
pub struct Rows<'a> {
    inner: DBRawIterator<'a>,
    is_empty: bool,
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

    /// The key and value under the cursor; none at the end of the range.
    pub fn item(&self) -> Result<Option<Item<'_>>, Error> {
        if self.is_empty {
            return Ok(None);
        }
        match self.inner.item() {
            Some(item) => Ok(Some(item)),
            None => match self.inner.status() {
                Ok(()) => Ok(None),
                Err(error) => Err(self.alarm.read_error(error)),
            },
        }
    }
}

fn database_options(options: &Options) -> rocksdb::Options {
    // What is in memory is in the journal too, so that ending need not wait for tables. The binding has no
    // call of its own for it.
    let mut database = rocksdb::Options::default()
        .get_options_from_string("avoid_flush_during_shutdown=true")
        .expect("RocksDB 11 knows the option");
    database.create_if_missing(true);
    database.create_missing_column_families(true);
    // Without it the tables of one family could be ahead of those of another.
    database.set_atomic_flush(true);
    database.set_paranoid_checks(true);
    database.set_db_write_buffer_size(options.write_buffers_bytes);
    database.set_max_open_files(OPEN_FILES_MAX);
    database.set_max_background_jobs(BACKGROUND_JOBS_MAX);
    database.set_bytes_per_sync(BYTES_PER_SYNC);
    database.set_writable_file_max_buffer_size(BYTES_PER_SYNC);
    database.set_ratelimiter(TABLE_BYTES_PER_SECOND, PACE_MICROS, PACE_FAIRNESS);
    database.set_avoid_unnecessary_blocking_io(true);
    database.set_log_level(LogLevel::Info);
    database.set_max_log_file_size(INFO_LOG_BYTES_MAX);
    database.set_keep_log_file_num(INFO_LOG_FILES_MAX);
    database.set_stats_dump_period_sec(0);
    // One thread writes, so nothing is lost, and hints are used for every write: `options_by_group`.
    database.set_allow_concurrent_memtable_write(false);
    database
}

fn log_buffer_bytes(node: u64) -> usize {
    let step = usize::try_from(node % LOG_BUFFER_STEPS).expect("it is small");
    LOG_BUFFER_BYTES - step * LOG_BUFFER_STEP_BYTES
}

fn family_options(
    cache: &Cache,
    sorting: &Sorting,
    buffer_bytes: usize,
    by_group: bool,
) -> rocksdb::Options {
    let mut table = BlockBasedOptions::default();
    table.set_block_cache(cache);
    table.set_block_size(BLOCK_BYTES);
    table.set_cache_index_and_filter_blocks(true);
    table.set_cache_index_and_filter_blocks_with_high_priority(true);
    table.set_pin_l0_filter_and_index_blocks_in_cache(true);
    table.set_bloom_filter(FILTER_BITS_PER_KEY, false);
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
    options.set_max_write_buffer_number(BUFFERS_PER_FAMILY_MAX);
    // Also what has just been written: the disk takes fewer bytes, and where one channel is busy its tables
    // follow each other and need not be written again.
    options.set_compression_type(DBCompressionType::Lz4);
    options.set_max_bytes_for_level_base(FIRST_LEVEL_BYTES);
    options.set_target_file_size_base(FILE_BYTES);
    options.set_target_file_size_multiplier(FILE_BYTES_FACTOR);
    sorting.pace(&mut options);
    // Until the store has settled.
    options.set_level_zero_slowdown_writes_trigger(UNSORTED_TABLES_MAX);
    options.set_level_zero_stop_writes_trigger(UNSORTED_TABLES_MAX);
    options
}

/// For a family whose keys begin with a group.
///
/// The search for a key's place in a memtable begins where the last key of the same group was put, which
/// is close by: without it that search is 15 % of what many busy groups cost. It takes about 250 bytes for each
/// group in a memtable.
fn options_by_group() -> rocksdb::Options {
    let mut options = options_from(&format!(
        "memtable_insert_with_hint_prefix_extractor=fixed:{}",
        keys::GROUP_BYTES
    ));
    // A seek within a group then skips the files that do not hold it, and the memtables.
    options.set_prefix_extractor(SliceTransform::create_fixed_prefix(keys::GROUP_BYTES));
    options.set_memtable_prefix_bloom_ratio(MEMTABLE_FILTER_RATIO);
    options.set_memtable_whole_key_filtering(true);
    options
}

/// For any family, with what the binding has no calls for.
fn options_from(more: &str) -> rocksdb::Options {
    rocksdb::Options::default()
        .get_options_from_string(format!(
            "uncache_aggressiveness={UNCACHE_AGGRESSIVENESS};{more}"
        ))
        .expect("RocksDB 11 knows the options")
}

impl Alarm {
    /// RocksDB fails a read only where the disk fails or a checksum does.
    fn read_error(&self, error: rocksdb::Error) -> Error {
        let error = Error::Read(error.into_string());
        self.check(&error);
        error
    }
}

/// Distinguishes damage from other reasons, and finds out which file it is in.
fn explain(dir: &Path, detail: String) -> OpenError {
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

/// The last word of `text` that looks like a database file, without its folder.
fn named_file(text: &str) -> Option<String> {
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
        assert_eq!(found("Corruption: checksum mismatch"), None);
        assert_eq!(found("see ./what.sst and .sst"), None);
    }
}
