//! The acknowledged mark: a separate file that holds the sequence number of the last fsynced journal record.
//!
//! A journal that was truncated between two records looks intact, and one truncated inside its last record
//! looks like a torn write after a crash. The mark detects both cases: a store that recovers to a lower
//! sequence number has lost acknowledged writes.
//!
//! Invariant: the mark is updated after the journal fsync and before the writes are acknowledged, so it is
//! never ahead of the durable data. The maintenance thread fsyncs the mark about once a second. A power
//! failure may leave an older mark, which only weakens the check.
//!
//! Updates alternate between two checksummed slots in different sectors, so a torn write leaves one slot
//! valid.
//!
//! Updates go through a memory mapping, because a `write` system call would change the file's modification
//! time. On ext4 without a file system journal, the next fsync of any file with a neighbouring inode, such as
//! a journal segment, would then have to write that inode block too.

use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use memmap2::MmapRaw;

/// The mark's file name in the data directory.
pub const NAME: &str = "acknowledged";

/// The size of a slot: a u64 sequence number, then a CRC-32 of [`DOMAIN`] and that number. Both are
/// big-endian.
const SLOT_BYTES: usize = 12;
/// The distance between the slots. Sector writes are atomic, and no sector is larger than this.
const SLOT_SPACING: usize = 4096;
const FILE_BYTES: usize = SLOT_SPACING + SLOT_BYTES;
/// A checksum prefix that keeps unrelated bytes, especially zeros, from passing as a valid slot.
const DOMAIN: &[u8] = b"accord acknowledged 1";

/// The mark of an open store. The writer thread updates it, and the maintenance thread fsyncs it.
pub struct Mark {
    dir: PathBuf,
    /// The file and its sequence number. The lock is not held during an fsync.
    current: Mutex<(Arc<Slots>, u64)>,
}

/// A mapped file.
struct Slots {
    file: File,
    map: MmapRaw,
    /// The number of updates so far. Its lowest bit selects the next slot.
    turns: AtomicU64,
    /// The number of updates covered by the last fsync.
    synced: AtomicU64,
}

/// The result of reading the mark file.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum MarkState {
    /// The file does not exist.
    Missing,
    /// The file contains no valid slot.
    Unreadable,
    /// All writes up to this sequence number were acknowledged.
    Upto(u64),
}

/// Reads the mark in `dir`.
///
/// # Errors
/// Fails on any I/O error other than a missing file.
pub fn find(dir: &Path) -> io::Result<MarkState> {
    match fs::read(dir.join(NAME)) {
        Ok(bytes) => Ok(decode(&bytes).map_or(MarkState::Unreadable, MarkState::Upto)),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(MarkState::Missing),
        Err(error) => Err(error),
    }
}

/// Creates the mark of a new store, with sequence number 0. Fsyncs the file and its directory, so that a
/// store with data always has a mark.
///
/// # Errors
/// Fails on an I/O error.
pub fn create(dir: &Path) -> io::Result<()> {
    let mut bytes = [0; FILE_BYTES];
    bytes[..SLOT_BYTES].copy_from_slice(&encode(0));
    fs::write(dir.join(NAME), bytes)?;
    File::open(dir.join(NAME))?.sync_all()?;
    File::open(dir)?.sync_all()
}

impl Mark {
    /// Opens the mark in `dir` and sets it to `sequence`, which must be durable and at least the stored
    /// value.
    ///
    /// # Errors
    /// Fails on an I/O error.
    pub fn open(dir: &Path, sequence: u64) -> io::Result<Self> {
        let slots = Slots::open(&dir.join(NAME), sequence)?;
        Ok(Self {
            dir: dir.to_path_buf(),
            current: Mutex::new((Arc::new(slots), sequence)),
        })
    }

    /// Deletes the mark in `dir`, and returns one that has no file there until [`renew`](Self::renew).
    ///
    /// # Errors
    /// Fails on an I/O error.
    pub fn detach(dir: &Path) -> io::Result<Self> {
        let path = dir.join(NAME);
        let temporary = path.with_extension("new");
        fs::write(&temporary, [0; FILE_BYTES])?;
        let slots = Slots::open(&temporary, 0)?;
        fs::remove_file(temporary)?;
        if path.try_exists()? {
            fs::remove_file(path)?;
        }
        File::open(dir)?.sync_all()?;
        Ok(Self {
            dir: dir.to_path_buf(),
            current: Mutex::new((Arc::new(slots), 0)),
        })
    }

    /// Records that all writes up to `sequence` are durable. The update survives a process crash immediately,
    /// and a power failure after [`sync`](Self::sync).
    pub fn write(&self, sequence: u64) {
        let mut current = self.current();
        current.0.write(sequence);
        current.1 = sequence;
    }

    /// Fsyncs the mark if it changed since the last fsync.
    ///
    /// # Errors
    /// Fails on an I/O error. Do not retry: a second fsync may falsely report success.
    pub fn sync(&self) -> io::Result<()> {
        let slots = Arc::clone(&self.current().0);
        slots.sync()
    }

    /// Replaces the file with a new one, atomically. Only one thread may call this at a time.
    ///
    /// # Errors
    /// Fails on an I/O error.
    pub fn renew(&self) -> io::Result<()> {
        let (path, sequence) = (self.dir.join(NAME), self.current().1);
        let temporary = path.with_extension("new");
        fs::write(&temporary, [0; FILE_BYTES])?;
        let mut slots = Arc::new(Slots::open(&temporary, sequence)?);
        let mut current = self.current();
        slots.write(current.1);
        fs::rename(temporary, path)?;
        std::mem::swap(&mut current.0, &mut slots);
        drop(current);
        File::open(&self.dir)?.sync_all()
    }

    fn current(&self) -> MutexGuard<'_, (Arc<Slots>, u64)> {
        // Poisoning is harmless: no critical section can leave a partial update.
        self.current.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Slots {
    fn open(path: &Path, sequence: u64) -> io::Result<Self> {
        let file = File::options().read(true).write(true).open(path)?;
        // Writing to the mapping past the end of the file would raise SIGBUS, as does writing to an
        // unreadable page.
        file.set_len(FILE_BYTES as u64)?;
        let mark = Self {
            map: MmapRaw::map_raw(&file)?,
            file,
            turns: AtomicU64::new(0),
            synced: AtomicU64::new(0),
        };
        // Initialize both slots, so that the next update can overwrite either one.
        mark.write(sequence);
        mark.write(sequence);
        mark.sync()?;
        Ok(mark)
    }

    /// Overwrites the older slot. Only one thread may call this at a time.
    #[expect(
        unsafe_code,
        reason = "a mutable slice must not alias memory that the kernel may read at any time"
    )]
    fn write(&self, sequence: u64) {
        let turn = self.turns.load(Ordering::Relaxed);
        let at = match turn % 2 {
            0 => 0,
            _ => SLOT_SPACING,
        };
        // SAFETY: The mapping is `FILE_BYTES` long, contains both slots, and lives as long as `self`. A byte
        // array needs no alignment, and nothing else in this process accesses the mapping.
        unsafe {
            let slot = self.map.as_mut_ptr().add(at).cast::<[u8; SLOT_BYTES]>();
            slot.write_volatile(encode(sequence));
        }
        self.turns.store(turn + 1, Ordering::Release);
    }

    fn sync(&self) -> io::Result<()> {
        let turns = self.turns.load(Ordering::Acquire);
        if self.synced.load(Ordering::Relaxed) != turns {
            self.file.sync_data()?;
            self.synced.store(turns, Ordering::Relaxed);
        }
        Ok(())
    }
}

pub fn encode(sequence: u64) -> [u8; SLOT_BYTES] {
    let mut slot = [0; SLOT_BYTES];
    slot[..8].copy_from_slice(&sequence.to_be_bytes());
    slot[8..].copy_from_slice(&checksum(sequence).to_be_bytes());
    slot
}

/// Returns the highest sequence number among the valid slots.
pub fn decode(bytes: &[u8]) -> Option<u64> {
    let slots = [Some(bytes), bytes.get(SLOT_SPACING..)];
    slots.into_iter().flatten().filter_map(decode_slot).max()
}

fn decode_slot(bytes: &[u8]) -> Option<u64> {
    let (sequence, rest) = bytes.split_first_chunk()?;
    let sequence = u64::from_be_bytes(*sequence);
    (*rest.first_chunk()? == checksum(sequence).to_be_bytes()).then_some(sequence)
}

fn checksum(sequence: u64) -> u32 {
    let mut hasher = crc32fast::Hasher::new();
    hasher.update(DOMAIN);
    hasher.update(&sequence.to_be_bytes());
    hasher.finalize()
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    #[test]
    fn golden() {
        // The expected checksum was computed independently, with Python's zlib.
        assert_eq!(encode(0x0102), [0, 0, 0, 0, 0, 0, 1, 2, 168, 178, 200, 111]);
    }

    #[test]
    fn the_newest_is_found_again() {
        let dir = tempfile::tempdir().unwrap();
        assert_eq!(find(dir.path()).unwrap(), MarkState::Missing);
        create(dir.path()).unwrap();
        assert_eq!(find(dir.path()).unwrap(), MarkState::Upto(0));
        let mark = Mark::open(dir.path(), 5).unwrap();
        for sequence in [6, 7, 100] {
            mark.write(sequence);
            assert_eq!(find(dir.path()).unwrap(), MarkState::Upto(sequence));
        }
        mark.sync().unwrap();
        assert_eq!(mark.current().0.synced.load(Ordering::Relaxed), 5);
        mark.renew().unwrap();
        assert_eq!(find(dir.path()).unwrap(), MarkState::Upto(100));
        mark.write(101);
        assert_eq!(find(dir.path()).unwrap(), MarkState::Upto(101));
    }

    #[test]
    fn a_torn_slot_leaves_the_one_before() {
        let dir = tempfile::tempdir().unwrap();
        create(dir.path()).unwrap();
        let mark = Mark::open(dir.path(), 5).unwrap();
        mark.write(6);
        mark.write(7);
        let path = dir.path().join(NAME);
        let whole = fs::read(&path).unwrap();
        for at in 0..SLOT_BYTES {
            let mut torn = whole.clone();
            torn[SLOT_SPACING + at] ^= 1;
            fs::write(&path, &torn).unwrap();
            assert_eq!(find(dir.path()).unwrap(), MarkState::Upto(6), "byte {at}");
            torn[at] ^= 1;
            fs::write(&path, &torn).unwrap();
            assert_eq!(
                find(dir.path()).unwrap(),
                MarkState::Unreadable,
                "byte {at}"
            );
        }
        fs::write(&path, [0; FILE_BYTES]).unwrap();
        assert_eq!(find(dir.path()).unwrap(), MarkState::Unreadable);
        fs::write(&path, b"").unwrap();
        assert_eq!(find(dir.path()).unwrap(), MarkState::Unreadable);
    }

    proptest! {
        #[test]
        fn a_slot_round_trips_and_shows_any_flipped_bit(sequence: u64, bit in 0..SLOT_BYTES * 8) {
            let mut slot = encode(sequence);
            prop_assert_eq!(decode_slot(&slot), Some(sequence));
            slot[bit / 8] ^= 1 << (bit % 8);
            prop_assert_eq!(decode_slot(&slot), None);
        }

        #[test]
        fn no_bytes_make_it_panic(bytes in proptest::collection::vec(any::<u8>(), 0..5_000)) {
            let _ = decode(&bytes);
        }
    }
}
