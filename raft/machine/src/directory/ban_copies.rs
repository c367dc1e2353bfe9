//! The changes to channel bans that the channels' own logs may still lack (docs/adr/0031).
//!
//! Invariants:
//! - Every change has a higher number than all earlier ones, in any channel.
//! - A channel's row holds each user's last change, until a copy that includes it has committed in the channel.
//!   A copy of the row therefore replaces every copy with a lower number.

use accord_types::Table;
use bincode::{Decode, Encode};

use super::{get, keys, put, scan};
use crate::{MachineError, Overlay, View};

/// The limit on a channel's row, which must fit into one command. It allows about a thousand changes.
const BYTES_MAX: usize = 256 << 10;
/// The size that each change counts in addition to its name.
const CHANGE_BYTES: usize = 240;
const VERSION: u8 = 1;

#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct BanCopy {
    pub number: u64,
    pub user: String,
    pub is_banned: bool,
}

/// Returns the number of the last change, or 0 before the first.
///
/// # Errors
/// If the rows cannot be read.
pub fn revision(view: &dyn View) -> Result<u64, MachineError> {
    Ok(get(view, &keys::ban_revision(), VERSION, "ban revision")?.unwrap_or(0))
}

/// Returns a channel's changes, oldest first.
///
/// # Errors
/// If the rows cannot be read.
pub fn of(view: &dyn View, group: u64) -> Result<Vec<BanCopy>, MachineError> {
    Ok(get(view, &keys::ban_copies(group), VERSION, "ban copies")?.unwrap_or_default())
}

/// Lists up to `limit` groups after `after` that have changes, each with the number of its oldest.
///
/// # Errors
/// If the rows cannot be read.
pub fn list(view: &dyn View, after: u64, limit: usize) -> Result<Vec<(u64, u64)>, MachineError> {
    let (range, parse) = (keys::ban_copies_after(after), keys::parse_ban_copies);
    let rows: Vec<(u64, Vec<BanCopy>)> = scan(view, &range, limit, parse, VERSION, "ban copies")?;
    let oldest = |(group, copies): &(u64, Vec<BanCopy>)| Some((*group, copies.first()?.number));
    Ok(rows.iter().filter_map(oldest).collect())
}

/// Returns the channel's changes with this one, or `None` if they would exceed the limit.
///
/// The number is at least the time in microseconds. So it also exceeds the numbers that channels have seen from a
/// later state of the directory, which a recovery has lost.
pub(super) fn with_change(
    view: &dyn View,
    group: u64,
    (user, is_banned): (&str, bool),
    now_ms: u64,
) -> Result<Option<Vec<BanCopy>>, MachineError> {
    let mut copies = of(view, group)?;
    copies.retain(|copy| copy.user != user);
    copies.push(BanCopy {
        number: revision(view)?
            .saturating_add(1)
            .max(now_ms.saturating_mul(1_000)),
        user: user.to_owned(),
        is_banned,
    });
    let bytes: usize = copies.iter().map(|it| it.user.len() + CHANGE_BYTES).sum();
    Ok((bytes <= BYTES_MAX).then_some(copies))
}

pub(super) fn store(
    rows: &mut Overlay<'_>,
    group: u64,
    copies: &[BanCopy],
) -> Result<(), MachineError> {
    let Some(last) = copies.last() else {
        rows.delete(Table::State, keys::ban_copies(group));
        return Ok(());
    };
    if last.number > revision(rows)? {
        put(rows, keys::ban_revision(), VERSION, &last.number);
    }
    put(rows, keys::ban_copies(group), VERSION, &copies);
    Ok(())
}
