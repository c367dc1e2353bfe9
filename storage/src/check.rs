//! Makes the checks of a start without opening the store, for `accord check`.

use std::fs::{File, TryLockError};
use std::path::Path;

use crate::damage::{Ledger, ledger};
use crate::error::OpenError;
use crate::options::Options;
use crate::store::DATABASE;
use crate::{edge, engine, mark};

/// Checks the existing store in `dir`, and changes no file. An open store passes, because its files are changing.
///
/// # Errors
/// The reason why a start would refuse the store.
pub fn check_store(dir: &Path, cluster: &str, node: u64) -> Result<(), OpenError> {
    if is_open(dir) {
        return Ok(());
    }
    let mark = mark::find(dir).map_err(|source| OpenError::Io {
        path: dir.to_path_buf(),
        source,
    })?;
    let ledger = Ledger::decode(&edge::read_file(dir, ledger::NAME));
    let options = Options::for_inspection(dir, cluster, node);
    match engine::inspect(&dir.join(DATABASE), &options, mark, &ledger) {
        // Holding the lock meanwhile would keep the node from starting.
        Err(error) if !is_open(dir) => Err(error),
        _ => Ok(()),
    }
}

fn is_open(dir: &Path) -> bool {
    File::open(dir.join(edge::LOCK))
        .is_ok_and(|lock| matches!(lock.try_lock_shared(), Err(TryLockError::WouldBlock)))
}
