//! Finds damaged SST files: by reading them, and from the errors of RocksDB's background work.

use std::fs::File;
use std::io::{self, Read as _, Seek as _, SeekFrom};
use std::time::Duration;

use rocksdb::{DB, ReadOptions};
use rustix::fs::Advice;

use super::table::{Part, Table, Unreadable};
use super::{Engine, FAMILIES, Family, LEVEL0_SLOWDOWN_FILES, LOG, ROWS};
use super::{family_handle, foreign_file, named_file};
use crate::damage::Verdict;
use crate::error::Error;
use crate::keys;

/// The end of RocksDB's info log that is searched. It holds minutes of failed compactions.
const INFO_LOG_TAIL_BYTES: u64 = 1 << 20;
/// RocksDB counts a background error just before it logs it.
const INFO_LOG_DELAY: Duration = Duration::from_millis(100);
/// RocksDB's default for `soft_pending_compaction_bytes_limit`.
const SLOWDOWN_PENDING_BYTES: u64 = 64 << 30;
const FAILED_FLUSH: &str = "after background flush error";
const FAILED_COMPACTION: &str = "after background compaction error";

/// An SST file of the database.
#[derive(Debug, Clone)]
pub struct TableFile {
    pub name: String,
    pub number: u64,
    pub family: Family,
    pub level: u64,
    pub size: u64,
    /// The half-open range of its keys and range deletions.
    pub from: Vec<u8>,
    pub to: Vec<u8>,
}

impl Engine {
    /// Lists the SST files, oldest first.
    pub fn table_files(&self) -> Vec<TableFile> {
        table_files(&self.db)
    }

    pub fn table_file(&self, name: &str) -> Option<TableFile> {
        self.table_files().into_iter().find(|it| it.name == name)
    }

    /// Reads every byte of a file from the disk. Calls `pace` after each data block.
    ///
    /// # Errors
    /// Fails if `pace` does, or if the file cannot be opened for another reason than its absence.
    pub fn verify(
        &self,
        file: &TableFile,
        pace: &mut dyn FnMut() -> Result<(), Error>,
    ) -> Result<Verdict, Error> {
        verify(&self.db, file, pace)
    }

    /// Drops a file from the page cache, where the bytes may be damaged although they are intact on the disk.
    pub fn evict(&self, file: &TableFile) {
        if let Ok(file) = File::open(self.db.path().join(&file.name)) {
            // This is only advice, so a failure changes nothing.
            let _ = rustix::fs::fadvise(file, 0, None, Advice::DontNeed);
        }
    }

    /// Returns the file that the last failed compaction names, or `Err` if a flush has failed. RocksDB's C interface
    /// reports only the number of background errors, so this reads its info log.
    pub fn failed_compaction(&self) -> Result<Option<String>, String> {
        #[expect(clippy::disallowed_methods, reason = "RocksDB signals no event")]
        std::thread::sleep(INFO_LOG_DELAY);
        let tail = self.info_log_tail().unwrap_or_default();
        let tail = String::from_utf8_lossy(&tail);
        if let Some(line) = tail.lines().rfind(|line| line.contains(FAILED_FLUSH)) {
            return Err(line.to_owned());
        }
        let line = tail.lines().rfind(|line| line.contains(FAILED_COMPACTION));
        line.map(|line| named_file(line).ok_or_else(|| line.to_owned()))
            .transpose()
    }

    /// Returns whether the backlog of compactions is half as large as one at which RocksDB slows writes down.
    pub fn is_near_write_stall(&self) -> bool {
        let pending = |family| {
            self.int_property(
                family,
                rocksdb::properties::ESTIMATE_PENDING_COMPACTION_BYTES,
            )
        };
        2 * self.level0_files() >= LEVEL0_SLOWDOWN_FILES.unsigned_abs().into()
            || FAMILIES
                .into_iter()
                .any(|family| 2 * pending(family) >= SLOWDOWN_PENDING_BYTES)
    }

    fn info_log_tail(&self) -> io::Result<Vec<u8>> {
        let mut log = File::open(self.db.path().join("LOG"))?;
        let start = log.metadata()?.len().saturating_sub(INFO_LOG_TAIL_BYTES);
        log.seek(SeekFrom::Start(start))?;
        let mut tail = Vec::new();
        log.read_to_end(&mut tail).map(|_| tail)
    }
}

pub(super) fn table_files(db: &DB) -> Vec<TableFile> {
    let files = db.live_files().unwrap_or_default().into_iter();
    let files = files.filter_map(|file| {
        let name = file.name.trim_start_matches('/');
        Some(TableFile {
            number: name.strip_suffix(".sst")?.parse().ok()?,
            name: name.to_owned(),
            family: match file.column_family_name.as_str() {
                LOG => Family::Log,
                ROWS => Family::Rows,
                _ => Family::Facts,
            },
            level: file.level.unsigned_abs().into(),
            size: file.size as u64,
            from: file.start_key.unwrap_or_default(),
            to: keys::after(&file.end_key?),
        })
    });
    let mut files: Vec<_> = files.collect();
    files.sort_by_key(|file| file.number);
    files
}

pub(super) fn verify(
    db: &DB,
    file: &TableFile,
    pace: &mut dyn FnMut() -> Result<(), Error>,
) -> Result<Verdict, Error> {
    let mut table = match Table::open(&db.path().join(&file.name), file.size) {
        Ok(table) => table,
        Err(error) if error.kind() == io::ErrorKind::NotFound => {
            let is_live = table_files(db).iter().any(|it| it.name == file.name);
            return Ok(if is_live {
                Verdict::Damaged
            } else {
                Verdict::Gone
            });
        }
        Err(error) => return Err(Error::Read(format!("{}: {error}", file.name))),
    };
    let mut paced = Ok(());
    let walked = table.walk(|table, part| match part {
        Part::Data(block) => {
            table.verify(block)?;
            paced = pace();
            paced.as_ref().copied().map_err(|_| Unreadable)
        }
        Part::RangeDeletions(_) => Ok(()),
        Part::UnknownData | Part::DamagedFilter => Err(Unreadable),
    });
    debug_assert!(walked.is_err() || table.verified_bytes() == file.size);
    paced.map(|()| match walked.is_ok() && !is_foreign(db, file) {
        true => Verdict::Intact,
        false => Verdict::Damaged,
    })
}

/// Returns whether another SST file has taken the file's place. Its checksums are correct, but RocksDB compares its id
/// with the MANIFEST when a read opens it.
pub(super) fn is_foreign(db: &DB, file: &TableFile) -> bool {
    let mut options = ReadOptions::default();
    options.fill_cache(false);
    options.set_iterate_range(file.from.clone()..keys::after(&file.from));
    let mut rows = db.raw_iterator_cf_opt(family_handle(db, file.family), options);
    rows.seek_to_first();
    rows.status()
        .is_err_and(|error| foreign_file(error.as_ref()) == Some(file.number))
}
