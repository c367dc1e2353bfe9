//! Claims an empty data directory for a restore, and marks it until the restore has finished.

use std::fs;
use std::fs::File;
use std::io;
use std::path::Path;

use accord_storage as storage;

use super::RestoreError;
use super::RestoreOptions;
use crate::health::restore_marker::MARKER;
use crate::health::restore_marker::check_finished;
use crate::health::restore_marker::remove_marker;

/// The root of a new ext4 file system has this folder.
const IGNORED: &str = "lost+found";

/// Checks that `dir` is missing or empty, or holds only an unfinished restore.
///
/// # Errors
/// `NotEmpty`, or if the directory cannot be read.
pub fn check_empty(dir: &Path) -> Result<(), RestoreError> {
    let entries = match fs::read_dir(dir) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
        entries => entries.and_then(Iterator::collect::<io::Result<Vec<_>>>),
    };
    let entries = entries.map_err(|error| failed(dir, error))?;
    match entries.iter().all(|entry| entry.file_name() == IGNORED) || check_finished(dir).is_err() {
        true => Ok(()),
        false => Err(RestoreError::NotEmpty(dir.to_owned())),
    }
}

/// Marks the directory, and deletes the store of an earlier attempt.
pub(super) fn claim(options: &RestoreOptions) -> Result<(), RestoreError> {
    let dir = &options.data_dir;
    check_empty(dir)?;
    let marked = fs::create_dir_all(dir)
        .and_then(|()| File::create(dir.join(MARKER)))
        .and_then(|_| File::open(dir)?.sync_all());
    marked.map_err(|error| failed(dir, error))?;
    storage::set_aside(dir, &options.cluster, options.node, 0, true)?;
    Ok(())
}

pub(super) fn release(dir: &Path) -> Result<(), RestoreError> {
    remove_marker(dir).map_err(|error| failed(dir, error))
}

fn failed(dir: &Path, error: io::Error) -> RestoreError {
    RestoreError::Write(dir.to_owned(), error.to_string())
}
