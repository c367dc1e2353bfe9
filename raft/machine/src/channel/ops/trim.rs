//! Removes the oldest messages, for retention.
//!
//! A trim hides messages and deletes their state rows. Each replica deletes their index rows and log entries on
//! its own, up to [`Head::floor`](crate::channel::Head::floor).

use std::ops::{Bound, Range};

use accord_types::{Order, Table};
use bincode::{BorrowDecode, Decode, Encode};

use super::{ChannelOp, Checked, State};
use crate::channel::message::ChangeKind;
use crate::channel::{keys, mentions, threads};
use crate::directory::CHANGES_LEVEL;
use crate::{ApplyResult, MachineError, NoRejection, Operation, View, codec};

/// The age up to which an open stream holds back trimming. Without a limit, any writer could suspend retention.
pub const STREAM_HOLD_MS_MAX: u64 = 60 * 60 * 1000;
const CHECKED_TRIM_VERSION: u8 = 1;
/// The maximum number of rows of each kind that one trim deletes.
const SWEEP_ROWS_MAX: usize = 4_096;
/// The size of the rows of one kind after which a trim stops reading, because it delays the channel's posts.
const SWEEP_BYTES_MAX: usize = 4 << 20;
/// The number of rows that a trim holds in memory at a time. A text row can have 1 MiB, and a list of mentions 50 KiB.
const PAGE_ROWS: usize = 256;
const TEXT_PAGE_ROWS: usize = 16;

/// Removes the messages up to `through`, but not the command of an unfinished job or any message after it. A job that
/// is paused, or has had leases for a long time, loses its command instead.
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
            .first_held_seq(state.head.clock_ms)
            .map_or(state.head.seq, |seq| seq - 1);
        let through = self.through.min(unneeded);
        if through >= state.head.oldest() {
            if state.checked_trim()?.is_some() {
                let last = state.original(through)?.message;
                state.set_checked_trim(last.timestamp_ms);
            }
            state.agenda.streams.close_through(state.rows, through);
            state.orphan_jobs_through(through)?;
            state.erase_error_details(0..=through);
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

/// Stops before an open stream. From a channel's first such trim on, its threads outlive their roots.
impl ChannelOp for Checked<Trim> {
    fn apply(&self, state: &mut State<'_, '_>) -> ApplyResult<Self> {
        if state.checked_trim()?.is_none() {
            state.set_checked_trim(state.head.extension.trimmed_ms);
        }
        let (mut through, mut after) = (self.0.through, 0);
        while let Some(seq) = state.agenda.streams.first_after(after)
            && seq <= through
        {
            let opened_ms = state.original(seq)?.message.timestamp_ms;
            if state.head.clock_ms.saturating_sub(opened_ms) < STREAM_HOLD_MS_MAX {
                through = seq - 1;
            }
            after = seq;
        }
        Trim { through }.apply(state)
    }
}

impl State<'_, '_> {
    /// Returns the timestamp of the last trimmed message, or `None` before the channel's first checked trim.
    pub(super) fn checked_trim(&self) -> Result<Option<u64>, MachineError> {
        let row = self.rows.get(Table::State, &keys::checked_trim())?;
        let decoded = row.map(|row| codec::decode_record(CHECKED_TRIM_VERSION, &row));
        decoded.transpose().map_err(|_| MachineError::Row("trim"))
    }

    fn set_checked_trim(&mut self, timestamp_ms: u64) {
        let row = codec::encode_record(CHECKED_TRIM_VERSION, &timestamp_ms);
        self.rows.put(Table::State, keys::checked_trim(), row);
    }

    /// Deletes rows of trimmed messages. Returns whether some remain.
    fn sweep(&mut self) -> Result<bool, MachineError> {
        let (first, oldest) = (self.head.extension.swept + 1, self.head.oldest());
        let mut first_left = oldest;
        if self.head.extension.has_message_rows && first < oldest {
            let mut found = Vec::new();
            for tag in keys::MESSAGE_TAGS {
                let seqs = first..oldest.min(first_left + 1);
                let reached = self.find_rows(tag, seqs, &mut found)?;
                first_left = first_left.min(reached.unwrap_or(oldest));
            }
            // No kind of row runs ahead of the others, or each later step would scan its tombstones again.
            found.retain(|key| keys::parse_seq(key) <= Some(first_left));
            let keeps_threads = self.checked_trim()?.is_some();
            for key in found {
                if keeps_threads {
                    threads::update_orphans(self.rows, &key, oldest);
                }
                match keys::parse_seq(&key) {
                    Some(seq) if key[0] == keys::MENTIONS_TAG => mentions::remove(self.rows, seq)?,
                    _ => self.rows.delete(Table::State, key),
                }
            }
        }
        self.head.extension.swept = first_left - 1;
        Ok(first_left < oldest)
    }

    /// Adds the keys with this tag that belong to `seqs` to `found`. If it stops at a limit, returns the `seq` that
    /// it has reached.
    fn find_rows(
        &self,
        tag: u8,
        seqs: Range<u64>,
        found: &mut Vec<Vec<u8>>,
    ) -> Result<Option<u64>, MachineError> {
        let page_rows = match tag {
            keys::TEXT_TAG | keys::PART_TAG | keys::MENTIONS_TAG => TEXT_PAGE_ROWS,
            _ => PAGE_ROWS,
        };
        let end = keys::of_message(tag, seqs.end);
        let mut start = Bound::Included(keys::of_message(tag, seqs.start));
        let (mut rows, mut bytes) = (0, 0);
        loop {
            let (from, to) = (start.as_ref().map(Vec::as_slice), Bound::Excluded(&*end));
            let page = self
                .rows
                .scan(Table::State, from, to, Order::Ascending, page_rows)?;
            rows += page.len();
            if tag == keys::MENTIONS_TAG {
                rows += page
                    .iter()
                    .map(|(_, row)| mentions::index_rows(row))
                    .sum::<usize>();
            }
            bytes += page.iter().map(|(_, value)| value.len()).sum::<usize>();
            let last = page.get(page_rows - 1).map(|(key, _)| key.clone());
            found.extend(page.into_iter().map(|(key, _)| key));
            match last {
                None => return Ok(None),
                Some(last) if rows >= SWEEP_ROWS_MAX || bytes >= SWEEP_BYTES_MAX => {
                    return Ok(keys::parse_seq(&last));
                }
                Some(last) => start = Bound::Excluded(last),
            }
        }
    }
}
