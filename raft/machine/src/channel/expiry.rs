//! Finds the messages that a retention policy no longer keeps.

use super::index::{index_at, map_contents};
use super::{Head, head};
use crate::directory::settings::Retention;
use crate::{MachineError, Pos, View};

/// Returns the timestamp of the oldest retained message, or `None` if there is none.
///
/// # Errors
/// If the rows or the message's log entry cannot be read.
pub fn oldest_timestamp(view: &dyn View) -> Result<Option<u64>, MachineError> {
    let head = head(view)?;
    let oldest = Some(head.oldest()).filter(|oldest| *oldest <= head.seq);
    oldest.map(|seq| timestamp(view, seq)).transpose()
}

/// Returns the highest `seq` that has expired at `now_ms`. It is below [`Head::oldest`] if no retained message
/// has expired.
///
/// # Errors
/// If the rows or log entries cannot be read.
pub fn expired_through(
    view: &dyn View,
    policy: Retention,
    now_ms: u64,
) -> Result<u64, MachineError> {
    let head = head(view)?;
    let by_count = head
        .seq
        .saturating_sub(policy.max_messages.unwrap_or(u64::MAX));
    let through = by_count.max(head.oldest() - 1);
    match policy.max_age_ms {
        Some(age_ms) => last_before(view, &head, through, now_ms.saturating_sub(age_ms)),
        None => Ok(through),
    }
}

/// Returns the last `seq` with a timestamp below `cutoff_ms`, or `low` if that is higher. Timestamps never
/// decrease, so this is a binary search.
pub(super) fn last_before(
    view: &dyn View,
    head: &Head,
    mut low: u64,
    cutoff_ms: u64,
) -> Result<u64, MachineError> {
    let mut high = head.seq;
    while low < high {
        // Each step decodes a whole entry, so it uses all of its messages.
        for (seq, timestamp_ms) in entry_timestamps(view, high - (high - low) / 2)? {
            match timestamp_ms < cutoff_ms {
                _ if !(low + 1..=high).contains(&seq) => {}
                true => low = seq,
                false => high = seq - 1,
            }
        }
    }
    Ok(low)
}

/// Reads the timestamp from the log, because an imported message is older than its index row.
pub(super) fn timestamp(view: &dyn View, seq: u64) -> Result<u64, MachineError> {
    let all = entry_timestamps(view, seq)?;
    Ok(all[(seq - all[0].0) as usize].1)
}

/// Returns the `seq` and the timestamp of each message of the log entry that has `seq`.
fn entry_timestamps(view: &dyn View, seq: u64) -> Result<Vec<(u64, u64)>, MachineError> {
    let (first, row) = index_at(view, Pos::of(seq))?.ok_or(MachineError::Row("message index"))?;
    let all = map_contents(first, &row, &row.payload(view)?, |seq, content| {
        (seq, content.timestamp_ms(row.timestamp_ms))
    })?;
    let has_it = all.iter().any(|it| it.0 == seq);
    has_it.then_some(all).ok_or(row.damaged_entry())
}
