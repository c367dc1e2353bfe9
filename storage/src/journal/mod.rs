//! The write-ahead log: what RocksDB has only in memory is here on the disk.
//!
//! RocksDB's own log is a file that grows, so that each fsync brings the file's new length to the disk as
//! well as the data. The blocks of a journal file have been written before: it is lengthened with zeros
//! ahead of its records, and used again when the database's tables hold all that is in it. That halves
//! what an fsync takes where several nodes share a disk (docs/adr/0021).
//!
//! Invariants:
//! - Records are numbered without a gap and written in the order of their numbers.
//! - Those that nobody waits for are written with the next one that is synced, or within two seconds: a
//!   process that is killed may lose them, as a loss of power may.
//! - A file is left only when all of it is on the disk, and used again only when the tables have it.
//! - What a record says of the disk was true before it was written.

mod blocks;
pub mod record;
mod replay;

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::{Mutex, MutexGuard, PoisonError};

use rustix::fs::{AtFlags, OFlags, StatxFlags, fcntl_getfl, fcntl_setfl, statx};

use crate::edge;
use blocks::{BLOCK_BYTES, Blocks};
use record::Record;
pub use replay::Found;

/// How the names of journal files end.
pub const EXTENSION: &str = "log";

/// A file is lengthened by as much as it has, within these bounds: one that stays small costs nothing, a
/// busy one is lengthened rarely, and neither keeps an fsync waiting for long.
const GROWTH_BYTES_MIN: u64 = 64 << 10;
const GROWTH_BYTES_MAX: u64 = 256 << 10;
/// A journal is cut into at least so many files, so that parts of it become free.
const FILES_MIN: u64 = 8;
const FILE_BYTES_MAX: u64 = 16 << 20;
/// So much is kept in memory at most until a caller waits for it.
const HELD_BYTES_MAX: usize = 1 << 20;
/// Files kept to be used again: as many as are filled between two flushes.
const SPARES_MAX: usize = 4;

pub struct Journal {
    dir: PathBuf,
    /// A file is left for the next one once it has as much.
    file_bytes: u64,
    /// Held while a record is written and brought to the disk.
    writer: Mutex<Writer>,
    /// Held for moments only.
    pool: Mutex<FilePool>,
}

struct Writer {
    /// None before the first record: a store that is refused leaves no file behind.
    current: Option<Current>,
    last: u64,
    /// Records up to this one were handed to the kernel.
    written: u64,
    durable: u64,
    /// The last one when [`Journal::write_rest`] was called before.
    seen: u64,
}

/// The file that is written to.
struct Current {
    name: Name,
    file: File,
    /// From the last block that was not full when it was written.
    blocks: Blocks,
    /// Where in the file that block is.
    begin: u64,
    /// Up to where its blocks have been written.
    length: u64,
}

/// The other files.
#[derive(Default)]
struct FilePool {
    next_number: u64,
    full: Vec<Full>,
    spares: Vec<(Name, File)>,
}

/// A file that is no longer written to.
struct Full {
    name: Name,
    last: u64,
    bytes: u64,
}

/// What a file is called in one use of it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Name {
    /// Rises with each use of any file.
    pub number: u64,
    /// Part of its records' checksums: see [`record`].
    pub key: u64,
}

impl Name {
    fn path(&self, dir: &Path) -> PathBuf {
        dir.join(format!("{:010}-{:016x}.{EXTENSION}", self.number, self.key))
    }

    /// None if it is no file of a journal.
    fn parse(path: &Path) -> Option<Name> {
        let stem = path.file_name()?.to_str()?.strip_suffix(EXTENSION)?;
        let (number, key) = stem.strip_suffix('.')?.split_once('-')?;
        let name = Name {
            number: number.parse().ok()?,
            key: u64::from_str_radix(key, 16).ok()?,
        };
        (name.path(path.parent()?) == path).then_some(name)
    }
}

impl Journal {
    /// Goes on after what was found in `dir`, in a file of its own. The caller ensures that the journal gets no
    /// longer than `bytes_max`, about.
    pub fn begin(dir: &Path, found: &Found, bytes_max: u64) -> io::Result<Self> {
        let numbers = found.files.iter().map(|(name, _)| name.number);
        let mut pool = FilePool {
            next_number: numbers.max().map_or(1, |number| number + 1),
            ..FilePool::default()
        };
        for (name, last) in &found.files {
            // What only the kernel has of it would be missing before what comes now.
            let file = File::open(name.path(dir))?;
            file.sync_all()?;
            pool.full.push(Full {
                name: *name,
                last: *last,
                bytes: file.metadata()?.len(),
            });
        }
        Ok(Self {
            dir: dir.to_path_buf(),
            file_bytes: (bytes_max / FILES_MIN).clamp(GROWTH_BYTES_MIN, FILE_BYTES_MAX),
            writer: Mutex::new(Writer {
                current: None,
                last: found.last,
                written: found.last,
                durable: found.last,
                seen: found.last,
            }),
            pool: Mutex::new(pool),
        })
    }

    /// The number of the last record.
    pub fn last(&self) -> u64 {
        self.writer().last
    }

    /// Adds the next record. It is on the disk after the next [`sync`](Self::sync).
    pub fn append(&self, payload: &[u8]) -> io::Result<()> {
        let mut writer = self.writer();
        let is_full = |current: &Current| current.end() >= self.file_bytes;
        if writer.current.as_ref().is_none_or(is_full) {
            self.turn_over(&mut writer)?;
        }
        writer.append(payload)
    }

    /// Hands to the kernel what is only in memory if some of it has been there since this was called before.
    /// To be called now and then.
    pub fn write_rest(&self) -> io::Result<()> {
        // The thread that holds the lock is writing.
        let Ok(mut writer) = self.writer.try_lock() else {
            return Ok(());
        };
        let last = writer.last;
        match writer.written < std::mem::replace(&mut writer.seen, last) {
            true => writer.write_out(),
            false => Ok(()),
        }
    }

    /// Brings all records to the disk.
    pub fn sync(&self) -> io::Result<()> {
        self.writer().sync()
    }

    /// Goes on in another file.
    fn turn_over(&self, writer: &mut Writer) -> io::Result<()> {
        writer.sync()?;
        let spare = self.pool().spares.pop();
        let (name, file) = match spare {
            Some(spare) => spare,
            None => {
                let name = self.pool().name()?;
                let file = File::create_new(name.path(&self.dir))?;
                sync_dir(&self.dir)?;
                (name, file)
            }
        };
        pass_cache(&file);
        let next = Current {
            name,
            blocks: Blocks::default(),
            begin: 0,
            length: file.metadata()?.len(),
            file,
        };
        if let Some(current) = writer.current.replace(next) {
            self.pool().full.push(Full {
                name: current.name,
                last: writer.last,
                bytes: current.end(),
            });
        }
        Ok(())
    }

    /// Frees the files whose records are all in the database's tables, which have those up to `persisted`.
    pub fn release(&self, persisted: u64) -> io::Result<()> {
        let mut free = Vec::new();
        self.pool().full.retain(|full| {
            let is_needed = full.last > persisted;
            if !is_needed {
                free.push(full.name.path(&self.dir));
            }
            is_needed
        });
        for old in free {
            if self.pool().spares.len() >= SPARES_MAX {
                fs::remove_file(old)?;
                continue;
            }
            let name = self.pool().name()?;
            let path = name.path(&self.dir);
            fs::rename(old, &path)?;
            // A record in it is worth nothing while a crash may take its name.
            sync_dir(&self.dir)?;
            let file = File::options().write(true).open(path)?;
            self.pool().spares.push((name, file));
        }
        Ok(())
    }

    /// Whether any file could be freed.
    pub fn has_full_files(&self) -> bool {
        !self.pool().full.is_empty()
    }

    /// Bytes of the records in files that are no longer written to and still needed.
    pub fn full_bytes(&self) -> u64 {
        self.pool().full.iter().map(|full| full.bytes).sum()
    }

    fn writer(&self) -> MutexGuard<'_, Writer> {
        // After a failed write nothing more is acknowledged, whatever state it left.
        self.writer.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn pool(&self) -> MutexGuard<'_, FilePool> {
        // Nothing under this lock can leave it half changed.
        self.pool.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl FilePool {
    /// A name that no file had before.
    fn name(&mut self) -> io::Result<Name> {
        let mut key = [0; 8];
        edge::fill_random(&mut key).map_err(io::Error::other)?;
        self.next_number += 1;
        Ok(Name {
            number: self.next_number - 1,
            key: u64::from_be_bytes(key),
        })
    }
}

impl Current {
    /// Where the next record goes.
    fn end(&self) -> u64 {
        self.begin + self.blocks.length() as u64
    }
}

impl Writer {
    fn append(&mut self, payload: &[u8]) -> io::Result<()> {
        let current = self.current.as_mut();
        let current = current.expect("a file is turned to before a record is written");
        let record = Record {
            number: self.last + 1,
            durable: self.durable,
            payload,
        };
        current.blocks.push(&record.header(current.name.key));
        current.blocks.push(payload);
        self.last += 1;
        match current.blocks.length() > HELD_BYTES_MAX {
            true => self.write_out(),
            false => Ok(()),
        }
    }

    fn write_out(&mut self) -> io::Result<()> {
        if let Some(current) = &mut self.current
            && self.written < self.last
        {
            let mut end = current.end().next_multiple_of(BLOCK_BYTES as u64);
            if end > current.length {
                end += current.length.clamp(GROWTH_BYTES_MIN, GROWTH_BYTES_MAX);
                current.length = end;
            }
            let bytes = usize::try_from(end - current.begin).expect("it fits into memory");
            let written = current.blocks.padded(bytes);
            current.file.write_all_at(written, current.begin)?;
            current.begin += current.blocks.drop_full() as u64;
            self.written = self.last;
        }
        Ok(())
    }

    fn sync(&mut self) -> io::Result<()> {
        self.write_out()?;
        if let Some(current) = &self.current
            && self.durable < self.last
        {
            current.file.sync_data()?;
            self.durable = self.last;
        }
        Ok(())
    }
}

/// Has `file` written past the kernel's cache, where the file system says that it takes whole blocks: it is
/// read only when a store is opened, and an fsync has less to do. Anywhere else it is written as any file.
fn pass_cache(file: &File) {
    let Ok(found) = statx(file, "", AtFlags::EMPTY_PATH, StatxFlags::DIOALIGN) else {
        return;
    };
    // 0 if it does not, or if the kernel cannot say.
    if (1..=BLOCK_BYTES).contains(&(found.stx_dio_offset_align as usize))
        && let Ok(flags) = fcntl_getfl(file)
    {
        // Refused, it is written as before.
        let _ = fcntl_setfl(file, flags | OFlags::DIRECT);
    }
}

fn sync_dir(dir: &Path) -> io::Result<()> {
    File::open(dir)?.sync_all()
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    /// So small that files are left often.
    const BYTES_MAX: u64 = FILES_MIN * GROWTH_BYTES_MIN;

    fn begin(dir: &Path, persisted: u64) -> (Journal, Vec<Vec<u8>>) {
        let found = Found::look(dir, persisted).unwrap();
        let mut payloads = Vec::new();
        let replayed = found.replay(persisted, |payload| {
            payloads.push(payload.to_vec());
            Ok(())
        });
        replayed.unwrap();
        (Journal::begin(dir, &found, BYTES_MAX).unwrap(), payloads)
    }

    fn files(dir: &Path) -> usize {
        fs::read_dir(dir).unwrap().count()
    }

    #[test]
    fn files_are_used_again_and_what_they_held_is_not_found() {
        let dir = tempfile::tempdir().unwrap();
        let (journal, _) = begin(dir.path(), 0);
        let payload = [7; 10_000];
        for _ in 0..40 {
            journal.append(&payload).unwrap();
        }
        journal.sync().unwrap();
        assert!(journal.has_full_files() && journal.full_bytes() > 300_000);
        journal.release(39).unwrap();
        assert!(!journal.has_full_files());
        let before = files(dir.path());
        assert_eq!(before, SPARES_MAX + 1);
        for _ in 0..20 {
            journal.append(&payload[..100]).unwrap();
            journal.append(&payload).unwrap();
        }
        journal.sync().unwrap();
        assert_eq!(files(dir.path()), before, "a spare one was there");
        drop(journal);
        let (journal, payloads) = begin(dir.path(), 39);
        assert_eq!((journal.last(), payloads.len()), (80, 41));
    }

    /// Or its end would be missing in the tables, and the journal be used again.
    #[test]
    fn a_disk_that_answers_differently_the_second_time_is_noticed() {
        let dir = tempfile::tempdir().unwrap();
        let (journal, _) = begin(dir.path(), 0);
        for number in 1..=3 {
            journal.append(&[number; 100]).unwrap();
        }
        journal.sync().unwrap();
        drop(journal);
        let found = Found::look(dir.path(), 0).unwrap();
        let file = found.newest().unwrap();
        let mut bytes = fs::read(&file).unwrap();
        bytes[record::HEADER_BYTES + 150] ^= 1;
        fs::write(&file, bytes).unwrap();
        let mut replayed = 0;
        let replay = found.replay(0, |_| {
            replayed += 1;
            Ok(())
        });
        assert!(replay.unwrap_err().contains("write 2 "));
        assert_eq!(replayed, 1);
    }

    #[test]
    fn a_fsync_does_not_lengthen_the_file() {
        let dir = tempfile::tempdir().unwrap();
        let (journal, _) = begin(dir.path(), 0);
        journal.append(b"first").unwrap();
        journal.sync().unwrap();
        let length = || {
            let writer = journal.writer();
            let current = writer.current.as_ref().unwrap();
            current.file.metadata().unwrap().len()
        };
        let before = length();
        for _ in 0..100 {
            journal.append(&[1; 500]).unwrap();
            journal.sync().unwrap();
        }
        assert_eq!(length(), before);
    }

    /// Clients write what goes into payloads, and files are used again.
    #[test]
    fn a_record_within_a_record_is_none() {
        let dir = tempfile::tempdir().unwrap();
        let (journal, _) = begin(dir.path(), 0);
        let mut forged = Vec::new();
        for key in 0..1_000 {
            let record = Record {
                number: 1 << 40,
                durable: (1 << 40) - 1,
                payload: b"",
            };
            record.encode(key, &mut forged);
        }
        while !journal.has_full_files() {
            journal.append(&forged).unwrap();
        }
        let last = journal.last();
        journal.sync().unwrap();
        journal.release(last).unwrap();
        drop(journal);
        assert_eq!(begin(dir.path(), last).0.last(), last);
    }

    #[derive(Debug, Clone)]
    enum JournalAction {
        Append(usize),
        Sync,
        /// The watcher comes by, and again.
        Idle,
        /// The tables have all but so many of the last records.
        Release(u64),
        /// The process is killed, and another one goes on.
        Reopen,
    }

    fn steps() -> impl Strategy<Value = Vec<JournalAction>> {
        let step = prop_oneof![
            8 => prop_oneof![0..300_usize, 20_000..90_000_usize].prop_map(JournalAction::Append),
            2 => Just(JournalAction::Sync),
            1 => Just(JournalAction::Idle),
            1 => (0..6_u64).prop_map(JournalAction::Release),
            1 => Just(JournalAction::Reopen),
        ];
        prop::collection::vec(step, 0..80)
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(48))]
        #[test]
        fn whatever_the_tables_lack_is_found(steps in steps()) {
            let dir = tempfile::tempdir().unwrap();
            let mut written: Vec<Vec<u8>> = Vec::new();
            let (mut persisted, mut kept) = (0, 0);
            let (mut journal, _) = begin(dir.path(), persisted);
            for step in steps.into_iter().chain([JournalAction::Reopen]) {
                match step {
                    JournalAction::Append(bytes) => {
                        written.push(vec![written.len() as u8; bytes]);
                        journal.append(written.last().expect("it was pushed")).unwrap();
                    }
                    JournalAction::Sync => {
                        journal.sync().unwrap();
                        kept = journal.last();
                    }
                    JournalAction::Idle => {
                        journal.write_rest().unwrap();
                        journal.write_rest().unwrap();
                        kept = journal.last();
                    }
                    JournalAction::Release(lacking) => {
                        persisted = journal.last().saturating_sub(lacking).max(persisted);
                        journal.release(persisted).unwrap();
                    }
                    JournalAction::Reopen => {
                        drop(journal);
                        let payloads;
                        (journal, payloads) = begin(dir.path(), persisted);
                        let last = journal.last();
                        prop_assert!(last >= kept.max(persisted) && last <= written.len() as u64);
                        written.truncate(last as usize);
                        prop_assert!(payloads == written[persisted as usize..]);
                    }
                }
            }
            prop_assert!(files(dir.path()) <= written.len() + SPARES_MAX + 20);
        }
    }
}
