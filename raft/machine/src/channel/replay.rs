//! Replays the messages and changes after a position, for a subscriber that resumes or falls behind.
//!
//! A replay sends messages in their current form, and skips the changes that are superseded:
//! - every change of a deleted message, except its deletion;
//! - every edit and every appended text before a message's last edit or restart;
//! - every version of a part, except its last;
//! - every change of a trimmed message, and every trim except the last;
//! - every write to a state key, except its last.
//!
//! Invariants:
//! - A replay contains no text that has been deleted, replaced or trimmed.
//! - A client that applies the replay, and ignores the changes at or below a message's `updated`, ends with what
//!   a fresh read returns.
//! - The event at the head is never skipped, so a client's cursor shows when it has caught up.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;

use accord_types::Order;
use bincode::{Decode, Encode};

use super::history::{History, PageLimit};
use super::index::{ChangeRecord, IndexRow, RecordKind, index_from, visit_commands};
use super::message::{Change, ChangeKind, Committed, Marks};
use super::message_row::MessageRow;
use super::ops::{Action, Checked, Command, SocketAppend};
use super::parts::{Parts, ReplayedParts};
use crate::{MachineError, Pos, Text};

/// The maximum number of index rows that one page examines. It bounds the work for a page whose changes are all
/// skipped.
const INDEX_ROWS_MAX: usize = 1_024;
/// The number of index rows fetched at a time.
const ROWS_PER_SCAN: usize = 64;

/// The changes that a client has already received as part of replayed messages.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, Decode)]
pub struct Included {
    /// The messages above this `seq` were replayed,
    pub after_seq: u64,
    /// with at least the changes up to this position.
    pub through: Pos,
}

impl Included {
    /// The feature level from which every replica understands [`Included::NO_REACTIONS`].
    pub const NO_REACTIONS_LEVEL: u32 = 11;
    /// Requests the reactions of the page's own messages too, because a message does not name their users.
    pub const NO_REACTIONS: Included = Included {
        after_seq: u64::MAX,
        through: Pos { seq: 0, change: 0 },
    };

    /// Requests every change that is not superseded, so that an event does not depend on where pages end. Only the
    /// node that reads uses it.
    pub const NOTHING: Included = Included {
        after_seq: u64::MAX,
        through: Pos { seq: 0, change: 1 },
    };

    fn has(&self, record: &ChangeRecord) -> bool {
        record.kind != RecordKind::Trimmed
            && record.seq > self.after_seq
            && record.pos <= self.through
    }
}

/// The rows of the messages that a page's changes refer to.
#[derive(Default)]
struct Targets {
    rows: BTreeMap<u64, MessageRow>,
    parts: ReplayedParts,
}

impl History<'_> {
    /// Returns one page of the messages after `after`, without changes.
    ///
    /// # Errors
    /// If the rows or the log cannot be read.
    pub fn replay_messages(&self, after: Pos, limit: PageLimit) -> Result<Committed, MachineError> {
        let messages = self.page(after.seq.saturating_add(1), Order::Ascending, limit)?;
        let mut page = Committed::of_messages(after, messages);
        if page.messages.is_empty() {
            page.through = after.max(Pos::of(self.head.seq));
        }
        Ok(page)
    }

    /// Like [`History::replay_with`], for a client whose copy of the state is at `after`.
    ///
    /// # Errors
    /// If the rows or the log cannot be read.
    pub fn replay(
        &self,
        after: Pos,
        included: Option<Included>,
        limit: PageLimit,
    ) -> Result<Committed, MachineError> {
        self.replay_with(after, included, after, limit)
    }

    /// Returns one page of the messages and changes after `after`. A page may advance without any event.
    /// `included` describes the earlier pages of the same replay, and the client has the state at `state_at`. If
    /// that is too old, the page starts with a snapshot.
    ///
    /// # Errors
    /// If the rows or the log cannot be read.
    pub fn replay_with(
        &self,
        after: Pos,
        included: Option<Included>,
        state_at: Pos,
        mut limit: PageLimit,
    ) -> Result<Committed, MachineError> {
        if self.needs_snapshot(state_at) {
            // The page must also advance, or a slow client could get one outdated snapshot after another.
            let mut page = self.replay_with(after, included, self.head.pos(), limit)?;
            page.changes.insert(0, self.state("", after)?);
            return Ok(page);
        }
        let in_this_page = Included {
            after_seq: after.seq,
            through: self.head.pos(),
        };
        let is_included = |record: &ChangeRecord| {
            if included == Some(Included::NOTHING)
                || included == Some(Included::NO_REACTIONS)
                    && matches!(record.kind, RecordKind::Reaction { .. })
            {
                return false;
            }
            let has = |included: Included| included.has(record);
            record.pos != self.head.pos() && (has(in_this_page) || included.is_some_and(has))
        };
        let first_seq = after.seq.saturating_add(1).max(self.head.oldest());
        // Collect the changes first. They and the messages are then cut to one page together.
        let (mut all, mut changes_limit) = (Committed::empty(after), limit);
        let mut targets = Targets::default();
        let mut examined = 0;
        'rows: while all.through < self.head.pos() && examined < INDEX_ROWS_MAX {
            let from = all.through.next_change().max(self.head.floor());
            let rows = index_from(self.view, from, ROWS_PER_SCAN)?;
            if rows.is_empty() {
                // Only state changes have no index row.
                if all.through.seq < self.head.seq || self.head.pos() != self.head.state.changed_at
                {
                    return Err(MachineError::Row("message index"));
                }
                all.through = self.head.pos();
            }
            examined += rows.len();
            for (first, row) in rows {
                let mut texts = None;
                for record in row.changes.iter().filter(|it| it.pos > after) {
                    let is_included = is_included(record);
                    if is_included && record.kind != RecordKind::Deleted {
                        continue;
                    }
                    let change = self.change(&row, record, &mut targets, &mut texts)?;
                    // A replayed reply shows its deletion, but the client's copy of the root does not.
                    let is_needed = |it: &Change| !is_included || it.kind != ChangeKind::Deleted;
                    let Some(change) = change.filter(is_needed) else {
                        continue;
                    };
                    let flow = changes_limit.take(change.text_bytes());
                    all.changes.push(change);
                    if flow.is_break() {
                        all.through = record.pos;
                        break 'rows;
                    }
                }
                all.through = row.last(first);
                if all.through.seq >= first_seq.saturating_add(limit.items as u64) {
                    break 'rows;
                }
            }
        }
        self.add_state_changes(&mut all, state_at, limit)?;
        if let Some(count) = all.through.seq.checked_sub(first_seq) {
            let items = usize::try_from(count + 1)
                .unwrap_or(usize::MAX)
                .min(limit.items);
            all.messages = self.page(first_seq, Order::Ascending, PageLimit { items, ..limit })?;
        }
        let mut page = Committed::empty(after);
        for event in all.events() {
            page.push(event);
            if limit.take(event.text_bytes()).is_break() {
                return Ok(page);
            }
        }
        page.through = all.through;
        Ok(page)
    }

    /// Rebuilds a change, or returns `None` if it is superseded. `texts` caches the row's decoded commands.
    fn change(
        &self,
        row: &IndexRow,
        record: &ChangeRecord,
        targets: &mut Targets,
        texts: &mut Option<BTreeMap<usize, CommandTexts>>,
    ) -> Result<Option<Change>, MachineError> {
        let ChangeRecord {
            slot,
            pos,
            seq,
            kind,
        } = *record;
        let change = |kind| Some(Change { pos, seq, kind });
        if kind == RecordKind::Trimmed {
            return Ok(
                change(ChangeKind::Trimmed).filter(|_| pos == self.head.extension.trimmed_at)
            );
        }
        if seq < self.head.oldest() {
            return Ok(None);
        }
        let target = match targets.rows.entry(seq) {
            Entry::Occupied(known) => known.into_mut(),
            Entry::Vacant(unknown) => unknown
                .insert(MessageRow::find(self.view, seq)?.ok_or(MachineError::Row("message"))?),
        };
        let mut command = || {
            let texts = match texts {
                Some(texts) => texts,
                None => texts.insert(self.command_texts(row)?),
            };
            texts.remove(&slot).ok_or(row.damaged_entry())
        };
        let marks = match kind {
            RecordKind::Appended { is_end: false, .. } => Marks::default(),
            _ => target.marks(),
        };
        Ok(match (kind, target.edited) {
            (RecordKind::Deleted, _) => change(target.thread.deletion()),
            _ if target.is_deleted => None,
            (RecordKind::Edited, Some((edited_at, edited_ms))) if edited_at == pos => {
                let body = target
                    .stored_body(self.view, seq)?
                    .ok_or(MachineError::Row("message"))?;
                change(ChangeKind::Edited {
                    text: body.text,
                    parts: target.parts(self.view, seq)?,
                    data: body.data,
                    marks,
                    edited_ms,
                })
            }
            (RecordKind::Restarted, Some((edited_at, edited_ms))) if edited_at == pos => {
                change(ChangeKind::Restarted { edited_ms })
            }
            (RecordKind::Edited | RecordKind::Restarted | RecordKind::Trimmed, _) => None,
            (RecordKind::Reaction { count }, _) => {
                let CommandTexts {
                    text,
                    username,
                    is_on,
                } = command()?;
                change(ChangeKind::Reaction {
                    key: text,
                    username,
                    is_on,
                    count,
                })
            }
            (
                RecordKind::Appended {
                    index,
                    part,
                    is_end,
                },
                _,
            ) if target.keeps_append_at(pos) => {
                let text = command()?.text;
                change(ChangeKind::Appended {
                    index,
                    parts: targets.parts.of_append(self.view, seq, index, part)?,
                    text,
                    marks,
                    is_end,
                })
            }
            // The edit replaces the text, but the client still has to learn that the stream ended.
            (RecordKind::Appended { index, is_end, .. }, _) => {
                let text = Text::default();
                change(ChangeKind::Appended {
                    index,
                    parts: Parts::default(),
                    text,
                    marks,
                    is_end,
                })
                .filter(|_| is_end)
            }
            (RecordKind::Interrupted { index }, _) => change(ChangeKind::Interrupted { index }),
        })
    }

    /// Returns the text of the append in a slot of a row's entry.
    pub(super) fn appended_text(&self, row: &IndexRow, slot: usize) -> Result<Text, MachineError> {
        let texts = self.command_texts(row)?.remove(&slot);
        Ok(texts.ok_or(row.damaged_entry())?.text)
    }

    /// Returns the texts of a row's accepted appends and reactions, by slot.
    fn command_texts(&self, row: &IndexRow) -> Result<BTreeMap<usize, CommandTexts>, MachineError> {
        let payload = row.payload(self.view)?;
        let is_change = |slot| {
            row.changes
                .binary_search_by_key(&slot, |record| record.slot)
                .is_ok()
        };
        let mut texts = BTreeMap::new();
        let read = visit_commands(&payload, is_change, |slot, command| {
            let (text, username, is_on) = match command {
                Command::Append(append)
                | Command::CheckedAppend(Checked(append))
                | Command::SocketAppend(SocketAppend { append, .. }) => {
                    (append.text, append.author, false)
                }
                Command::Act(act) => match *act.action {
                    Action::Append { text, .. } => (text, "", false),
                    _ => ("", "", false),
                },
                Command::React(react) => (react.reaction, react.username, react.is_on),
                Command::RemoveReaction(it) => (it.reaction, it.username, false),
                _ => return Some(()),
            };
            let (text, username) = (
                Text::within(&payload, text),
                Text::within(&payload, username),
            );
            texts.insert(
                slot,
                CommandTexts {
                    text,
                    username,
                    is_on,
                },
            );
            Some(())
        });
        read.map(|()| texts).ok_or(row.damaged_entry())
    }
}

/// The fields of an append or a reaction that only its log entry holds.
struct CommandTexts {
    /// The appended text, or the reaction's key.
    text: Text,
    username: Text,
    is_on: bool,
}
