//! Adapts a restored channel's rows to the new cluster (docs/adr/0042).

use std::ops::Bound;

use accord_types::{Order, Table};

use super::ops::{BAN_VERSION, Command};
use super::{head, keys};
use crate::{MachineError, Overlay, View, session};

/// Deletes the sessions, and makes `banned` the channel's bans. A backup captures the channel and the directory at
/// different moments, so their bans may differ.
///
/// # Errors
/// If the rows cannot be read.
pub fn adapt_restored(rows: &mut Overlay<'_>, banned: &[String]) -> Result<(), MachineError> {
    // The restored directory may be older, and would number its next changes below this.
    if rows.get(Table::State, &keys::copied_bans())?.is_some() {
        rows.delete(Table::State, keys::copied_bans());
    }
    let mut head = head(rows)?;
    if head.bans > 0 || !banned.is_empty() {
        // 0xff never occurs in UTF-8, so this key sorts after every name.
        let (from, to) = (keys::ban(""), [&keys::ban("")[..], &[0xff]].concat());
        let (from, to) = (Bound::Included(&from[..]), Bound::Excluded(&to[..]));
        let stored = usize::try_from(head.bans).unwrap_or(usize::MAX);
        for (key, _) in rows.scan(Table::State, from, to, Order::Ascending, stored)? {
            rows.delete(Table::State, key);
        }
        for user in banned {
            rows.put(Table::State, keys::ban(user), vec![BAN_VERSION]);
        }
        head.bans = banned.len() as u64;
        rows.put(Table::State, keys::head(), head.encode());
    }
    session::delete_all::<Command<'_>>(rows)
}
