//! The file that records how far the rejoin of a data directory has come, so that a kill at any point loses nothing.
//!
//! The file is empty and its name holds the step, so it can be written on a full disk.

use std::fs;
use std::fs::File;
use std::io;
use std::path::Path;

use crate::api::StartError;

const PREFIX: &str = "REJOIN-";

/// A step of a rejoin. The number is the incarnation of the new store.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum RejoinStep {
    /// The running node has an empty store, which its peers refuse.
    Refused,
    /// The next start replaces the store, if it is still empty.
    Requested,
    /// The old store is being moved aside. Opening it would create files with the names of the moved ones.
    Moving(u64),
    /// The old store is being deleted.
    Deleting(u64),
    /// The old store is gone, and the new one may lack its incarnation.
    Creating(u64),
}

impl RejoinStep {
    /// Returns the latest step that `dir` records.
    pub fn read(dir: &Path) -> Option<RejoinStep> {
        all_in(dir).pop()
    }

    /// Records this step. A kill leaves either this step or the previous one in effect.
    ///
    /// # Errors
    /// If the directory cannot be written.
    pub fn write(self, dir: &Path) -> io::Result<()> {
        File::create(dir.join(self.file_name()))?;
        File::open(dir)?.sync_all()?;
        let earlier = all_in(dir).into_iter().filter(|step| *step < self);
        remove(dir, earlier)
    }

    /// Removes the record of this step and of all earlier ones.
    ///
    /// # Errors
    /// If the directory cannot be written.
    pub fn clear(self, dir: &Path) -> io::Result<()> {
        remove(dir, all_in(dir).into_iter().filter(|step| *step <= self))
    }

    /// Returns the new store's incarnation, once the old store may have changed.
    pub fn incarnation(self) -> Option<u64> {
        match self {
            Self::Refused | Self::Requested => None,
            Self::Moving(it) | Self::Deleting(it) | Self::Creating(it) => Some(it),
        }
    }

    fn file_name(self) -> String {
        match self {
            Self::Refused => format!("{PREFIX}refused"),
            Self::Requested => format!("{PREFIX}requested"),
            Self::Moving(incarnation) => format!("{PREFIX}moving-{incarnation}"),
            Self::Deleting(incarnation) => format!("{PREFIX}deleting-{incarnation}"),
            Self::Creating(incarnation) => format!("{PREFIX}creating-{incarnation}"),
        }
    }

    fn parse(file_name: &str) -> Option<RejoinStep> {
        let number = file_name.rsplit('-').next()?.parse().unwrap_or(0);
        let steps = [
            Self::Refused,
            Self::Requested,
            Self::Moving(number),
            Self::Deleting(number),
            Self::Creating(number),
        ];
        steps.into_iter().find(|step| step.file_name() == file_name)
    }
}

/// # Errors
/// `UnfinishedRejoin` if the store in `dir` is being replaced.
pub fn check_finished(dir: &Path) -> Result<(), StartError> {
    match RejoinStep::read(dir).and_then(RejoinStep::incarnation) {
        Some(_) => Err(StartError::UnfinishedRejoin(dir.to_owned())),
        None => Ok(()),
    }
}

/// Lists the recorded steps in order. Opening the store reports a directory that cannot be read.
fn all_in(dir: &Path) -> Vec<RejoinStep> {
    let entries = fs::read_dir(dir).into_iter().flatten().flatten();
    let mut steps: Vec<_> = entries
        .filter_map(|entry| RejoinStep::parse(entry.file_name().to_str()?))
        .collect();
    steps.sort_unstable();
    steps
}

/// Syncs after each file, so that no earlier step outlives a later one.
fn remove(dir: &Path, steps: impl Iterator<Item = RejoinStep>) -> io::Result<()> {
    for step in steps {
        match fs::remove_file(dir.join(step.file_name())) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            removed => removed.and_then(|()| File::open(dir)?.sync_all())?,
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn golden_names() {
        for (step, name) in [
            (RejoinStep::Refused, "REJOIN-refused"),
            (RejoinStep::Requested, "REJOIN-requested"),
            (RejoinStep::Moving(7), "REJOIN-moving-7"),
            (RejoinStep::Deleting(7), "REJOIN-deleting-7"),
            (RejoinStep::Creating(7), "REJOIN-creating-7"),
        ] {
            assert_eq!(step.file_name(), name);
            assert_eq!(RejoinStep::parse(name), Some(step));
        }
        for name in ["REJOINING", "REJOIN-moving-", "REJOIN-moving-7.bak", "db"] {
            assert_eq!(RejoinStep::parse(name), None);
        }
    }

    #[test]
    fn an_earlier_step_does_not_undo_a_later_one() {
        let folder = tempfile::tempdir().unwrap();
        let dir = folder.path();
        RejoinStep::Requested.write(dir).unwrap();
        RejoinStep::Refused.write(dir).unwrap();
        RejoinStep::Refused.clear(dir).unwrap();
        assert_eq!(RejoinStep::read(dir), Some(RejoinStep::Requested));
        RejoinStep::Moving(7).write(dir).unwrap();
        assert_eq!(all_in(dir), [RejoinStep::Moving(7)]);
        assert!(check_finished(dir).is_err());
    }
}
