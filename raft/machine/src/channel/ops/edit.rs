//! Edits and deletes messages.

use std::ops::Bound;

use accord_types::{Order, Table};
use bincode::{BorrowDecode, Encode};

use super::change::or_reject;
use super::{ChangeRejection, Changed, ChannelOp, Checked, State};
use crate::channel::change_keys::{ChangeKey, Stored};
use crate::channel::message::{ChangeKind, DeletedReply, Marks, ThreadRole};
use crate::channel::message_row::{Body, MessageRow};
use crate::channel::{Parts, keys, mentions, window};
use crate::directory::CHANGES_LEVEL;
use crate::{ApplyResult, MachineError, Operation, Text, View};

/// The total size of edited texts at which a batch rejects further edits. An edit of only the data rewrites the
/// whole text, so a batch of small commands could otherwise use gigabytes. Edits that carry their text stay below it.
const EDITED_BYTES_MAX: usize = 4 * crate::BATCH_BYTES_MAX;

/// Replaces the text or the data of a message, and removes its parts.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, BorrowDecode)]
pub struct Edit<'a> {
    pub seq: u64,
    pub author: &'a str,
    /// The new text, or `None` to keep it.
    pub text: Option<&'a str>,
    /// The new data, `Some(None)` to remove it, or `None` to keep it.
    pub data: Option<Option<&'a str>>,
    pub key: Option<&'a str>,
    /// The proposer's limit on the size of the text and the data. Streamed text that is kept does not count.
    pub bytes_max: u64,
}

impl Operation for Edit<'_> {
    const LEVEL: u32 = CHANGES_LEVEL;
    type Output = Changed;
    type Rejection = ChangeRejection;
}

impl ChannelOp for Edit<'_> {
    fn apply(&self, state: &mut State<'_, '_>) -> ApplyResult<Self> {
        let request = ("edit", self.seq, self.text.is_some(), self.data.is_some());
        let key = ChangeKey::find(state.rows, self.author, self.key, &request)?;
        match key.as_ref().and_then(|key| key.stored(state.head)) {
            Some(Stored::Same(first)) if self.may_equal(state, first)? => return Ok(Ok(first)),
            Some(_) => return Ok(Err(ChangeRejection::KeyReused)),
            None => {}
        }
        if state.is_banned(self.author)? {
            return Ok(Err(ChangeRejection::Banned));
        }
        let mut row = or_reject!(state.target_of(self.seq, Some(self.author))?);
        if row.is_deleted {
            return Ok(Err(ChangeRejection::Deleted));
        }
        if row.open_stream().is_some() {
            return Ok(Err(ChangeRejection::StillStreaming));
        }
        if state.batch.edited_bytes >= EDITED_BYTES_MAX {
            return Ok(Err(ChangeRejection::Overloaded));
        }
        let current = match row.stored_body(state.rows, self.seq)? {
            Some(body) => body,
            None => Body::of(&state.original(self.seq)?.message),
        };
        let body = self.replace(current.clone());
        state.batch.edited_bytes += body.bytes();
        if body.text.trim().is_empty() && body.data.is_none() {
            return Ok(Err(ChangeRejection::Empty));
        }
        let is_streamed = self.text.is_none() && row.stream.is_some();
        let exempt = if is_streamed { body.text.len() } else { 0 };
        if (body.bytes() - exempt) as u64 > self.bytes_max {
            let bytes_max = self.bytes_max;
            return Ok(Err(ChangeRejection::TooLarge { bytes_max }));
        }

        state.forget_fingerprint(self.seq, &row)?;
        state.erase_error_details(self.seq..=self.seq);
        if row.stream.is_some() && body.text != current.text {
            let pairs = current.text.as_bytes().iter().zip(body.text.as_bytes());
            state.forget_appends(self.seq, pairs.take_while(|(old, new)| old == new).count())?;
        }
        state.remove_parts(self.seq, &mut row)?;
        let edited_ms = state.head.clock_ms;
        row.edited = Some((state.head.pos().next_change(), edited_ms));
        row.set_body(state.rows, self.seq, body.clone());
        let Body { text, data } = body;
        let changed = state.change(
            self.seq,
            row,
            ChangeKind::Edited {
                text,
                parts: Parts::default(),
                data,
                marks: Marks::default(),
                edited_ms,
            },
        );
        if let Some(key) = key {
            key.store(state.rows, state.head, changed);
        }
        Ok(Ok(changed))
    }

    fn clear_text(&mut self) {
        (self.text, self.data) = (None, None);
    }
}

/// Reports a repeat whose text could not be compared with the first edit's.
impl ChannelOp for Checked<Edit<'_>> {
    fn apply(&self, state: &mut State<'_, '_>) -> ApplyResult<Self> {
        let (seq, first) = (self.0.seq, or_reject!(self.0.apply(state)?));
        Ok(match or_reject!(state.target(seq)?).edited {
            Some((pos, _)) if pos == first.pos => Ok(first),
            _ => Err(ChangeRejection::Superseded { seq, first }),
        })
    }

    fn clear_text(&mut self) {
        self.0.clear_text();
    }
}

impl Edit<'_> {
    fn replace(&self, body: Body) -> Body {
        Body {
            text: self.text.map_or(body.text, Text::from),
            data: self.data.map_or(body.data, |data| data.map(Text::from)),
        }
    }

    /// Returns false if this edit differs from the one that had the result `first`. The two can be compared only
    /// while that edit is the message's last.
    fn may_equal(&self, state: &State<'_, '_>, first: Changed) -> Result<bool, MachineError> {
        let is_last = |row: &MessageRow| row.edited.is_some_and(|(pos, _)| pos == first.pos);
        let Some(row) = state.target(self.seq)?.ok().filter(is_last) else {
            return Ok(true);
        };
        let body = row.stored_body(state.rows, self.seq)?;
        Ok(body.is_none_or(|body| self.replace(body.clone()) == body))
    }
}

/// Removes a message's text, parts, data, mentions and reactions. Deleting a deleted message succeeds.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, BorrowDecode)]
pub struct Delete<'a> {
    pub seq: u64,
    /// The user who must be the author, or `None` for a manager.
    pub author: Option<&'a str>,
}

impl Operation for Delete<'_> {
    const LEVEL: u32 = CHANGES_LEVEL;
    type Output = Changed;
    type Rejection = ChangeRejection;

    fn frees_space(&self) -> bool {
        true
    }
}

impl ChannelOp for Delete<'_> {
    fn apply(&self, state: &mut State<'_, '_>) -> ApplyResult<Self> {
        let mut row = or_reject!(state.target_of(self.seq, self.author)?);
        if row.is_deleted {
            return Ok(Ok(state.unchanged()));
        }
        state.forget_fingerprint(self.seq, &row)?;
        state.erase_error_details(self.seq..=self.seq);
        if !std::mem::take(&mut row.reactions).is_empty() {
            state.delete_user_reactions(self.seq)?;
        }
        if row.stream.is_some() {
            state.forget_appends(self.seq, 0)?;
        }
        state.remove_parts(self.seq, &mut row)?;
        mentions::remove(state.rows, self.seq)?;
        row.set_body(state.rows, self.seq, Body::default());
        (row.is_deleted, row.edited, row.stream) = (true, None, None);
        state.agenda.streams.close(state.rows, self.seq);
        if let Some(reply) = state.count_deleted_reply(self.seq)? {
            row.thread = ThreadRole::DeletedReply(reply);
        }
        let kind = row.thread.deletion();
        let changed = state.change(self.seq, row, kind);
        state.end_job_of_message(self.seq, true)?;
        Ok(Ok(changed))
    }
}

impl State<'_, '_> {
    /// Counts a deletion in the root of the message's thread, if it has one. A batch that a released program could
    /// apply counts nothing.
    fn count_deleted_reply(&mut self, seq: u64) -> Result<Option<DeletedReply>, MachineError> {
        if !self.packs_keys || !self.head.extension.has_message_rows {
            return Ok(None);
        }
        let Some(root) = self.original(seq)?.message.thread() else {
            return Ok(None);
        };
        let mut row = self.target(root)?.unwrap_or_default();
        let Some(mut replies) = row.thread.replies() else {
            return Ok(None);
        };
        replies.deleted += 1;
        row.thread = Some(replies).into();
        self.store_row(root, &row);
        let deleted = replies.deleted;
        Ok(Some(DeletedReply { root, deleted }))
    }

    fn delete_user_reactions(&mut self, seq: u64) -> Result<(), MachineError> {
        let [from, to] = [seq, seq + 1].map(|seq| keys::of_message(keys::USER_REACTIONS_TAG, seq));
        let (from, to) = (Bound::Included(&*from), Bound::Excluded(&*to));
        let rows = self
            .rows
            .scan(Table::State, from, to, Order::Ascending, usize::MAX)?;
        for (key, _) in rows {
            self.rows.delete(Table::State, key);
        }
        Ok(())
    }

    /// Clears the hash of the posted text from the message's idempotency key, unless that is already done.
    fn forget_fingerprint(&mut self, seq: u64, row: &MessageRow) -> Result<(), MachineError> {
        if row.edited.is_some() {
            return Ok(());
        }
        self.packed_keys.clear_fingerprint(self.rows, seq)?;
        if self.head.oldest_key.is_none() {
            return Ok(());
        }
        let original = self.original(seq)?;
        window::clear_fingerprint(self.rows, seq, &original.message.id, original.was_scheduled)
    }
}
