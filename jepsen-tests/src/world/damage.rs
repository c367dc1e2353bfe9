//! Damage to the journal or manifest of a node that does not run: a flipped bit, a cut tail.

use std::fs::{File, OpenOptions};
use std::io;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use crate::rng::Rng;

/// Where the product keeps its database and its write-ahead log, below a node's data directory.
pub(super) const DATABASE: &str = "db";
const JOURNAL: &str = "journal";

/// Log files are used again, and what an earlier use has left further back is worth nothing. So many bytes
/// at the beginning belong to a record of this use.
const CURRENT_BYTES: u64 = 64;

/// Which of a database's files.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Target {
    /// Write-ahead log.
    Wal,
    Manifest,
}

impl Target {
    fn matches(self, path: &Path) -> bool {
        match self {
            Self::Wal => path
                .parent()
                .is_some_and(|folder| folder.ends_with(JOURNAL)),
            // A kill during a flush can leave a second MANIFEST, which no start reads.
            Self::Manifest => std::fs::read_to_string(path.with_file_name("CURRENT"))
                .is_ok_and(|current| current.trim_end() == shown(path)),
        }
    }

    /// What to damage instead when there is no such file yet: every database has a manifest.
    fn instead(self) -> [Self; 2] {
        match self {
            Self::Wal => [Self::Wal, Self::Manifest],
            Self::Manifest => [Self::Manifest, Self::Wal],
        }
    }
}

/// Flips one bit somewhere in one such file; what was done, for a reader.
pub fn flip(data_dir: &Path, target: Target, rng: &mut Rng) -> io::Result<String> {
    let (path, length) = choose(data_dir, target)?;
    let file = OpenOptions::new().read(true).write(true).open(&path)?;
    let mut at = rng.below(length);
    if Target::Manifest.matches(&path) {
        at = outside_framing(&std::fs::read(&path)?, at as usize) as u64;
    }
    let bit = rng.below(8);
    let mut byte = [0];
    file.read_exact_at(&mut byte, at)?;
    byte[0] ^= 1 << bit;
    file.write_all_at(&byte, at)?;
    file.sync_all()?;
    Ok(format!(
        "bit {bit} of byte {at} of {length} flipped in {}",
        shown(&path)
    ))
}

/// Moves a position from a MANIFEST record's length or type to its checksum. A last record whose length has grown looks
/// like an interrupted write, which a start need not refuse. The store's own tests cover that.
fn outside_framing(manifest: &[u8], at: usize) -> usize {
    let mut record = 0;
    while let Some(&[_, _, _, _, low, high, _]) = manifest.get(record..record + 7) {
        if (record + 4..record + 7).contains(&at) {
            return record;
        }
        record += 7 + usize::from(u16::from_le_bytes([low, high]));
    }
    at
}

/// Cuts the tail off one such file: a tenth to nine tenths of it.
pub fn cut(data_dir: &Path, target: Target, rng: &mut Rng) -> io::Result<String> {
    let (path, length) = choose(data_dir, target)?;
    let left = length * (1 + rng.below(9)) / 10;
    let file = File::options().write(true).open(&path)?;
    file.set_len(left)?;
    file.sync_all()?;
    Ok(format!(
        "{} cut from {length} to {left} bytes",
        shown(&path)
    ))
}

/// A file that is not empty, and its length. Of several logs the one that was written to last: the others
/// may be obsolete, and only wait to be used again.
fn choose(data_dir: &Path, target: Target) -> io::Result<(PathBuf, u64)> {
    let mut files = Vec::new();
    for folder in [DATABASE, JOURNAL] {
        let folder = data_dir.join(folder);
        for entry in std::fs::read_dir(&folder).into_iter().flatten() {
            let path = entry?.path();
            let length = match Target::Wal.matches(&path) {
                true => written(&path)?.min(CURRENT_BYTES),
                false => path.metadata()?.len(),
            };
            if length > 0 {
                files.push((path.metadata()?.modified()?, path, length));
            }
        }
    }
    for kind in target.instead() {
        let mut fitting: Vec<_> = files.iter().filter(|file| kind.matches(&file.1)).collect();
        // The same seed chooses the same file, whenever they were written.
        fitting.sort_by_key(|(_, path, _)| path);
        let chosen = fitting.into_iter().max_by_key(|(modified, _, _)| modified);
        if let Some((_, path, length)) = chosen {
            return Ok((path.clone(), *length));
        }
    }
    Err(io::Error::other("the node has no files to damage"))
}

/// How much of a log has been written: a file is lengthened with zeros ahead of that.
pub(super) fn written(log: &Path) -> io::Result<u64> {
    let bytes = std::fs::read(log)?;
    let last = bytes.iter().rposition(|byte| *byte != 0);
    Ok(last.map_or(0, |last| last as u64 + 1))
}

fn shown(path: &Path) -> String {
    let name = path.file_name().unwrap_or_default();
    name.to_string_lossy().into_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Files of ones, each followed by as many zeros.
    fn store(files: &[(&str, usize)]) -> tempfile::TempDir {
        let directory = tempfile::tempdir().unwrap();
        for folder in [DATABASE, JOURNAL] {
            std::fs::create_dir(directory.path().join(folder)).unwrap();
        }
        for (name, length) in files {
            let bytes = [vec![0xff; *length], vec![0; *length]].concat();
            std::fs::write(directory.path().join(name), bytes).unwrap();
        }
        directory
    }

    fn read(directory: &tempfile::TempDir, name: &str) -> Vec<u8> {
        std::fs::read(directory.path().join(name)).unwrap()
    }

    #[test]
    fn one_bit_of_what_the_newest_log_holds_flips() {
        let (old, new) = ("journal/0000000009.log", "journal/0000000004.log");
        for seed in 0..20 {
            let data = store(&[(old, 2000), ("db/LOG", 5000)]);
            let earlier = std::time::SystemTime::UNIX_EPOCH;
            let file = File::options().write(true).open(data.path().join(old));
            file.unwrap().set_modified(earlier).unwrap();
            std::fs::write(
                data.path().join(new),
                [vec![0xff; 900], vec![0; 900]].concat(),
            )
            .unwrap();
            let said = flip(data.path(), Target::Wal, &mut Rng::new(seed)).unwrap();
            assert!(said.contains("0000000004.log"), "{said}");
            let bytes = read(&data, new);
            let zeros = |bytes: &[u8]| bytes.iter().map(|byte| byte.count_zeros()).sum::<u32>();
            assert_eq!((zeros(&bytes[..64]), zeros(&bytes[64..900])), (1, 0));
        }
    }

    #[test]
    fn a_cut_leaves_the_beginning() {
        for seed in 0..50 {
            let data = store(&[
                ("journal/0000000004.log", 1000),
                ("journal/0000000009.log", 0),
            ]);
            cut(data.path(), Target::Wal, &mut Rng::new(seed)).unwrap();
            let left = read(&data, "journal/0000000004.log").len();
            assert!((6..=57).contains(&left), "{left}");
        }
    }

    #[test]
    fn without_a_log_the_current_manifest_is_damaged() {
        let data = store(&[
            ("db/MANIFEST-000005", 100),
            ("db/MANIFEST-000006", 100),
            ("journal/0000000004.log", 0),
        ]);
        std::fs::write(data.path().join("db/CURRENT"), "MANIFEST-000005\n").unwrap();
        let said = flip(data.path(), Target::Wal, &mut Rng::new(3)).unwrap();
        assert!(said.contains("MANIFEST-000005"), "{said}");
        let empty = store(&[]);
        assert!(flip(empty.path(), Target::Wal, &mut Rng::new(3)).is_err());
    }
}
