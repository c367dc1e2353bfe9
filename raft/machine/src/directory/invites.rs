//! The invitations to a server (docs/adr/0055). Neither a command nor a row holds a code, only its hash.

use accord_types::Table;
use bincode::{Decode, Encode};
use uuid::Builder;

use super::keys::{self, KeyRange};
use super::rules::{self, Rule, Scope};
use super::{get, has_server, put, scan, server_members};
use crate::{MachineError, Overlay, View};

/// The maximum number of a server's invitations. A list and a removal read them all.
pub const INVITES_MAX: usize = 1_000;

const VERSION: u8 = 1;

/// Identifies an invitation by the id of its server and its own id.
pub type InviteIds = ([u8; 16], [u8; 16]);
/// Invitations with their servers, and the last one that was examined if more may follow.
pub type UserInvites = (Vec<([u8; 16], Invite)>, Option<InviteIds>);

/// The SHA-256 hash of an invitation's code.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, Decode)]
pub struct CodeHash(pub [u8; 32]);

#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct Invite {
    pub hash: CodeHash,
    pub created_ms: u64,
    /// `None` if no user has created it.
    pub created_by: Option<String>,
    pub expires_ms: Option<u64>,
    pub uses_max: Option<u32>,
    pub uses: u32,
}

/// The reason why an invitation admits no user.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, Decode)]
pub enum AcceptRejection {
    Unknown,
    Expired,
    UsedUp,
    Banned,
    TooManyServers,
}

impl CodeHash {
    /// Returns the id of the invitation, which is a version 8 UUID.
    #[must_use]
    pub fn id(&self) -> [u8; 16] {
        let start = self.0.first_chunk().expect("a hash has 32 bytes");
        Builder::from_custom_bytes(*start).into_uuid().into_bytes()
    }
}

impl Invite {
    pub(super) fn check_usable(&self, now_ms: u64) -> Result<(), AcceptRejection> {
        if self.expires_ms.is_some_and(|at_ms| at_ms <= now_ms) {
            return Err(AcceptRejection::Expired);
        }
        match self.uses_max.is_some_and(|most| self.uses >= most) {
            true => Err(AcceptRejection::UsedUp),
            false => Ok(()),
        }
    }
}

/// Lists a server's invitations by id.
///
/// # Errors
/// If the rows cannot be read.
pub fn list(view: &dyn View, server: [u8; 16]) -> Result<Vec<Invite>, MachineError> {
    let range = KeyRange::with_prefix(keys::invite(server, &[]), None);
    let rows = scan(view, &range, INVITES_MAX, |_| Some(()), VERSION, "invite")?;
    Ok(rows.into_iter().map(|((), invite)| invite).collect())
}

/// Examines up to `limit` invitations of all servers after `after`, and returns those that `user` has created.
///
/// # Errors
/// If the rows cannot be read.
pub fn of_user(
    view: &dyn View,
    user: &str,
    after: Option<InviteIds>,
    limit: usize,
) -> Result<UserInvites, MachineError> {
    let range = keys::all_invites(after);
    let mut page: Vec<(_, Invite)> =
        scan(view, &range, limit, keys::parse_invite, VERSION, "invite")?;
    let last = page.last().filter(|_| page.len() == limit);
    let last = last.map(|(server, invite)| (*server, invite.hash.id()));
    page.retain(|(_, invite)| invite.created_by.as_deref() == Some(user));
    Ok((page, last))
}

/// Returns the invitation that `user` would use, or `None` for a member, who needs none. A repeated request therefore
/// succeeds even after the last use.
///
/// # Errors
/// If the rows cannot be read.
pub fn check(
    view: &dyn View,
    (server, hash): ([u8; 16], CodeHash),
    user: &str,
    now_ms: u64,
) -> Result<Result<Option<Invite>, AcceptRejection>, MachineError> {
    let found: Option<Invite> = get(view, &keys::invite(server, &hash.id()), VERSION, "invite")?;
    let is_listed = has_server(view, &server)?;
    let Some(invite) = found.filter(|it| it.hash == hash && is_listed) else {
        return Ok(Err(AcceptRejection::Unknown));
    };
    let rules = rules::of_user(view, user)?;
    let bars = |it: &Rule| it.is_banned && [Scope::All, Scope::Server(server)].contains(&it.scope);
    Ok(if rules.iter().any(bars) {
        Err(AcceptRejection::Banned)
    } else if server_members::is_member_by(&rules, server) {
        Ok(None)
    } else {
        invite.check_usable(now_ms).map(|()| Some(invite))
    })
}

pub(super) fn store(rows: &mut Overlay<'_>, server: [u8; 16], invite: &Invite) {
    put(
        rows,
        keys::invite(server, &invite.hash.id()),
        VERSION,
        invite,
    );
}

pub(super) fn remove(rows: &mut Overlay<'_>, server: [u8; 16], id: [u8; 16]) {
    rows.delete(Table::State, keys::invite(server, &id));
}

/// Removes the invitations that a user has created, with which that user could return after a removal.
pub(super) fn remove_those_of(
    rows: &mut Overlay<'_>,
    server: [u8; 16],
    user: &str,
) -> Result<(), MachineError> {
    for invite in list(rows, server)? {
        if invite.created_by.as_deref() == Some(user) {
            remove(rows, server, invite.hash.id());
        }
    }
    Ok(())
}
