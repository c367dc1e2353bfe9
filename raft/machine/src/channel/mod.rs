//! The state machine of a channel: a sequence of messages without gaps, and their changes.
//!
//! Message bodies stay in the log. `Table::Index` has one [`IndexRow`] for each batch that added messages or
//! changes, which points to the batch's log entry. `Table::State` holds the head, sessions, idempotency keys,
//! bans, jobs, scheduled messages, the current form of the messages that have changed (docs/adr/0037), and the
//! key-value state (docs/adr/0044). A change to that state has a position, but no index row.
//!
//! Invariants:
//! - Messages are numbered 1, 2, 3 … in log order, without gaps. Timestamps never decrease.
//! - A change has the next [position](crate::Pos) after the last message or change.
//! - A rejected command consumes no `seq` and no position.

mod agenda;
mod applying;
mod change_keys;
#[cfg(test)]
mod change_tests;
#[cfg(any(test, feature = "fuzzing"))]
pub mod client;
#[cfg(test)]
mod cursor_tests;
mod cursors;
mod demand;
mod erasure;
mod expiry;
mod head;
mod history;
mod index;
mod keys;
mod logical_hash;
pub mod mentions;
mod merged_search;
mod message;
mod message_row;
mod ops;
mod parts;
#[cfg(feature = "planted-bugs")]
pub mod planted;
mod preview;
mod reactors;
mod read_ahead;
mod replay;
mod restore;
mod rewrites;
mod search;
mod split_post;
mod stored_results;
mod tally;
#[cfg(test)]
mod tests;
mod threads;
mod user_data;
mod values;
mod window;
mod words;
#[cfg(test)]
mod work_tests;

use accord_types::Table;
use bytes::Bytes;

use super::batch::Batch;
use super::session::Sessions;
use super::{Applied, MachineError, Overlay, View};
use agenda::Agenda;
use applying::Applying;
use window::PackedKeys;

pub use agenda::{
    AgendaSummary, AgentCallRow, CHECKPOINT_BYTES_MAX, DRAFT_APPENDS_MAX, JOBS_ENDED_AGE_MS_MAX,
    JOBS_ENDED_MAX, JOBS_EXTERNAL_MAX, JOBS_LIVE_MAX, JOBS_MAX, JOBS_PAUSED_MAX, JobDetail, JobRow,
    LEASE_MS_MAX, LeaseFields, LeaseHash, Outcome, Question, REASON_BYTES_MAX, RELEASES_MAX,
    SCHEDULED_MAX, STEPS_BYTES_MAX, STEPS_MAX, STREAM_IDLE_MS_MAX, STREAMS_MAX, ScheduledRow,
    Stage, StepTotals, Terms, Usage, WAIT_MS_MAX, WAITS_MAX, Work, WorkFields, job, job_detail,
    job_steps, jobs, next_scheduled_time, scheduled, scheduled_after, scheduled_until,
    stream_deadlines,
};
pub use cursors::{Eras, Unread, time_after};
pub use demand::{Demand, Repeat, Replacement};
pub use erasure::{Blanker, Review, floor_row, leaves_text, trimmed_rows};
pub use expiry::{expired_through, oldest_timestamp};
pub use head::{Extent, Head, decode_head, head, head_key};
pub use history::{History, PageLimit};
pub use index::{
    Accepted, ChangeRecord, IndexRow, RecordKind, index_at, index_from, index_up_to, messages_of,
};
pub use keys::index as index_key;
#[cfg(feature = "planted-bugs")]
pub use keys::{is_idempotency_row, is_message_row};
pub use logical_hash::LogicalHash;
pub use merged_search::{MATCH_BYTES_MAX, Matches, MergedSearch, SearchKey, SearchQuery};
pub use message::{
    AnswerPlace, Change, ChangeKind, Committed, DeletedReply, Details, Event, Marks, Message,
    QuestionOrigin, Reaction, Replies, Turn,
};
pub use ops::*;
pub use parts::{MESSAGE_PART_BYTES_MAX, MESSAGE_PARTS_MAX, MessagePart, NewPart, PartRank, Parts};
pub use preview::{LastMessage, PREVIEW_BYTES_MAX};
pub use replay::Included;
pub use restore::adapt_restored;
pub use rewrites::{has_stream_rewrites, may_rewrite_stream};
pub use search::SEARCH_SCAN_MAX;
pub use tally::{Size, Tally};
pub use user_data::{UserItem, UserScan, UserScheduled};
pub use values::{
    InvalidTransaction, STATE_BYTES_MAX, STATE_KEY_BYTES_MAX, STATE_KEYS_MAX, StateEntry,
    StateRejection, StateSnapshot, StateWrite, TOMBSTONES_KEPT, TRANSACTION_BYTES_MAX,
    TRANSACTION_KEYS_MAX, Transaction,
};
pub use window::{KEY_AGE_MS_MAX, KEY_MESSAGES_MAX, KeyedRequest, find_stored_response};

/// The state machine of a channel.
#[derive(Debug)]
pub struct ChannelMachine {
    head: Head,
    sessions: Sessions,
    agenda: Agenda,
    packed_keys: PackedKeys,
}

impl ChannelMachine {
    /// Loads the state machine from a channel's rows. A new channel has no rows.
    ///
    /// # Errors
    /// If the rows cannot be read.
    pub fn load(view: &dyn View) -> Result<Self, MachineError> {
        let head = head(view)?;
        Ok(Self {
            head,
            sessions: Sessions::load(view)?,
            agenda: Agenda::load(view, &head)?,
            packed_keys: PackedKeys::load(view)?,
        })
    }

    /// Returns the head as of the last applied batch.
    #[must_use]
    pub fn head(&self) -> Head {
        self.head
    }

    /// Returns a summary of the channel's agenda.
    #[must_use]
    pub fn agenda_summary(&self) -> AgendaSummary {
        self.agenda.agenda_summary()
    }

    /// Returns the size of the rows that a busy channel has cached, usually less than 800 KiB.
    #[must_use]
    pub fn cached_bytes(&self) -> usize {
        self.packed_keys.cached_bytes()
    }

    /// Frees the cached rows. This changes no result.
    pub fn drop_cache(&mut self) {
        self.packed_keys.drop_cache();
    }

    /// Applies the next entry; see [`super::Machine::apply`].
    ///
    /// # Errors
    /// If this replica cannot read its rows. The caller must then discard the state machine and the overlay.
    pub fn apply(
        &mut self,
        overlay: &mut Overlay<'_>,
        log_index: u64,
        payload: &Bytes,
    ) -> Result<Applied, MachineError> {
        let Ok(batch) = Batch::read(payload) else {
            return Ok(Applied::malformed());
        };
        let (head, agenda) = (&mut self.head, &mut self.agenda);
        head.clock_ms = head.clock_ms.max(batch.timestamp_ms());
        let mut applying = Applying::new(payload, batch.slots(), head.pos());
        let (packed_keys, packs_keys) = (&mut self.packed_keys, window::packs_keys(&batch));
        let (mut keys_added, head_before) = (0, head.seq);
        let change_keys_before = head.extension.change_keys.total();
        let mut applied = self
            .sessions
            .apply_batch(overlay, &batch, |rows, slot, command| {
                keys_added += usize::from(has_key(command));
                let seq_before = head.seq;
                applying.slot = slot;
                let response = command.apply(&mut State {
                    rows,
                    head,
                    agenda,
                    batch: &mut applying,
                    packed_keys,
                    packs_keys,
                })?;
                if head.seq == seq_before {
                    return Ok((response, None));
                }
                let content = command
                    .content()
                    .expect("an operation that advances the head returns its message");
                applying.add_message(content.to_message(payload, head.seq, head.clock_ms));
                let stored = command.stored_message(&response, head);
                Ok((response, stored))
            })?;
        applied.cancelled = std::mem::take(&mut applying.cancelled);
        applied.acknowledged = std::mem::take(&mut applying.acknowledged);

        window::delete_expired(overlay, head, keys_added)?;
        packed_keys.finish_batch(overlay, head, head.seq - head_before)?;
        let change_keys_added = head.extension.change_keys.total() - change_keys_before;
        change_keys::delete_expired(
            overlay,
            head,
            usize::try_from(change_keys_added).unwrap_or(0),
        )?;
        values::results::finish_batch(overlay, head, &applying.result_keys)?;
        agenda.jobs.delete_expired(overlay, head.clock_ms);
        (head.jobs, head.scheduled) = (agenda.jobs.len(), agenda.scheduled.len());
        head.extension.streams = agenda.streams.len();
        overlay.put(Table::State, keys::head(), head.encode());
        applied.transaction_bytes = applying.transaction_bytes;
        let (row, committed) = applying.finish(log_index, head.clock_ms, applied.responses.len());
        if let Some((first, row)) = row {
            overlay.put(Table::Index, keys::index(first), row.encode());
        }
        applied.committed = (committed.through > committed.after).then_some(committed);
        Ok(applied)
    }
}

/// Returns whether a command has an idempotency key.
fn has_key(command: &Command<'_>) -> bool {
    let post = match command {
        Command::Transact(transact) => transact.message.as_ref().map(|it| &it.post.base),
        _ => command.keyed_post().map(|(post, _)| post),
    };
    post.is_some_and(|post| post.key.is_some())
}
