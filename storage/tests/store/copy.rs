//! Copies of stores, which tests truncate, corrupt or open to simulate a crash.

use std::fs;
use std::io::ErrorKind;
use std::path::Path;

/// Copies a data directory. The copy of an open store matches what a process crash would leave.
pub fn copy_of(dir: &Path) -> tempfile::TempDir {
    // Every flush and compaction changes `CURRENT`. A copy that spans one could mix two sets of files.
    let current = || fs::read(dir.join("db/CURRENT")).ok();
    loop {
        let (before, copy) = (current(), copy_files(dir));
        if current() == before {
            return copy;
        }
    }
}

fn copy_files(dir: &Path) -> tempfile::TempDir {
    let copy = tempfile::tempdir().unwrap();
    // Copy the acknowledged mark first: the store may still be writing, and the mark must not be ahead of
    // the data.
    for folder in ["", "db", "journal"] {
        fs::create_dir_all(copy.path().join(folder)).unwrap();
        for file in fs::read_dir(dir.join(folder)).unwrap() {
            let path = file.unwrap().path();
            if path.is_file() {
                let name = Path::new(folder).join(path.file_name().unwrap());
                if let Err(error) = fs::copy(&path, copy.path().join(name)) {
                    // An open store deletes obsolete files in the background.
                    assert_eq!(error.kind(), ErrorKind::NotFound, "{}", path.display());
                }
            }
        }
    }
    copy
}
