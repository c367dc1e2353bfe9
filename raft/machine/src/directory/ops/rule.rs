//! Changes a user's grant or ban.

use bincode::{BorrowDecode, Encode};

use super::{DirectoryOp, State};
use crate::directory::rules::{self, Change, RuleRejection, Scope};
use crate::directory::{NAME_BYTES_MAX, Object, RULES_LEVEL, deletion};
use crate::response::tag;
use crate::{ApplyResult, MachineError, Operation, View};

/// Grants or revokes rights, or bans a user or lifts the ban.
#[derive(Debug, Clone, PartialEq, Eq, Encode, BorrowDecode)]
pub struct ChangeRule<'a> {
    pub user: &'a str,
    pub scope: Scope,
    pub change: Change,
}

impl Operation for ChangeRule<'_> {
    const LEVEL: u32 = RULES_LEVEL;
    const RELEASED_TAGS: &'static [u8] = &[tag::DONE, tag::TOO_MANY_RULES];
    type Output = ();
    type Rejection = RuleRejection;
}

impl DirectoryOp for ChangeRule<'_> {
    fn is_within_limits(&self, _: &dyn View) -> Result<bool, MachineError> {
        Ok(self.user.len() <= NAME_BYTES_MAX)
    }

    fn apply(&self, state: &mut State<'_, '_>) -> ApplyResult<Self> {
        // The deletion has removed the scope's rules, or will. A rule added now would stay forever.
        if let Some(object) = Object::of(self.scope)
            && deletion::is_deleted(state.rows, object)?
        {
            return Ok(Ok(()));
        }
        rules::change(state.rows, self.user, self.scope, self.change)
    }
}
