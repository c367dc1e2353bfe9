//! Changes a user's grant or ban.

use bincode::{BorrowDecode, Encode};

use super::{BanChange, BanRejection, ChangeBan, ChangeMember, DirectoryOp, State};
use crate::directory::rules::{self, Change, List, RuleRejection, Scope};
use crate::directory::{
    MEMBERS_LEVEL, NAME_BYTES_MAX, Object, RULES_LEVEL, USERNAME_BYTES_MAX, deletion, level,
    members, user_deletions,
};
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
    const LEAVES_TEXT: bool = false;

    fn is_within_limits(&self, rows: &dyn View) -> Result<bool, MachineError> {
        Ok(match level(rows)? >= MEMBERS_LEVEL {
            true => self.user.len() <= USERNAME_BYTES_MAX,
            false => self.user.len() <= NAME_BYTES_MAX,
        })
    }

    fn apply(&self, state: &mut State<'_, '_>) -> ApplyResult<Self> {
        // The deletion has removed the scope's rules, or will. A rule added now would stay forever.
        if let Some(object) = Object::of(self.scope)
            && deletion::is_deleted(state.rows, object)?
        {
            return Ok(Ok(()));
        }
        // A node that has not learned of the level yet must not bypass the waiting copies.
        if let (Scope::Channel(server, channel), Change::Ban(is_banned)) = (self.scope, self.change)
            && level(state.rows)? >= ChangeBan::LEVEL
        {
            let operation = ChangeBan {
                user: self.user,
                channel: (server, channel),
                change: BanChange::of(is_banned),
                now_ms: 0,
            };
            match operation.apply(state)? {
                Ok(_) => return Ok(Ok(())),
                Err(BanRejection::Rule(rejection)) => return Ok(Err(rejection)),
                // No copy waits for this user, and the sender makes its own.
                Err(BanRejection::Backlog) => {}
            }
        }
        if let Scope::Channel(server, channel) = self.scope
            && level(state.rows)? >= MEMBERS_LEVEL
        {
            let change = match self.change {
                Change::Grant(rights) => members::Change::Grant { rights, head: 0 },
                Change::Ban(is_banned) => members::Change::Ban(is_banned),
            };
            let operation = ChangeMember {
                user: self.user,
                channel: (server, channel),
                change,
            };
            return operation.apply(state);
        }
        // The user stays banned until the deletion ends. The list then decides.
        if let (Scope::All, Change::Ban(is_banned)) = (self.scope, self.change)
            && user_deletions::is_unfinished(state.rows, self.user)?
        {
            rules::set_listed(
                state.rows,
                List::Bans,
                Scope::All,
                self.user,
                is_banned.into(),
            );
            return Ok(Ok(()));
        }
        rules::change(state.rows, self.user, self.scope, self.change)
    }
}
