//! Blocks a user, or lifts the block.

use bincode::{BorrowDecode, Encode};

use super::{DirectoryOp, State};
use crate::directory::{PEOPLE_LEVEL, RuleRejection, USERNAME_BYTES_MAX, blocks};
use crate::{ApplyResult, MachineError, Operation, Response, View};

/// Sets or lifts a block. It is idempotent.
#[derive(Debug, Clone, PartialEq, Eq, Encode, BorrowDecode)]
pub struct SetBlock<'a> {
    pub blocker: &'a str,
    pub blocked: &'a str,
    pub is_on: bool,
}

impl Operation for SetBlock<'_> {
    const LEVEL: u32 = PEOPLE_LEVEL;
    type Output = ();
    type Rejection = RuleRejection;
}

impl DirectoryOp for SetBlock<'_> {
    fn leaves_text(&self, _: &Response) -> bool {
        !self.is_on
    }

    fn is_within_limits(&self, _: &dyn View) -> Result<bool, MachineError> {
        Ok(self.blocker.len().max(self.blocked.len()) <= USERNAME_BYTES_MAX)
    }

    fn apply(&self, state: &mut State<'_, '_>) -> ApplyResult<Self> {
        blocks::set(state.rows, self.blocker, self.blocked, self.is_on)
    }
}
