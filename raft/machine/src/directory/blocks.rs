//! The users whom a user has blocked, in all servers (docs/adr/0055).
//!
//! Invariant: a user's [`Counts`] match the rows of blocks. One read therefore shows that no block concerns a user.

use accord_types::Table;
use bincode::{Decode, Encode};

use super::keys::{self, KeyRange};
use super::members::ChannelIds;
use super::rules::{self, List, RuleRejection, Scope};
use super::{get, put, scan};
use crate::{MachineError, Overlay, View};

/// The maximum number of users whom one user blocks. It bounds the rows that a user without rights can create.
pub const BLOCKS_MAX: u32 = 10_000;
/// The maximum number of users in a direct conversation, including the one who opens it.
pub const DIRECT_USERS_MAX: usize = 10;

const VERSION: u8 = 1;

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Encode, Decode)]
pub struct Counts {
    /// The number of users whom this user blocks.
    pub made: u32,
    /// The number of users who block this user.
    pub received: u64,
    /// The revision of the rules at the last change.
    revision: u64,
}

impl Counts {
    /// # Errors
    /// If the rows cannot be read.
    pub fn of(view: &dyn View, user: &str) -> Result<Counts, MachineError> {
        Ok(get(view, &keys::block_counts(user), VERSION, "block counts")?.unwrap_or_default())
    }
}

/// # Errors
/// If the rows cannot be read.
pub fn exists(view: &dyn View, blocker: &str, blocked: &str) -> Result<bool, MachineError> {
    Ok(view
        .get(Table::State, &keys::block(blocker, blocked))?
        .is_some())
}

/// Returns up to `limit` of the users whom `blocker` blocks, and whose names sort after `after`.
///
/// # Errors
/// If the rows cannot be read.
pub fn list(
    view: &dyn View,
    blocker: &str,
    after: &str,
    limit: usize,
) -> Result<Vec<String>, MachineError> {
    let prefix = keys::block(blocker, "");
    let range = KeyRange::with_prefix(prefix.clone(), Some(&keys::block(blocker, after)));
    let name = |key: &[u8]| String::from_utf8(key.strip_prefix(&prefix[..])?.to_vec()).ok();
    let rows = scan(view, &range, limit, name, VERSION, "block")?;
    Ok(rows.into_iter().map(|(user, ())| user).collect())
}

/// Whether a direct conversation is between `user` and one other user, who blocks `user`.
///
/// # Errors
/// If the rows cannot be read.
pub fn is_blocked_in(
    view: &dyn View,
    user: &str,
    direct: ChannelIds,
) -> Result<bool, MachineError> {
    match &users_of(view, direct)?[..] {
        [(own, _), (other, _)] | [(other, _), (own, _)] if own == user => exists(view, other, user),
        _ => Ok(false),
    }
}

/// Whether `user` blocks any user of a direct conversation.
///
/// # Errors
/// If the rows cannot be read.
pub fn blocks_any_in(
    view: &dyn View,
    user: &str,
    direct: ChannelIds,
) -> Result<bool, MachineError> {
    for (other, _) in users_of(view, direct)? {
        if exists(view, user, &other)? {
            return Ok(true);
        }
    }
    Ok(false)
}

pub(super) fn set(
    rows: &mut Overlay<'_>,
    blocker: &str,
    blocked: &str,
    is_on: bool,
) -> Result<Result<(), RuleRejection>, MachineError> {
    if exists(rows, blocker, blocked)? == is_on {
        return Ok(Ok(()));
    }
    if is_on && Counts::of(rows, blocker)?.made >= BLOCKS_MAX {
        return Ok(Err(RuleRejection::TooManyRules));
    }
    match is_on {
        true => put(rows, keys::block(blocker, blocked), VERSION, &()),
        false => rows.delete(Table::State, keys::block(blocker, blocked)),
    }
    let step = if is_on { 1 } else { -1 };
    count(rows, blocker, step, 0)?;
    count(rows, blocked, 0, step).map(Ok)
}

/// Adds to a user's counts, and makes the user's connections check their rights.
fn count(rows: &mut Overlay<'_>, user: &str, made: i32, received: i32) -> Result<(), MachineError> {
    rules::record_change(rows, user)?;
    let old = Counts::of(rows, user)?;
    let new = Counts {
        made: old.made.saturating_add_signed(made),
        received: old.received.saturating_add_signed(received.into()),
        revision: rules::revision(rows)?,
    };
    match (new.made, new.received) {
        (0, 0) => rows.delete(Table::State, keys::block_counts(user)),
        _ => put(rows, keys::block_counts(user), VERSION, &new),
    }
    Ok(())
}

fn users_of(
    view: &dyn View,
    (server, channel): ChannelIds,
) -> Result<Vec<(String, u8)>, MachineError> {
    let scope = Scope::Channel(server, channel);
    rules::listed(view, List::Members, scope, "", DIRECT_USERS_MAX)
}
