//! Bans a user from a channel. The ban is a log entry, so all replicas agree on the user's last message.
//!
//! Invariant: the head counts the ban rows, so a post to a channel without bans reads none.

use accord_types::Table;
use bincode::{BorrowDecode, Encode};

use super::{ChannelOp, State};
use crate::channel::keys;
use crate::directory::RULES_LEVEL;
use crate::response::tag;
use crate::{ApplyResult, MachineError, NoRejection, Operation, View};

/// The whole value of a ban row. The key holds the user name.
pub(in crate::channel) const BAN_VERSION: u8 = 1;

/// Bans a user or lifts the ban.
#[derive(Debug, Clone, PartialEq, Eq, Encode, BorrowDecode)]
pub struct Ban<'a> {
    pub user: &'a str,
    pub is_banned: bool,
}

impl Operation for Ban<'_> {
    const LEVEL: u32 = RULES_LEVEL;
    const RELEASED_TAGS: &'static [u8] = &[tag::DONE];
    type Output = ();
    type Rejection = NoRejection;

    fn output_if_lost(&self) -> Option<()> {
        Some(())
    }
}

impl ChannelOp for Ban<'_> {
    fn apply(&self, state: &mut State<'_, '_>) -> ApplyResult<Self> {
        match (state.is_banned(self.user)?, self.is_banned) {
            (false, true) => {
                state
                    .rows
                    .put(Table::State, keys::ban(self.user), vec![BAN_VERSION]);
                state.head.bans += 1;
            }
            (true, false) => {
                state.rows.delete(Table::State, keys::ban(self.user));
                state.head.bans -= 1;
            }
            (true, true) | (false, false) => {}
        }
        Ok(Ok(()))
    }
}

impl State<'_, '_> {
    pub(super) fn is_banned(&self, user: &str) -> Result<bool, MachineError> {
        Ok(self.head.bans > 0 && self.rows.get(Table::State, &keys::ban(user))?.is_some())
    }
}
