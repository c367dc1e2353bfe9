//! Requests the deletion of a user's data, and records its progress. Only the request holds the user's name.

use bincode::{BorrowDecode, Encode};

use super::{DirectoryOp, State};
use crate::directory::user_deletions::{self, Removed, UserDeletionRejection};
use crate::directory::{PEOPLE_LEVEL, USERNAME_BYTES_MAX};
use crate::{ApplyResult, MachineError, NoRejection, Operation, Response, ScanCursor, View};

/// Queues a deletion, removes the display name, and bans the user until the deletion has finished. A repeat changes
/// nothing until then.
#[derive(Debug, Clone, PartialEq, Eq, Encode, BorrowDecode)]
pub struct DeleteUser<'a> {
    pub user: &'a str,
}

impl Operation for DeleteUser<'_> {
    const LEVEL: u32 = PEOPLE_LEVEL;
    type Output = ();
    type Rejection = UserDeletionRejection;

    fn frees_space(&self) -> bool {
        true
    }
}

impl DirectoryOp for DeleteUser<'_> {
    fn is_within_limits(&self, _: &dyn View) -> Result<bool, MachineError> {
        Ok(self.user.len() <= USERNAME_BYTES_MAX)
    }

    fn apply(&self, state: &mut State<'_, '_>) -> ApplyResult<Self> {
        user_deletions::request(state.rows, self.user, state.head.clock_ms)
    }
}

/// A step of the deletions. One that is outdated changes nothing.
#[derive(Debug, Clone, PartialEq, Eq, Encode, BorrowDecode)]
pub enum ContinueUserDeletion {
    /// Boxed, to keep the commands small.
    Scanned(Box<Scanned>),
    /// Removes the next rows of the directory, and finally ends the deletion.
    RemoveRows,
    /// Every node has erased what the deletions up to this number have removed.
    Erased { through: u64 },
}

/// A range of channels that no longer holds the user's data.
#[derive(Debug, Clone, PartialEq, Eq, Encode, BorrowDecode)]
pub struct Scanned {
    pub number: u64,
    pub from: ScanCursor,
    /// `None` after the last channel.
    pub to: Option<ScanCursor>,
    pub removed: Removed,
}

impl Operation for ContinueUserDeletion {
    const LEVEL: u32 = PEOPLE_LEVEL;
    type Output = ();
    type Rejection = NoRejection;

    fn frees_space(&self) -> bool {
        true
    }
}

impl DirectoryOp for ContinueUserDeletion {
    fn leaves_text(&self, _: &Response) -> bool {
        !matches!(self, Self::Scanned(_) | Self::Erased { .. })
    }

    fn apply(&self, state: &mut State<'_, '_>) -> ApplyResult<Self> {
        match self {
            Self::Scanned(it) => {
                user_deletions::record_scan(state.rows, it.number, (it.from, it.to), it.removed)
            }
            Self::RemoveRows => user_deletions::advance(state.rows, state.head.clock_ms),
            Self::Erased { through } => user_deletions::record_erasure(state.rows, *through),
        }
        .map(Ok)
    }
}
