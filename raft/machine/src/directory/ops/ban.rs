//! Changes a channel ban, and tracks its copy in the channel's log.

use bincode::{BorrowDecode, Decode, Encode};

use super::{ChangeMember, DirectoryOp, State};
use crate::directory::members::{Change, ChannelIds};
use crate::directory::{CHECKED_LEVEL, RuleRejection, USERNAME_BYTES_MAX, ban_copies, visibility};
use crate::{ApplyResult, MachineError, NoRejection, Operation, View};

/// Changes a user's ban in a channel, and records that the channel needs a copy. It is idempotent.
#[derive(Debug, Clone, PartialEq, Eq, Encode, BorrowDecode)]
pub struct ChangeBan<'a> {
    pub user: &'a str,
    pub channel: ChannelIds,
    pub change: BanChange,
    pub now_ms: u64,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, Decode)]
pub enum BanChange {
    Ban,
    Lift,
    /// Removes only the channel's copy, so that an import can write the user's history.
    AllowImport,
}

impl BanChange {
    #[must_use]
    pub fn of(is_banned: bool) -> BanChange {
        if is_banned {
            BanChange::Ban
        } else {
            BanChange::Lift
        }
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, Decode)]
pub enum BanRejection {
    Rule(RuleRejection),
    /// Too many earlier changes have not reached the channel.
    Backlog,
}

impl Operation for ChangeBan<'_> {
    const LEVEL: u32 = CHECKED_LEVEL;
    /// The channel's group, unless the channel was deleted.
    type Output = Option<u64>;
    type Rejection = BanRejection;
}

impl DirectoryOp for ChangeBan<'_> {
    const LEAVES_TEXT: bool = false;

    fn is_within_limits(&self, _: &dyn View) -> Result<bool, MachineError> {
        Ok(self.user.len() <= USERNAME_BYTES_MAX)
    }

    fn apply(&self, state: &mut State<'_, '_>) -> ApplyResult<Self> {
        let Some(found) = visibility::find(state.rows, &self.channel.0, &self.channel.1)? else {
            return Ok(Ok(None));
        };
        let (group, is_banned) = (found.channel.group, self.change == BanChange::Ban);
        let copies =
            ban_copies::with_change(state.rows, group, (self.user, is_banned), self.now_ms)?;
        let Some(copies) = copies else {
            return Ok(Err(BanRejection::Backlog));
        };
        if self.change != BanChange::AllowImport {
            let rule = ChangeMember {
                user: self.user,
                channel: self.channel,
                change: Change::Ban(is_banned),
            };
            if let Err(rejection) = rule.apply(state)? {
                return Ok(Err(BanRejection::Rule(rejection)));
            }
        }
        ban_copies::store(state.rows, group, &copies)?;
        Ok(Ok(Some(group)))
    }
}

/// Records that a channel has the changes up to the number `through`, or no longer exists.
#[derive(Debug, Clone, PartialEq, Eq, Encode, BorrowDecode)]
pub struct FinishBanCopies {
    pub group: u64,
    pub through: u64,
}

impl Operation for FinishBanCopies {
    const LEVEL: u32 = CHECKED_LEVEL;
    type Output = ();
    type Rejection = NoRejection;
}

impl DirectoryOp for FinishBanCopies {
    const LEAVES_TEXT: bool = false;

    fn apply(&self, state: &mut State<'_, '_>) -> ApplyResult<Self> {
        let mut copies = ban_copies::of(state.rows, self.group)?;
        if copies.first().is_some_and(|it| it.number <= self.through) {
            copies.retain(|it| it.number > self.through);
            ban_copies::store(state.rows, self.group, &copies)?;
        }
        Ok(Ok(()))
    }
}
