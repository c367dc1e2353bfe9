//! The journal: a write-ahead log that makes the contents of RocksDB's memtables durable.
//!
//! RocksDB's own write-ahead log is a growing file, so every fsync has to persist the new file size as well
//! as the data. The journal overwrites existing blocks instead. It zero-fills each segment file ahead of the
//! records, and recycles a segment once all of its records are flushed to SST files. This halves the fsync
//! latency when several nodes share a disk (docs/adr/0021).
//!
//! Invariants:
//! - Records have consecutive sequence numbers and are written in that order.
//! - A record that needs no fsync is buffered until the next fsync, or for at most two seconds. A process
//!   crash can therefore lose it, as can a power failure.
//! - A segment is fsynced before the journal rotates to the next one, and is recycled only after its records
//!   are flushed to SST files.
//! - The `durable` field of a record names a record that was fsynced before this one was written.

mod blocks;
mod owner;
pub mod record;
mod replay;

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::{Mutex, MutexGuard, OnceLock, PoisonError};

use rustix::fs::{AtFlags, OFlags, StatxFlags, fcntl_getfl, fcntl_setfl, statx};

use crate::edge;
use blocks::{AlignedBuffer, BLOCK_BYTES};
use record::Record;
pub use replay::RecoveredJournal;

/// The file name extension of journal segments.
pub const EXTENSION: &str = "log";

/// Bounds on each extension of a segment, which otherwise doubles its size. A small segment wastes little
/// space, a busy one is rarely extended, and no extension delays an fsync for long.
const GROWTH_BYTES_MIN: u64 = 64 << 10;
const GROWTH_BYTES_MAX: u64 = 256 << 10;
/// The minimum number of segments in a journal of the maximum size, so that it can be recycled in parts.
const FILES_MIN: u64 = 8;
const FILE_BYTES_MAX: u64 = 16 << 20;
/// The maximum number of buffered bytes. A larger buffer is written out without waiting for an fsync.
const BUFFERED_BYTES_MAX: usize = 1 << 20;
/// The maximum number of spare segments kept for reuse: as many as fill up between two flushes.
const SPARES_MAX: usize = 4;

pub struct Journal {
    dir: PathBuf,
    /// The segment size at which the journal rotates to the next segment.
    file_bytes: u64,
    /// The store's identity. See [`owner`].
    identity: OnceLock<[u8; 16]>,
    /// Locked while a record is written or fsynced.
    writer: Mutex<Writer>,
    /// Locked only briefly.
    pool: Mutex<SegmentPool>,
    /// Locked while segments are out of the pool to be renamed or deleted.
    recycling: Mutex<()>,
}

struct Writer {
    /// `None` until the first append, so that a store that fails validation gets no new file. Also `None`
    /// after [`Journal::retire_all`].
    current: Option<ActiveSegment>,
    last: u64,
    /// The sequence number of the last record written to the file.
    written: u64,
    durable: u64,
    /// The value of `last` at the previous call to [`Journal::write_idle_buffer`].
    seen: u64,
    /// An fsync has failed. Another one could report success although the data is lost.
    has_failed: bool,
}

/// The active segment, which receives appends.
struct ActiveSegment {
    name: SegmentName,
    file: File,
    /// The write buffer, starting with the partial block of the previous write.
    blocks: AlignedBuffer,
    /// The file offset of the buffer's first block.
    begin: u64,
    /// The file length. Every block below it has been written at least once.
    length: u64,
}

/// The sealed and spare segments.
#[derive(Default)]
struct SegmentPool {
    next_number: u64,
    full: Vec<SealedSegment>,
    spares: Vec<(SegmentName, File)>,
}

/// A sealed segment, which receives no more appends.
struct SealedSegment {
    name: SegmentName,
    last: u64,
    bytes: u64,
    /// Whether the segment must be deleted instead of reused, because it may hold erased data.
    is_retired: bool,
}

/// The file name of a segment. A recycled segment gets a new name.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct SegmentName {
    /// A counter that increases with every new or recycled segment.
    pub number: u64,
    /// A random salt for the header checksums. See [`record`].
    pub key: u64,
}

impl SegmentName {
    fn path(&self, dir: &Path) -> PathBuf {
        dir.join(format!("{:010}-{:016x}.{EXTENSION}", self.number, self.key))
    }

    /// Parses a segment's file name. Returns `None` for any other file.
    fn parse(path: &Path) -> Option<SegmentName> {
        let stem = path.file_name()?.to_str()?.strip_suffix(EXTENSION)?;
        let (number, key) = stem.strip_suffix('.')?.split_once('-')?;
        let name = SegmentName {
            number: number.parse().ok()?,
            key: u64::from_str_radix(key, 16).ok()?,
        };
        (name.path(path.parent()?) == path).then_some(name)
    }
}

impl Journal {
    /// Opens the journal in `dir` for appending after the records in `found`. New records go to a new
    /// segment. `bytes_max` only determines the segment size: the caller must flush to keep the journal near
    /// that limit.
    pub fn begin(dir: &Path, found: &RecoveredJournal, bytes_max: u64) -> io::Result<Self> {
        let numbers = found.files.iter().map(|(name, _)| name.number);
        let mut pool = SegmentPool {
            next_number: numbers.max().map_or(1, |number| number + 1),
            ..SegmentPool::default()
        };
        for (name, last) in &found.files {
            // Fsync the recovered segment. Otherwise a power failure could leave a gap before the new
            // records.
            let file = File::open(name.path(dir))?;
            file.sync_all()?;
            pool.full.push(SealedSegment {
                name: *name,
                last: *last,
                bytes: file.metadata()?.len(),
                is_retired: false,
            });
        }
        Ok(Self {
            dir: dir.to_path_buf(),
            file_bytes: (bytes_max / FILES_MIN).clamp(GROWTH_BYTES_MIN, FILE_BYTES_MAX),
            identity: OnceLock::new(),
            writer: Mutex::new(Writer {
                current: None,
                last: found.last,
                written: found.last,
                durable: found.last,
                seen: found.last,
                has_failed: false,
            }),
            pool: Mutex::new(pool),
            recycling: Mutex::default(),
        })
    }

    /// Returns the sequence number of the last record.
    pub fn last(&self) -> u64 {
        self.writer().last
    }

    /// Describes a failure of this journal for the operator.
    pub fn describe(&self, error: &io::Error) -> String {
        format!(
            "the journal in {}: {error}. Check that directory and its disk, and start the node again, which \
             verifies that no write is missing",
            self.dir.display()
        )
    }

    /// Names the store in every segment from the next one on.
    pub fn set_identity(&self, identity: [u8; 16]) {
        self.identity.get_or_init(|| identity);
    }

    /// Appends a record. It is durable after the next [`sync`](Self::sync).
    pub fn append(&self, payload: &[u8]) -> io::Result<()> {
        let mut writer = self.writer();
        let is_full = |current: &ActiveSegment| current.end() >= self.file_bytes;
        if writer.current.as_ref().is_none_or(is_full) {
            self.rotate(&mut writer)?;
            if let Some(identity) = self.identity.get() {
                return writer.append(&owner::encode(payload, identity));
            }
        }
        writer.append(payload)
    }

    /// Writes out the buffer, without an fsync, if any record has been buffered since before the previous
    /// call. Call this periodically.
    pub fn write_idle_buffer(&self) -> io::Result<()> {
        // If the lock is taken, the writer thread is active. Try again on the next call.
        let Ok(mut writer) = self.writer.try_lock() else {
            return Ok(());
        };
        let last = writer.last;
        match writer.written < std::mem::replace(&mut writer.seen, last) {
            true => writer.write_out(),
            false => Ok(()),
        }
    }

    /// Writes out and fsyncs all records.
    pub fn sync(&self) -> io::Result<()> {
        self.writer().sync()
    }

    /// Seals the active segment and rotates to a spare or new one.
    fn rotate(&self, writer: &mut Writer) -> io::Result<()> {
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
        enable_direct_io(&file);
        let next = ActiveSegment {
            name,
            blocks: AlignedBuffer::default(),
            begin: 0,
            length: file.metadata()?.len(),
            file,
        };
        self.seal(writer);
        writer.current = Some(next);
        Ok(())
    }

    /// Seals the active segment, which must be fsynced.
    fn seal(&self, writer: &mut Writer) {
        if let Some(current) = writer.current.take() {
            self.pool().full.push(SealedSegment {
                name: current.name,
                last: writer.last,
                bytes: current.end(),
                is_retired: false,
            });
        }
    }

    /// Stops using all existing segments. [`recycle`](Self::recycle) deletes them once their records are
    /// flushed, and the next record goes to a new file.
    pub fn retire_all(&self) -> io::Result<()> {
        let _recycling = self.recycling();
        let mut writer = self.writer();
        writer.sync()?;
        self.seal(&mut writer);
        let mut pool = self.pool();
        let SegmentPool { full, spares, .. } = &mut *pool;
        full.extend(spares.drain(..).map(|(name, _)| SealedSegment {
            name,
            last: 0,
            bytes: 0,
            is_retired: true,
        }));
        full.iter_mut().for_each(|full| full.is_retired = true);
        Ok(())
    }

    /// Returns whether any segment from before [`retire_all`](Self::retire_all) still exists.
    pub fn has_retired_segments(&self) -> bool {
        let _recycling = self.recycling();
        self.pool().full.iter().any(|full| full.is_retired)
    }

    /// Recycles or deletes the sealed segments whose records are all flushed. `persisted` is the sequence
    /// number of the last flushed record.
    pub fn recycle(&self, persisted: u64) -> io::Result<()> {
        let _recycling = self.recycling();
        let mut free = Vec::new();
        self.pool().full.retain(|full| {
            let is_needed = full.last > persisted;
            if !is_needed {
                free.push((full.name.path(&self.dir), full.is_retired));
            }
            is_needed
        });
        for (old, is_retired) in free {
            if !old.try_exists()? {
                tracing::warn!(file = %old.display(), "a journal segment that is no longer needed is missing");
                continue;
            }
            if is_retired {
                fs::remove_file(old)?;
                // A power failure must not bring the file back.
                sync_dir(&self.dir)?;
                continue;
            }
            if self.pool().spares.len() >= SPARES_MAX {
                fs::remove_file(old)?;
                continue;
            }
            let name = self.pool().name()?;
            let path = name.path(&self.dir);
            fs::rename(old, &path)?;
            // Make the rename durable before reuse. The name holds the salt, without which the records are
            // unreadable.
            sync_dir(&self.dir)?;
            let file = File::options().write(true).open(path)?;
            self.pool().spares.push((name, file));
        }
        Ok(())
    }

    /// Returns whether any sealed segment exists.
    pub fn has_sealed_segments(&self) -> bool {
        !self.pool().full.is_empty()
    }

    /// Returns the total size of the sealed segments that are not yet recycled.
    pub fn sealed_bytes(&self) -> u64 {
        self.pool().full.iter().map(|full| full.bytes).sum()
    }

    fn writer(&self) -> MutexGuard<'_, Writer> {
        // Poisoning is harmless: the store acknowledges nothing after a failed write.
        self.writer.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn recycling(&self) -> MutexGuard<'_, ()> {
        self.recycling
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
    }

    fn pool(&self) -> MutexGuard<'_, SegmentPool> {
        // Poisoning is harmless: no critical section can leave a partial update.
        self.pool.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl SegmentPool {
    /// Generates a unique segment name.
    fn name(&mut self) -> io::Result<SegmentName> {
        let mut key = [0; 8];
        edge::fill_random(&mut key).map_err(io::Error::other)?;
        self.next_number += 1;
        Ok(SegmentName {
            number: self.next_number - 1,
            key: u64::from_be_bytes(key),
        })
    }
}

impl ActiveSegment {
    /// Returns the file offset of the next record.
    fn end(&self) -> u64 {
        self.begin + self.blocks.length() as u64
    }
}

impl Writer {
    fn append(&mut self, payload: &[u8]) -> io::Result<()> {
        let current = self.current.as_mut();
        let current = current.expect("a segment is opened before the first append");
        let record = Record {
            number: self.last + 1,
            durable: self.durable,
            payload,
        };
        current.blocks.push(&record.header(current.name.key));
        current.blocks.push(payload);
        self.last += 1;
        match current.blocks.length() > BUFFERED_BYTES_MAX {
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
        // Erasure fsyncs too, so the writer thread may not know of the failure yet.
        if self.has_failed {
            return Err(io::Error::other("an earlier fsync has failed"));
        }
        self.write_out()?;
        if let Some(current) = &self.current
            && self.durable < self.last
        {
            let synced = current.file.sync_data();
            self.has_failed = synced.is_err();
            synced?;
            self.durable = self.last;
        }
        Ok(())
    }
}

/// Enables direct I/O on `file` if the file system supports it at our block size. The journal is read only at
/// startup, so the page cache is of no use, and bypassing it makes an fsync cheaper.
fn enable_direct_io(file: &File) {
    let Ok(found) = statx(file, "", AtFlags::EMPTY_PATH, StatxFlags::DIOALIGN) else {
        return;
    };
    // The alignment is 0 if direct I/O is unsupported or the kernel does not report it.
    if (1..=BLOCK_BYTES).contains(&(found.stx_dio_offset_align as usize))
        && let Ok(flags) = fcntl_getfl(file)
    {
        // On failure, keep using buffered I/O.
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

    /// Small enough that segments rotate often.
    const BYTES_MAX: u64 = FILES_MIN * GROWTH_BYTES_MIN;

    fn begin(dir: &Path, persisted: u64) -> (Journal, Vec<Vec<u8>>) {
        let found = RecoveredJournal::scan(dir, persisted, None).unwrap();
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
        assert!(journal.has_sealed_segments() && journal.sealed_bytes() > 300_000);
        journal.recycle(39).unwrap();
        assert!(!journal.has_sealed_segments());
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

    #[test]
    fn a_failed_fsync_is_never_retried() {
        let dir = tempfile::tempdir().unwrap();
        let (journal, _) = begin(dir.path(), 0);
        journal.append(b"lost").unwrap();
        let swap = |file| {
            let mut writer = journal.writer();
            std::mem::replace(&mut writer.current.as_mut().unwrap().file, file)
        };
        // It accepts writes, and fails every fsync.
        let null = File::options().write(true).open("/dev/null").unwrap();
        let segment = swap(null);
        assert!(journal.retire_all().is_err());
        swap(segment);
        assert!(journal.sync().is_err());
    }

    /// If replay ignored this, a segment could be recycled although its last records were never flushed.
    #[test]
    fn a_disk_that_answers_differently_the_second_time_is_noticed() {
        let dir = tempfile::tempdir().unwrap();
        let (journal, _) = begin(dir.path(), 0);
        for number in 1..=3 {
            journal.append(&[number; 100]).unwrap();
        }
        journal.sync().unwrap();
        drop(journal);
        let found = RecoveredJournal::scan(dir.path(), 0, None).unwrap();
        let file = found.end();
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

    /// Payloads contain client data, and recycled segments contain stale records.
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
        while !journal.has_sealed_segments() {
            journal.append(&forged).unwrap();
        }
        let last = journal.last();
        journal.sync().unwrap();
        journal.recycle(last).unwrap();
        drop(journal);
        assert_eq!(begin(dir.path(), last).0.last(), last);
    }

    #[derive(Debug, Clone)]
    enum JournalAction {
        Append(usize),
        Sync,
        /// The maintenance thread runs twice.
        Idle,
        /// All records except this many of the newest are flushed.
        Release(u64),
        /// The process is killed and restarted.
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
                        journal.write_idle_buffer().unwrap();
                        journal.write_idle_buffer().unwrap();
                        kept = journal.last();
                    }
                    JournalAction::Release(lacking) => {
                        persisted = journal.last().saturating_sub(lacking).max(persisted);
                        journal.recycle(persisted).unwrap();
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
