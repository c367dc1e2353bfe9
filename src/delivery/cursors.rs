//! A subscriber's cursor, and the cursors that a socket session lends to the fan-out tasks. No I/O.
//!
//! Cursors are keyed by channel id rather than by slot. A fan-out task may still hold a socket that has left
//! its channel, and must not use the cursor of another channel.

use accord_raft::machine::Pos;
use uuid::Uuid;

use super::events::EventReader;

/// The last position that a connection has sent or skipped.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Cursor {
    /// Always the position of a message if the connection gets no changes.
    pub pos: Pos,
    pub has_changes: bool,
}

impl Cursor {
    pub fn new(pos: Pos, has_changes: bool) -> Cursor {
        let pos = if has_changes { pos } else { Pos::of(pos.seq) };
        Cursor { pos, has_changes }
    }

    /// Returns the cursor of a connection without changes that has sent the message `seq`.
    pub fn at(seq: u64) -> Cursor {
        Cursor::new(Pos::of(seq), false)
    }

    pub fn moved_to(self, pos: Pos) -> Cursor {
        Cursor::new(pos, self.has_changes)
    }

    /// Whether the connection has something to send up to `pos`.
    pub fn precedes(self, pos: Pos) -> bool {
        self.pos < self.moved_to(pos).pos
    }
}

/// The cursors of one socket, sorted by channel id.
#[derive(Debug, Default)]
pub struct Cursors(Vec<Slot>);

#[derive(Debug)]
struct Slot {
    channel: Uuid,
    cursor: Cursor,
    is_lent: bool,
    /// Whether the session needs to poll the channel.
    is_due: bool,
    /// Only a multiplexed socket has its reader here.
    events: Option<EventReader>,
}

impl Cursors {
    /// Adds a channel if it is absent. The channel starts as due, and the session owns its cursor.
    pub fn insert(&mut self, channel: Uuid) {
        if let Err(index) = self.index(channel) {
            // Most sockets subscribe to a single channel.
            self.0.reserve_exact(1);
            let slot = Slot {
                channel,
                cursor: Cursor::default(),
                is_lent: false,
                is_due: true,
                events: None,
            };
            self.0.insert(index, slot);
        }
    }

    pub fn remove(&mut self, channel: Uuid) {
        if let Ok(index) = self.index(channel) {
            self.0.remove(index);
        }
    }

    /// Lends the cursor, or advances it if it is already lent.
    pub fn lend(&mut self, channel: Uuid, cursor: Cursor) {
        if let Some(slot) = self.get_mut(channel) {
            (slot.cursor, slot.is_lent) = (cursor, true);
        }
    }

    pub fn lent(&self, channel: Uuid) -> Option<Cursor> {
        let slot = &self.0[self.index(channel).ok()?];
        slot.is_lent.then_some(slot.cursor)
    }

    /// Returns the cursor to the session, or `None` if it was not lent.
    pub fn reclaim(&mut self, channel: Uuid) -> Option<Cursor> {
        let slot = self.get_mut(channel)?;
        std::mem::take(&mut slot.is_lent).then_some(slot.cursor)
    }

    pub(super) fn listen(&mut self, channel: Uuid, reader: EventReader) {
        if let Some(slot) = self.get_mut(channel) {
            slot.events = Some(reader);
        }
    }

    pub(super) fn events(&mut self, channel: Uuid) -> Option<&mut EventReader> {
        self.get_mut(channel)?.events.as_mut()
    }

    pub fn set_due(&mut self, channel: Uuid) {
        if let Some(slot) = self.get_mut(channel) {
            slot.is_due = true;
        }
    }

    /// Takes the next due channel after `last`. The order is round-robin, so a busy channel cannot starve the
    /// others.
    pub fn next_due(&mut self, last: Uuid) -> Option<Uuid> {
        let start = self.0.partition_point(|slot| slot.channel <= last);
        let (before, behind) = self.0.split_at_mut(start);
        let next = behind.iter_mut().chain(before).find(|slot| slot.is_due)?;
        next.is_due = false;
        Some(next.channel)
    }

    fn get_mut(&mut self, channel: Uuid) -> Option<&mut Slot> {
        let index = self.index(channel).ok()?;
        Some(&mut self.0[index])
    }

    fn index(&self, channel: Uuid) -> Result<usize, usize> {
        self.0.binary_search_by_key(&channel, |slot| slot.channel)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_busy_channel_waits_for_the_others() {
        let [a, b, c] = [1, 2, 3].map(Uuid::from_u128);
        let mut cursors = Cursors::default();
        [c, a, b].into_iter().for_each(|id| cursors.insert(id));
        assert_eq!(cursors.next_due(a), Some(b));
        cursors.set_due(b);
        assert_eq!(
            [b, c, a, b].map(|last| cursors.next_due(last)),
            [Some(c), Some(a), Some(b), None]
        );
    }

    #[test]
    fn a_channel_that_was_left_has_no_cursor() {
        let [a, b] = [1, 2].map(Uuid::from_u128);
        let mut cursors = Cursors::default();
        cursors.insert(a);
        cursors.lend(a, Cursor::at(7));
        cursors.remove(a);
        cursors.insert(b);
        cursors.lend(b, Cursor::at(3));
        cursors.lend(a, Cursor::at(8));
        assert_eq!(
            (cursors.lent(a), cursors.reclaim(b), cursors.lent(b)),
            (None, Some(Cursor::at(3)), None)
        );
    }
}
