//! The members of servers, and their removal (docs/adr/0055). A member is a user with a grant in the server.
//!
//! A removal ends all of a user's relations in a server at once, however many there are. It stores a row with a
//! number, and every relation that does not carry this number then reads as ended. Later commands rewrite those
//! relations, a bounded number at a time, and the last one deletes the row.
//!
//! Invariant: a relation that is written while a removal is unfinished carries that removal's number.

use accord_types::Table;
use bincode::{Decode, Encode};

use super::keys::{self, ObjectRow};
use super::members::{self, ChannelIds};
use super::rules::{self, Change, Rule, RuleRejection, Scope};
use super::tasks::{self, Subject, Task};
use super::{Object, get, invites, put, scan};
use crate::{MachineError, Overlay, View};

/// The maximum number of relations that one command rewrites.
pub const REMOVAL_ROWS_MAX: usize = 256;

const VERSION: u8 = 1;

/// The counts of all removals. Requests read only this row while no removal is unfinished.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Encode, Decode)]
pub struct Removals {
    /// The number of the last task, from 1. A removal has the number of its task.
    pub last: u64,
    pub unfinished: u64,
}

#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
struct Removal {
    number: u64,
    server: [u8; 16],
    user: String,
    /// The last relation that has been rewritten.
    after: Option<ChannelIds>,
}

impl Removals {
    /// # Errors
    /// If the rows cannot be read.
    pub fn of(view: &dyn View) -> Result<Removals, MachineError> {
        Ok(get(view, &keys::removal_counts(), VERSION, "removal counts")?.unwrap_or_default())
    }

    pub(super) fn store(&self, rows: &mut Overlay<'_>) {
        put(rows, keys::removal_counts(), VERSION, self);
    }
}

/// Whether a user with these rules is a member of the server.
#[must_use]
pub fn is_member_by(rules: &[Rule], server: [u8; 16]) -> bool {
    let scope = Scope::Server(server);
    rules.iter().any(|it| it.scope == scope && it.rights != 0)
}

/// # Errors
/// If the rows cannot be read.
pub fn is_member(view: &dyn View, user: &str, server: [u8; 16]) -> Result<bool, MachineError> {
    Ok(is_member_by(&rules::of_user(view, user)?, server))
}

/// # Errors
/// If the rows cannot be read.
pub fn is_members_only(view: &dyn View, server: [u8; 16]) -> Result<bool, MachineError> {
    let key = ObjectRow::MembersOnly.of(Object::Server(server));
    Ok(view.get(Table::State, &key)?.is_some())
}

/// Whether the cluster has ever had a server for members only.
///
/// # Errors
/// If the rows cannot be read.
pub fn has_members_only(view: &dyn View) -> Result<bool, MachineError> {
    Ok(view.get(Table::State, &keys::has_members_only())?.is_some())
}

pub(super) fn set_members_only(rows: &mut Overlay<'_>, server: [u8; 16], is_on: bool) {
    let key = ObjectRow::MembersOnly.of(Object::Server(server));
    if is_on {
        put(rows, key, VERSION, &());
        put(rows, keys::has_members_only(), VERSION, &());
    } else {
        rows.delete(Table::State, key);
    }
}

/// Lets a new member read and write. An existing member keeps its rights, and a ban stays.
pub(super) fn add(
    rows: &mut Overlay<'_>,
    user: &str,
    server: [u8; 16],
) -> Result<Result<(), RuleRejection>, MachineError> {
    if is_member(rows, user, server)? {
        return Ok(Ok(()));
    }
    let grant = Change::Grant(rules::READ | rules::WRITE);
    rules::change(rows, user, Scope::Server(server), grant)
}

/// Whether the user has a grant or a relation in the server, or a removal from it whose cancellation is unfinished.
///
/// # Errors
/// If the rows cannot be read.
pub fn has_entered(view: &dyn View, user: &str, server: [u8; 16]) -> Result<bool, MachineError> {
    let is_within =
        |scope| matches!(scope, Scope::Server(id) | Scope::Channel(id, _) if id == server);
    let rules = rules::of_user(view, user)?;
    Ok(rules.iter().any(|it| it.rights != 0 && is_within(it.scope))
        || !members::of_user(view, user, Some(server), None, 1)?.is_empty()
        || Task::unfinished(view, server, Subject::AgendaOf(user))?.is_some())
}

/// Ends the user's grants, memberships and invitations in a server, and begins the cancellation of their scheduled
/// messages and jobs.
pub(super) fn remove(
    rows: &mut Overlay<'_>,
    user: &str,
    server: [u8; 16],
    now_ms: u64,
) -> Result<(), MachineError> {
    let had_grants = rules::revoke_in_server(rows, user, server)?;
    invites::remove_those_of(rows, server, user)?;
    let has_relations = !members::of_user(rows, user, Some(server), None, 1)?.is_empty();
    if had_grants || has_relations {
        rules::record_change(rows, user)?;
    }
    let number = tasks::begin(rows, server, Subject::AgendaOf(user), now_ms)?;
    if has_relations {
        let mut counts = Removals::of(rows)?;
        counts.unfinished += u64::from(unfinished(rows, user, server)?.is_none());
        counts.store(rows);
        let removal = Removal {
            number,
            server,
            user: user.to_owned(),
            after: None,
        };
        put(rows, keys::removal(server, user), VERSION, &removal);
        advance(rows, removal)?;
    }
    Ok(())
}

/// Takes the next step of one unfinished removal, if there is any.
pub(super) fn continue_removal(rows: &mut Overlay<'_>) -> Result<(), MachineError> {
    let mut first = scan(rows, &keys::removals(), 1, |_| Some(()), VERSION, "removal")?;
    first.pop().map_or(Ok(()), |((), it)| advance(rows, it))
}

/// Returns the number of the user's unfinished removal from a server.
pub(super) fn unfinished(
    view: &dyn View,
    user: &str,
    server: [u8; 16],
) -> Result<Option<u64>, MachineError> {
    if Removals::of(view)?.unfinished == 0 {
        return Ok(None);
    }
    let removal: Option<Removal> = get(view, &keys::removal(server, user), VERSION, "removal")?;
    Ok(removal.map(|it| it.number))
}

fn advance(rows: &mut Overlay<'_>, mut removal: Removal) -> Result<(), MachineError> {
    let (user, server) = (&removal.user, removal.server);
    let page = members::of_user(rows, user, Some(server), removal.after, REMOVAL_ROWS_MAX)?;
    for (channel, _) in &page {
        members::update(rows, user, *channel, |current| current)?
            .map_err(|_| MachineError::Row("relation"))?;
    }
    let key = keys::removal(server, user);
    removal.after = page.get(REMOVAL_ROWS_MAX - 1).map(|(channel, _)| *channel);
    if removal.after.is_some() {
        put(rows, key, VERSION, &removal);
    } else {
        rows.delete(Table::State, key);
        let mut counts = Removals::of(rows)?;
        counts.unfinished = counts.unfinished.saturating_sub(1);
        counts.store(rows);
    }
    Ok(())
}
