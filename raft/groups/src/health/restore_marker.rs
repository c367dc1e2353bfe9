//! The file that marks a data directory until a restore into it has finished.

use std::fs;
use std::fs::File;
use std::io;
use std::path::Path;

use crate::api::StartError;

/// No node starts while its data directory has this file.
pub const MARKER: &str = "RESTORING";

/// # Errors
/// `UnfinishedRestore` if a restore into `dir` has failed or is still running.
pub fn check_finished(dir: &Path) -> Result<(), StartError> {
    match dir.join(MARKER).exists() {
        true => Err(StartError::UnfinishedRestore(dir.to_owned())),
        false => Ok(()),
    }
}

/// Lets a node start in `dir`, whose store is complete or has been replaced.
///
/// # Errors
/// If the directory cannot be written.
pub fn remove_marker(dir: &Path) -> io::Result<()> {
    match fs::remove_file(dir.join(MARKER)) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        removed => removed.and_then(|()| File::open(dir)?.sync_all()),
    }
}
