//! Records the cluster's backups, and ends the pause after a restore (docs/adr/0042).

use bincode::{BorrowDecode, Decode, Encode};

use super::{DirectoryOp, State};
use crate::directory::{BACKUP_LEVEL, get, keys, put};
use crate::{ApplyResult, MachineError, NoRejection, Operation, Overlay, View};

const VERSION: u8 = 1;

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Encode, Decode)]
pub struct Backups {
    /// A random number that tells this cluster from every other, including one that was restored from it.
    pub cluster_id: Option<u64>,
    /// The start of the newest finished backup, in Unix milliseconds.
    pub newest_ms: Option<u64>,
    /// Whether jobs, schedules and retention wait for the operator. Only a restore sets this.
    pub is_paused: bool,
}

impl Backups {
    /// # Errors
    /// If the rows cannot be read.
    pub fn of(view: &dyn View) -> Result<Backups, MachineError> {
        Ok(get(view, &keys::backups(), VERSION, "backups")?.unwrap_or_default())
    }

    pub(in crate::directory) fn store(self, rows: &mut Overlay<'_>) {
        put(rows, keys::backups(), VERSION, &self);
    }
}

/// Changes [`Backups`]. Each variant is idempotent.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, BorrowDecode)]
pub enum RecordBackup {
    /// Sets the cluster's id, unless it has one.
    Identify(u64),
    /// The backup that began at this time has finished.
    Finish(u64),
    Resume,
}

impl Operation for RecordBackup {
    const LEVEL: u32 = BACKUP_LEVEL;
    type Output = ();
    type Rejection = NoRejection;

    /// Operators take a backup before they delete data from full disks, and retention needs the resume.
    fn frees_space(&self) -> bool {
        true
    }
}

impl DirectoryOp for RecordBackup {
    const LEAVES_TEXT: bool = false;

    fn apply(&self, state: &mut State<'_, '_>) -> ApplyResult<Self> {
        let mut backups = Backups::of(state.rows)?;
        match *self {
            RecordBackup::Identify(id) => backups.cluster_id = backups.cluster_id.or(Some(id)),
            RecordBackup::Finish(began_ms) => {
                // A time in the future would silence the alert on the age of the last backup.
                let began_ms = began_ms.min(state.head.clock_ms);
                backups.newest_ms = backups.newest_ms.max(Some(began_ms));
            }
            RecordBackup::Resume => backups.is_paused = false,
        }
        backups.store(state.rows);
        Ok(Ok(()))
    }
}
