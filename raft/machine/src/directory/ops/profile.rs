//! The display names of users, which their tokens supply.

use bincode::{BorrowDecode, Decode, Encode};

use super::{DirectoryOp, State};
use crate::directory::{
    MEMBERS_LEVEL, NAME_BYTES_MAX, USERNAME_BYTES_MAX, get, keys, put, user_deletions,
};
use crate::{ApplyResult, MachineError, NoRejection, Operation, View};

const VERSION: u8 = 1;

#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct Profile {
    pub display_name: String,
    /// The time at which the token with this name was issued, in Unix milliseconds.
    pub issued_ms: u64,
}

impl Profile {
    /// # Errors
    /// If the rows cannot be read.
    pub fn of(view: &dyn View, user: &str) -> Result<Option<Profile>, MachineError> {
        get(view, &keys::profile(user), VERSION, "profile")
    }
}

/// Sets a user's display name, unless a newer token has set it, or a later deletion has removed it.
#[derive(Debug, Clone, PartialEq, Eq, Encode, BorrowDecode)]
pub struct SetDisplayName<'a> {
    pub user: &'a str,
    pub display_name: &'a str,
    pub issued_ms: u64,
}

impl SetDisplayName<'_> {
    /// Whether the operation would change the stored profile.
    #[must_use]
    pub fn changes(&self, stored: Option<&Profile>) -> bool {
        stored
            .is_none_or(|it| it.display_name != self.display_name && it.issued_ms <= self.issued_ms)
    }
}

impl Operation for SetDisplayName<'_> {
    const LEVEL: u32 = MEMBERS_LEVEL;
    type Output = ();
    type Rejection = NoRejection;
}

impl DirectoryOp for SetDisplayName<'_> {
    fn is_within_limits(&self, _: &dyn View) -> Result<bool, MachineError> {
        Ok(self.user.len() <= USERNAME_BYTES_MAX && self.display_name.len() <= NAME_BYTES_MAX)
    }

    fn apply(&self, state: &mut State<'_, '_>) -> ApplyResult<Self> {
        if self.changes(Profile::of(state.rows, self.user)?.as_ref())
            && !user_deletions::outdates_token(state.rows, self.user, self.issued_ms)?
        {
            let profile = Profile {
                display_name: self.display_name.to_owned(),
                issued_ms: self.issued_ms,
            };
            put(state.rows, keys::profile(self.user), VERSION, &profile);
        }
        Ok(Ok(()))
    }
}
