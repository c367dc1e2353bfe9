//! Adds and removes the members of a server, and manages its invitations. All of these operations are idempotent.

use bincode::{BorrowDecode, Decode, Encode};

use super::{DirectoryOp, State};
use crate::directory::invites::{self, AcceptRejection, CodeHash, INVITES_MAX, Invite};
use crate::directory::tasks::{self, Unfinished};
use crate::directory::{PEOPLE_LEVEL, USERNAME_BYTES_MAX, has_server, server_members};
use crate::{ApplyResult, MachineError, NoRejection, Operation, View};

#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, Decode)]
pub enum ServerMemberRejection {
    NoSuchServer,
    /// The user has reached [`GRANTS_MAX`](crate::directory::rules::GRANTS_MAX).
    TooManyServers,
    /// The server has [`INVITES_MAX`] invitations that can still be used.
    TooManyInvites,
}

#[derive(Debug, Clone, PartialEq, Eq, Encode, BorrowDecode)]
pub struct AddToServer<'a> {
    pub server: [u8; 16],
    pub user: &'a str,
}

impl Operation for AddToServer<'_> {
    const LEVEL: u32 = PEOPLE_LEVEL;
    type Output = ();
    type Rejection = ServerMemberRejection;
}

impl DirectoryOp for AddToServer<'_> {
    const LEAVES_TEXT: bool = false;

    fn is_within_limits(&self, _: &dyn View) -> Result<bool, MachineError> {
        Ok(self.user.len() <= USERNAME_BYTES_MAX)
    }

    fn apply(&self, state: &mut State<'_, '_>) -> ApplyResult<Self> {
        if !has_server(state.rows, &self.server)? {
            return Ok(Err(ServerMemberRejection::NoSuchServer));
        }
        let added = server_members::add(state.rows, self.user, self.server)?;
        Ok(added.map_err(|_| ServerMemberRejection::TooManyServers))
    }
}

/// Ends a user's grants and memberships in a server and all its channels. Bans stay.
#[derive(Debug, Clone, PartialEq, Eq, Encode, BorrowDecode)]
pub struct RemoveFromServer<'a> {
    pub server: [u8; 16],
    pub user: &'a str,
}

impl Operation for RemoveFromServer<'_> {
    const LEVEL: u32 = PEOPLE_LEVEL;
    type Output = ();
    type Rejection = NoRejection;

    fn frees_space(&self) -> bool {
        true
    }
}

impl DirectoryOp for RemoveFromServer<'_> {
    fn is_within_limits(&self, _: &dyn View) -> Result<bool, MachineError> {
        Ok(self.user.len() <= USERNAME_BYTES_MAX)
    }

    fn apply(&self, state: &mut State<'_, '_>) -> ApplyResult<Self> {
        server_members::remove(state.rows, self.user, self.server, state.head.clock_ms).map(Ok)
    }
}

/// Rewrites the next relations that a removal has ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, BorrowDecode)]
pub struct ContinueRemoval;

impl Operation for ContinueRemoval {
    const LEVEL: u32 = PEOPLE_LEVEL;
    type Output = ();
    type Rejection = NoRejection;

    fn frees_space(&self) -> bool {
        true
    }
}

impl DirectoryOp for ContinueRemoval {
    fn apply(&self, state: &mut State<'_, '_>) -> ApplyResult<Self> {
        server_members::continue_removal(state.rows).map(Ok)
    }
}

/// Records that every channel of a server has carried out its tasks up to a number.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, BorrowDecode)]
pub struct FinishTasks(pub Unfinished);

impl Operation for FinishTasks {
    const LEVEL: u32 = PEOPLE_LEVEL;
    type Output = ();
    type Rejection = NoRejection;

    fn frees_space(&self) -> bool {
        true
    }
}

impl DirectoryOp for FinishTasks {
    fn apply(&self, state: &mut State<'_, '_>) -> ApplyResult<Self> {
        tasks::finish(state.rows, self.0, state.head.clock_ms).map(Ok)
    }
}

/// Stores an invitation. In a full list, it replaces the oldest one that has expired or is used up.
#[derive(Debug, Clone, PartialEq, Eq, Encode, BorrowDecode)]
pub struct CreateInvite {
    pub server: [u8; 16],
    pub invite: Invite,
}

impl Operation for CreateInvite {
    const LEVEL: u32 = PEOPLE_LEVEL;
    type Output = ();
    type Rejection = ServerMemberRejection;
}

impl DirectoryOp for CreateInvite {
    const LEAVES_TEXT: bool = false;

    fn is_within_limits(&self, _: &dyn View) -> Result<bool, MachineError> {
        let creator = self.invite.created_by.as_ref();
        Ok(creator.is_none_or(|user| user.len() <= USERNAME_BYTES_MAX))
    }

    fn apply(&self, state: &mut State<'_, '_>) -> ApplyResult<Self> {
        if !has_server(state.rows, &self.server)? {
            return Ok(Err(ServerMemberRejection::NoSuchServer));
        }
        let all = invites::list(state.rows, self.server)?;
        if all.iter().any(|it| it.hash == self.invite.hash) {
            return Ok(Ok(()));
        }
        if all.len() >= INVITES_MAX {
            let now_ms = state.head.clock_ms;
            let ended = all.iter().filter(|it| it.check_usable(now_ms).is_err());
            let Some(oldest) = ended.min_by_key(|it| it.created_ms) else {
                return Ok(Err(ServerMemberRejection::TooManyInvites));
            };
            invites::remove(state.rows, self.server, oldest.hash.id());
        }
        invites::store(state.rows, self.server, &self.invite);
        Ok(Ok(()))
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, BorrowDecode)]
pub struct DeleteInvite {
    pub server: [u8; 16],
    pub id: [u8; 16],
}

impl Operation for DeleteInvite {
    const LEVEL: u32 = PEOPLE_LEVEL;
    type Output = ();
    type Rejection = NoRejection;

    fn frees_space(&self) -> bool {
        true
    }
}

impl DirectoryOp for DeleteInvite {
    fn apply(&self, state: &mut State<'_, '_>) -> ApplyResult<Self> {
        invites::remove(state.rows, self.server, self.id);
        Ok(Ok(()))
    }
}

/// Adds a member, and counts a use of the invitation.
#[derive(Debug, Clone, PartialEq, Eq, Encode, BorrowDecode)]
pub struct AcceptInvite<'a> {
    pub server: [u8; 16],
    pub hash: CodeHash,
    pub user: &'a str,
}

impl Operation for AcceptInvite<'_> {
    const LEVEL: u32 = PEOPLE_LEVEL;
    type Output = ();
    type Rejection = AcceptRejection;
}

impl DirectoryOp for AcceptInvite<'_> {
    const LEAVES_TEXT: bool = false;

    fn is_within_limits(&self, _: &dyn View) -> Result<bool, MachineError> {
        Ok(self.user.len() <= USERNAME_BYTES_MAX)
    }

    fn apply(&self, state: &mut State<'_, '_>) -> ApplyResult<Self> {
        let (code, now_ms) = ((self.server, self.hash), state.head.clock_ms);
        let mut invite = match invites::check(state.rows, code, self.user, now_ms)? {
            Ok(Some(invite)) => invite,
            other => return Ok(other.map(drop)),
        };
        if server_members::add(state.rows, self.user, self.server)?.is_err() {
            return Ok(Err(AcceptRejection::TooManyServers));
        }
        invite.uses = invite.uses.saturating_add(1);
        invites::store(state.rows, self.server, &invite);
        Ok(Ok(()))
    }
}
