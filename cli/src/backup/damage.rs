//! Records damage in the target, so that no later command relies on the damaged backup.
//!
//! The record is an empty file that is named after the backup's folder. A damaged manifest needs none, because every
//! command reads all manifests. A restore ignores the records: it checks each file that it reads.

use super::history::History;
use super::manifest::Manifest;
use super::target::Target;
use crate::error::Error;
use crate::output::note;

const SUFFIX: &str = ".damaged";

pub fn marker(folder: &str) -> String {
    format!("{folder}{SUFFIX}")
}

/// Returns the backup's folder, if `name` is that of a marker.
pub fn marked_folder(name: &str) -> Option<&str> {
    let folder = name.strip_suffix(SUFFIX)?;
    Manifest::number_of_folder(folder).map(|_| folder)
}

/// Marks the backup whose file `error` reports as damaged or missing. Does nothing for other errors.
pub fn record(target: &Target, error: &Error) {
    let Some((folder, _)) = error.damaged_file().and_then(|name| name.split_once('/')) else {
        return;
    };
    let is_kept = Manifest::number_of_folder(folder).is_some_and(|it| !is_pruned(target, it));
    if is_kept
        && target.read(&marker(folder)).is_err()
        && let Err(error) = target.write(&marker(folder), &[])
    {
        note(&format!(
            "the damage was not recorded, so run `accord backup create --full`: {error}"
        ));
    }
}

/// Records the damage that has stopped a restore or an export, and names another backup to try.
pub fn record_and_advise(target: &Target, error: &Error) {
    if error.damaged_file().is_none() {
        return;
    }
    record(target, error);
    if let Ok(history) = History::read(target)
        && let Some(number) = history
            .numbers()
            .rfind(|it| history.sound_chain(*it).is_ok())
    {
        note(&format!(
            "the newest backup without known damage is --backup {number}"
        ));
    }
}

/// Whether a concurrent prune has deleted the backup. It deletes the manifest before the other files.
pub fn is_pruned(target: &Target, number: u64) -> bool {
    target
        .list()
        .is_ok_and(|names| !names.contains(&Manifest::name(number)))
}
