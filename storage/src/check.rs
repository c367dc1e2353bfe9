//! Makes the checks of a start without opening the store, for `accord check`.

use std::fs::{File, TryLockError};
use std::path::Path;

use crate::damage::Ledger;
use crate::error::OpenError;
use crate::label::Label;
use crate::options::Options;
use crate::store::{DATABASE, find_mark};
use crate::{edge, engine};

/// Checks the existing store in `dir`, and changes no file. An open store passes, because its files are changing.
///
/// # Errors
/// The reason why a start would refuse the store.
pub fn check_store(dir: &Path, cluster: &str, node: u64) -> Result<(), OpenError> {
    check_store_with(&Options::for_inspection(dir, cluster, node))
}

/// Works like [`check_store`], for a start with `options`.
///
/// # Errors
/// The reason why that start would refuse the store.
pub fn check_store_with(options: &Options) -> Result<(), OpenError> {
    let dir = &options.dir;
    if is_open(dir) {
        return Ok(());
    }
    let mark = find_mark(options)?;
    let ledger = Ledger::decode(&edge::read_ledger(dir, &Label::of(options)));
    match engine::inspect(&dir.join(DATABASE), options, mark, &ledger) {
        // Holding the lock meanwhile would keep the node from starting.
        Err(error) if !is_open(dir) => Err(error),
        _ => Ok(()),
    }
}

fn is_open(dir: &Path) -> bool {
    File::open(dir.join(edge::LOCK))
        .is_ok_and(|lock| matches!(lock.try_lock_shared(), Err(TryLockError::WouldBlock)))
}
