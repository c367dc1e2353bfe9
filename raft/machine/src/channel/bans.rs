//! Users who may not write here. A ban has its place in the log, so every replica agrees on which message was
//! a user's last.
//!
//! Invariant: the head counts the rows of bans, so that a channel without any reads nothing for a post.

use accord_types::Table;

use super::{Head, keys};
use crate::{MachineError, Outcome, Overlay, View};

/// What is in a row whose key says everything.
const BAN_VERSION: u8 = 1;

pub(super) fn holds(view: &dyn View, head: &Head, user: &str) -> Result<bool, MachineError> {
    Ok(head.bans > 0 && view.get(Table::State, &keys::ban(user))?.is_some())
}

pub(super) fn set(
    overlay: &mut Overlay<'_>,
    head: &mut Head,
    user: &str,
    is_banned: bool,
) -> Result<Outcome, MachineError> {
    match (holds(overlay, head, user)?, is_banned) {
        (false, true) => {
            overlay.put(Table::State, keys::ban(user), vec![BAN_VERSION]);
            head.bans += 1;
        }
        (true, false) => {
            overlay.delete(Table::State, keys::ban(user));
            head.bans -= 1;
        }
        (true, true) | (false, false) => {}
    }
    Ok(Outcome::Done)
}
