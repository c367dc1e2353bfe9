//! The cursors of durable subscriptions, and what a subscription has still to deliver (docs/adr/0054).
//!
//! Invariant: a cursor counts only for the subscription that wrote it, although the next one reuses its slot.

use accord_types::Table;
use bincode::{Decode, Encode};

use super::index::{index_from, index_up_to};
use super::{ChangeKind, Head, keys};
use crate::directory::subscriptions::{EventType, Subscription, SubscriptionId};
use crate::{CLOCK_ERROR_MS, MachineError, Overlay, Pos, View, codec};

const VERSION: u8 = 1;

#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub(super) struct Cursor {
    pub(super) subscription: SubscriptionId,
    /// A hash of the era in which the events were delivered.
    pub(super) era: u64,
    pub(super) pos: Pos,
    /// The leases that were acknowledged last, oldest first.
    pub(super) leases: Vec<u32>,
}

/// Hashes of a channel's era, and of the era that it would have without repairs of its own.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Eras {
    pub channel: u64,
    pub cluster: u64,
}

/// The place at which a subscription continues in a channel.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Unread {
    pub after: Pos,
    /// The history that earlier batches came from has been replaced.
    pub is_new_era: bool,
    /// The next batch reports the channel's creation.
    pub has_creation: bool,
    /// The value for [`Acknowledge::replaces`](super::Acknowledge::replaces).
    pub replaces: Option<u64>,
}

impl From<&ChangeKind> for EventType {
    fn from(kind: &ChangeKind) -> EventType {
        match kind {
            ChangeKind::Edited { .. } | ChangeKind::Restarted { .. } => EventType::Edited,
            ChangeKind::Deleted | ChangeKind::ReplyDeleted(_) => EventType::Deleted,
            ChangeKind::Reaction { .. } => EventType::Reaction,
            ChangeKind::Appended { .. } | ChangeKind::Interrupted { .. } => EventType::Appended,
            ChangeKind::Trimmed => EventType::Trimmed,
            ChangeKind::State { .. } | ChangeKind::Snapshot(_) => EventType::State,
        }
    }
}

impl Cursor {
    pub(super) fn of(view: &dyn View, slot: u8) -> Result<Option<Cursor>, MachineError> {
        let row = view.get(Table::State, &keys::cursor(slot))?;
        let cursor = row.map(|row| codec::decode_record(VERSION, &row));
        cursor.transpose().map_err(|_| MachineError::Row("cursor"))
    }

    pub(super) fn store(&self, rows: &mut Overlay<'_>, slot: u8) {
        let row = codec::encode_record(VERSION, self);
        rows.put(Table::State, keys::cursor(slot), row);
    }

    /// Identifies the subscription and the era.
    pub(super) fn owner(&self) -> u64 {
        let (chunks, _) = self.subscription.as_chunks();
        (chunks.iter()).fold(self.era, |owner, it| owner ^ u64::from_le_bytes(*it))
    }
}

impl Unread {
    /// # Errors
    /// If the rows cannot be read.
    pub fn of(
        view: &dyn View,
        head: &Head,
        subscription: &Subscription,
        group: u64,
        eras: Eras,
    ) -> Result<Unread, MachineError> {
        let stored = Cursor::of(view, subscription.slot)?;
        let replaces = stored.as_ref().map(Cursor::owner);
        let own = stored.filter(|it| it.subscription == subscription.id);
        // A repair may have lost the cursor together with the events.
        let is_new_era = own.as_ref().map_or(eras.cluster, |it| it.era) != eras.channel;
        let is_later = group >= subscription.first_group;
        let (after, has_creation) = match own {
            Some(cursor) if !(is_new_era && subscription.has_history) => (cursor.pos, false),
            // Reporting the empty channels of the past would wake them all.
            _ if is_later || subscription.has_history => {
                let is_reported = is_later || is_new_era || head.pos() > Pos::default();
                (Pos::default(), is_reported)
            }
            _ => {
                let since_ms = subscription.created_ms.saturating_sub(CLOCK_ERROR_MS);
                (last_before(view, head, since_ms)?, false)
            }
        };
        Ok(Unread {
            after,
            is_new_era,
            has_creation: has_creation && subscription.wants(EventType::ChannelCreated),
            replaces,
        })
    }

    /// Whether a channel that ends at `head` has nothing to deliver.
    #[must_use]
    pub fn is_empty(&self, head: Pos) -> bool {
        !self.is_new_era && !self.has_creation && self.after >= head
    }
}

/// Returns the time of the first retained event after a position. A change of the state has no time of its own, so the
/// result can be later.
///
/// # Errors
/// If the rows cannot be read.
pub fn time_after(view: &dyn View, head: &Head, after: Pos) -> Result<Option<u64>, MachineError> {
    if after >= head.pos() {
        return Ok(None);
    }
    let first = index_from(view, after.next_change().max(head.floor()), 1)?.pop();
    Ok(Some(
        first.map_or(head.clock_ms, |(_, row)| row.timestamp_ms),
    ))
}

/// Returns a position up to which all events are older than `since_ms`. Only changes of the state that are older too can
/// follow it. Timestamps never decrease, so this is a binary search: first for the `seq`, and then for the change.
fn last_before(view: &dyn View, head: &Head, since_ms: u64) -> Result<Pos, MachineError> {
    if head.clock_ms < since_ms {
        return Ok(head.pos());
    }
    let row_at = |pos| Ok::<_, MachineError>(index_up_to(view, pos, 1)?.pop());
    let search = |mut high: u64, pos_of: &dyn Fn(u64) -> Pos| {
        let mut low = 0;
        while low < high {
            let middle = high - (high - low) / 2;
            match row_at(pos_of(middle))?.is_none_or(|(_, row)| row.timestamp_ms < since_ms) {
                true => low = middle,
                false => high = middle - 1,
            }
        }
        Ok::<_, MachineError>(low)
    };
    let seq = search(head.seq, &Pos::of)?;
    let last = row_at(Pos {
        seq,
        change: u64::MAX,
    })?;
    let changes = last.map_or(0, |(first, _)| first.change);
    let change = search(changes, &|change| Pos { seq, change })?;
    let found = row_at(Pos { seq, change })?.filter(|(_, row)| row.timestamp_ms < since_ms);
    Ok(found.map_or(Pos::default(), |(first, row)| row.last(first)))
}
