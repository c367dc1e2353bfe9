//! Bans a user from a channel. The ban is a log entry, so all replicas agree on the user's last message.
//!
//! Invariant: the head counts the ban rows, so a post to a channel without bans reads none.

use accord_types::Table;
use bincode::{BorrowDecode, Encode};

use super::{ChannelOp, State};
use crate::channel::keys;
use crate::codec;
use crate::directory::{CHECKED_LEVEL, RULES_LEVEL};
use crate::response::tag;
use crate::{ApplyResult, MachineError, NoRejection, Operation, View};

/// The whole value of a ban row. The key holds the user name.
pub(in crate::channel) const BAN_VERSION: u8 = 1;
const COPIED_VERSION: u8 = 1;

/// Bans a user or lifts the ban. From its feature level on, nodes send [`CopyBans`] instead.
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

/// Copies the directory's [ban changes](crate::directory::ban_copies) up to the number `through`. A copy that arrives
/// after a later one changes nothing.
#[derive(Debug, Clone, PartialEq, Eq, Encode, BorrowDecode)]
pub struct CopyBans<'a> {
    pub through: u64,
    pub bans: Vec<Ban<'a>>,
}

impl Operation for CopyBans<'_> {
    const LEVEL: u32 = CHECKED_LEVEL;
    type Output = ();
    type Rejection = NoRejection;
}

impl ChannelOp for CopyBans<'_> {
    fn apply(&self, state: &mut State<'_, '_>) -> ApplyResult<Self> {
        let row = state.rows.get(Table::State, &keys::copied_bans())?;
        let copied = row.map(|row| codec::decode_record::<u64>(COPIED_VERSION, &row));
        let copied = copied
            .transpose()
            .map_err(|_| MachineError::Row("copied bans"))?;
        if copied < Some(self.through) {
            for ban in &self.bans {
                let Ok(()) = ban.apply(state)?;
            }
            let row = codec::encode_record(COPIED_VERSION, &self.through);
            state.rows.put(Table::State, keys::copied_bans(), row);
        }
        Ok(Ok(()))
    }
}

impl State<'_, '_> {
    pub(super) fn is_banned(&self, user: &str) -> Result<bool, MachineError> {
        Ok(self.head.bans > 0 && self.rows.get(Table::State, &keys::ban(user))?.is_some())
    }
}
