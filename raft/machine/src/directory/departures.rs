//! A bounded log of the changes that take a channel off a user's list (docs/adr/0043).
//!
//! A reader that only compares relations misses a membership that begins and ends between two reads. The log is
//! separate from that of [`members`](super::members), so that read marks do not overwrite it.

use bincode::{Decode, Encode};

use super::members::{ChannelIds, Relation};
use super::{DEPARTURES_LEVEL, get, keys, level, put};
use crate::{MachineError, Overlay, View};

/// The length of the log.
pub const DEPARTURES_KEPT: u64 = 4_096;

const VERSION: u8 = 1;

#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct Departure {
    /// Consecutive, from 1.
    pub number: u64,
    pub user: String,
    pub channel: ChannelIds,
}

/// The result of [`after`].
#[derive(Debug)]
pub struct Departures {
    pub kept: Vec<Departure>,
    /// The highest requested number that the log no longer has.
    pub last_lost: Option<u64>,
    /// The number of the last departure.
    pub last: u64,
}

/// Returns the number of the last departure, or 0 before the first.
///
/// # Errors
/// If the rows cannot be read.
pub fn count(view: &dyn View) -> Result<u64, MachineError> {
    Ok(get(view, &keys::departure_count(), VERSION, "departure count")?.unwrap_or(0))
}

/// Returns the departures after the number `seen`.
///
/// # Errors
/// If the rows cannot be read.
pub fn after(view: &dyn View, seen: u64) -> Result<Departures, MachineError> {
    let last = count(view)?;
    let mut found = Departures {
        kept: Vec::new(),
        last_lost: Some(last.saturating_sub(DEPARTURES_KEPT)).filter(|lost| *lost > seen),
        last,
    };
    for number in found.last_lost.unwrap_or(seen) + 1..=last {
        match at(view, number)? {
            Some(departure) => found.kept.push(departure),
            None => found.last_lost = Some(number),
        }
    }
    Ok(found)
}

/// Returns a departure, unless it is erased or a later one has overwritten it.
pub(super) fn at(view: &dyn View, number: u64) -> Result<Option<Departure>, MachineError> {
    let key = keys::departure(number % DEPARTURES_KEPT);
    let slot: Option<Departure> = get(view, &key, VERSION, "departure")?;
    Ok(slot.filter(|departure| departure.number == number))
}

/// Records the change of a relation from `old` to `new`, if it is a departure.
pub(super) fn record(
    rows: &mut Overlay<'_>,
    user: &str,
    channel: ChannelIds,
    (old, new): (Relation, Relation),
) -> Result<(), MachineError> {
    if is_departure(old, new) && level(rows)? >= DEPARTURES_LEVEL {
        let number = count(rows)? + 1;
        put(rows, keys::departure_count(), VERSION, &number);
        let slot = keys::departure(number % DEPARTURES_KEPT);
        let departure = Departure {
            number,
            user: user.to_owned(),
            channel,
        };
        put(rows, slot, VERSION, &departure);
    }
    Ok(())
}

fn is_departure(old: Relation, new: Relation) -> bool {
    let was_gone = old.is_banned || old.is_former() && new.is_former();
    let Some(before) = old.member.filter(|_| !was_gone) else {
        return false;
    };
    new.member.is_none_or(|after| match after.left_at {
        None => new.is_banned,
        // A ban does not count here: a user who has left a direct conversation must not learn of a block.
        Some(_) => after.left_at != before.left_at,
    })
}
