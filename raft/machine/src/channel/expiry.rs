//! Finds the messages that a retention policy no longer keeps.

use super::index::{index_at, messages_of};
use super::message::Message;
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
        for message in entry_messages(view, high - (high - low) / 2)? {
            match message.timestamp_ms < cutoff_ms {
                _ if !(low + 1..=high).contains(&message.seq) => {}
                true => low = message.seq,
                false => high = message.seq - 1,
            }
        }
    }
    Ok(low)
}

/// Reads the timestamp from the log, because an imported message is older than its index row.
pub(super) fn timestamp(view: &dyn View, seq: u64) -> Result<u64, MachineError> {
    let messages = entry_messages(view, seq)?;
    Ok(messages[(seq - messages[0].seq) as usize].timestamp_ms)
}

/// Returns the consecutive messages of the log entry that has `seq`.
fn entry_messages(view: &dyn View, seq: u64) -> Result<Vec<Message>, MachineError> {
    let (first, row) = index_at(view, Pos::of(seq))?.ok_or(MachineError::Row("message index"))?;
    let messages = messages_of(first, &row, &row.payload(view)?)?;
    let has_it = messages.iter().any(|message| message.seq == seq);
    has_it.then_some(messages).ok_or(row.damaged_entry())
}
