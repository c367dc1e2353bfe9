//! Removes the oldest messages, for retention.
//!
//! A trim hides messages and deletes their state rows. Each replica deletes their index rows and log entries on
//! its own, up to [`Head::floor`](crate::channel::Head::floor).

use std::ops::{Bound, Range};

use accord_types::{Order, Table};
use bincode::{BorrowDecode, Decode, Encode};

use super::{ChannelOp, State};
use crate::channel::keys;
use crate::channel::message::ChangeKind;
use crate::directory::CHANGES_LEVEL;
use crate::{ApplyResult, MachineError, NoRejection, Operation, View};

/// The maximum number of rows of each kind that one trim deletes.
const SWEEP_ROWS_MAX: usize = 4_096;

/// Removes the messages up to `through`, but not the command of an unfinished job or any message after it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, BorrowDecode)]
pub struct Trim {
    pub through: u64,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, Decode)]
pub struct Trimmed {
    /// The lowest `seq` that remains.
    pub oldest: u64,
    /// Whether rows of removed messages remain. Any further trim deletes more of them.
    pub has_more: bool,
}

impl Operation for Trim {
    const LEVEL: u32 = CHANGES_LEVEL;
    type Output = Trimmed;
    type Rejection = NoRejection;

    fn frees_space(&self) -> bool {
        true
    }
}

impl ChannelOp for Trim {
    fn apply(&self, state: &mut State<'_, '_>) -> ApplyResult<Self> {
        let unneeded = state
            .agenda
            .jobs
            .first_live_seq()
            .map_or(state.head.seq, |seq| seq - 1);
        let through = self.through.min(unneeded);
        if through >= state.head.oldest() {
            state.agenda.streams.close_through(state.rows, through);
            let changed = state.publish(through + 1, ChangeKind::Trimmed);
            let extension = &mut state.head.extension;
            extension.trimmed = through;
            (extension.trimmed_at, extension.trimmed_ms) = (changed.pos, changed.timestamp_ms);
        }
        Ok(Ok(Trimmed {
            has_more: state.sweep()?,
            oldest: state.head.oldest(),
        }))
    }
}

impl State<'_, '_> {
    /// Deletes rows of trimmed messages. Returns whether some remain.
    fn sweep(&mut self) -> Result<bool, MachineError> {
        let seqs = self.head.extension.swept + 1..self.head.oldest();
        let mut first_left = seqs.end;
        if self.head.extension.has_message_rows && !seqs.is_empty() {
            for tag in keys::MESSAGE_TAGS {
                let left = self.delete_rows(tag, seqs.clone(), SWEEP_ROWS_MAX)?;
                first_left = first_left.min(left.unwrap_or(seqs.end));
            }
        }
        self.head.extension.swept = first_left - 1;
        Ok(first_left < seqs.end)
    }

    /// Deletes up to `limit` rows with this tag that belong to `seqs`. If it stops at the limit, returns the
    /// `seq` that it has reached.
    pub(super) fn delete_rows(
        &mut self,
        tag: u8,
        seqs: Range<u64>,
        limit: usize,
    ) -> Result<Option<u64>, MachineError> {
        let (from, to) = (
            keys::of_message(tag, seqs.start),
            keys::of_message(tag, seqs.end),
        );
        let (from, to) = (Bound::Included(&*from), Bound::Excluded(&*to));
        let rows = self
            .rows
            .scan(Table::State, from, to, Order::Ascending, limit)?;
        let reached = rows
            .last()
            .filter(|_| rows.len() == limit)
            .and_then(|(key, _)| keys::parse_seq(key));
        for (key, _) in rows {
            self.rows.delete(Table::State, key);
        }
        Ok(reached)
    }
}
