//! The state machine of a channel: a sequence of messages without gaps.
//!
//! Message bodies stay in the log. `Table::Index` has one [`IndexRow`] for each batch that added messages,
//! which points to the batch's log entry. `Table::State` holds the head, sessions, idempotency keys, bans,
//! jobs and scheduled messages.
//!
//! Invariants:
//! - Messages are numbered 1, 2, 3 … in log order, without gaps. Timestamps never decrease, and all messages
//!   of a batch have the same timestamp.
//! - A rejected command does not consume a `seq`.
//! - Given an index row and its log entry, [`committed`] returns exactly the messages that applying the entry
//!   added.

mod agenda;
mod history;
mod keys;
mod logical_hash;
mod ops;
#[cfg(test)]
mod tests;
mod window;

use accord_types::Table;
use bincode::{Decode, Encode};
use bytes::Bytes;

use super::batch::Batch;
use super::session::Sessions;
use super::text::Text;
use super::{Applied, DecodeError, MachineError, Overlay, View, codec};
use agenda::Agenda;
use history::AcceptedSlots;

pub use agenda::{
    AgendaSummary, AgentCallRow, JOBS_ENDED_AGE_MS_MAX, JOBS_ENDED_MAX, JOBS_EXTERNAL_MAX,
    JOBS_LIVE_MAX, JobRow, REASON_BYTES_MAX, SCHEDULED_MAX, ScheduledRow, Stage, job, jobs,
    next_scheduled_time, scheduled, scheduled_after, scheduled_until,
};
pub use history::{Accepted, IndexRow, committed, index_at, index_from, index_up_to};
#[cfg(feature = "planted-bugs")]
pub use keys::is_idempotency_row;
pub use logical_hash::LogicalHash;
pub use ops::*;
pub use window::{KEY_AGE_MS_MAX, KEY_MESSAGES_MAX, KeyedRequest, find_stored_response};

const HEAD_VERSION: u8 = 1;
/// Adds the counts of jobs and scheduled messages.
const AGENDA_HEAD_VERSION: u8 = 2;
/// Adds the count of bans to version 2.
const BANS_HEAD_VERSION: u8 = 3;

/// A channel's last `seq`, its clock, and its row counts.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Head {
    /// The `seq` of the last message, or 0 in an empty channel.
    pub seq: u64,
    /// The channel's clock: the highest batch timestamp so far, in Unix milliseconds.
    pub clock_ms: u64,
    /// A lower bound on the `seq` and timestamp of the oldest stored idempotency key. It avoids a scan when
    /// no key has expired.
    oldest_key: Option<(u64, u64)>,
    /// The number of stored jobs, including ended ones.
    jobs: u32,
    /// The number of scheduled messages.
    scheduled: u32,
    /// The number of banned users.
    bans: u64,
}

/// Version 1 of the head row, which has no counts. Later versions start with these fields.
#[derive(Encode, Decode)]
struct HeadV1 {
    seq: u64,
    clock_ms: u64,
    oldest_key: Option<(u64, u64)>,
}

impl Head {
    fn encode(&self) -> Vec<u8> {
        let plain = HeadV1 {
            seq: self.seq,
            clock_ms: self.clock_ms,
            oldest_key: self.oldest_key,
        };
        match (self.jobs, self.scheduled) {
            counts if self.bans > 0 => {
                codec::encode_record(BANS_HEAD_VERSION, &((plain, counts), self.bans))
            }
            (0, 0) => codec::encode_record(HEAD_VERSION, &plain),
            counts => codec::encode_record(AGENDA_HEAD_VERSION, &(plain, counts)),
        }
    }

    fn decode(row: &[u8]) -> Result<Self, DecodeError> {
        let ((plain, (jobs, scheduled)), bans): ((HeadV1, _), _) = match row.first() {
            Some(&BANS_HEAD_VERSION) => codec::decode_record(BANS_HEAD_VERSION, row)?,
            Some(&AGENDA_HEAD_VERSION) => (codec::decode_record(AGENDA_HEAD_VERSION, row)?, 0),
            _ => ((codec::decode_record(HEAD_VERSION, row)?, (0, 0)), 0),
        };
        Ok(Self {
            seq: plain.seq,
            clock_ms: plain.clock_ms,
            oldest_key: plain.oldest_key,
            jobs,
            scheduled,
            bans,
        })
    }
}

/// A committed message.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Message {
    /// The position in the channel, from 1.
    pub seq: u64,
    pub id: [u8; 16],
    /// Unix milliseconds by the channel's clock.
    pub timestamp_ms: u64,
    pub username: Text,
    pub body: Text,
    /// The id of the message that this one replies to.
    pub reply_to: Option<[u8; 16]>,
    /// The agent that wrote the message, if any.
    pub agent: Option<Text>,
}

/// The messages that one batch added.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Committed {
    /// The `seq` of the first message.
    pub first_seq: u64,
    /// The timestamp of all the messages, in Unix milliseconds by the channel's clock.
    pub timestamp_ms: u64,
    /// The messages in order of `seq`. Never empty.
    pub messages: Vec<Message>,
}

/// The state machine of a channel.
#[derive(Debug)]
pub struct ChannelMachine {
    head: Head,
    sessions: Sessions,
    agenda: Agenda,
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
        let first_seq = head.seq + 1;
        let mut messages = Vec::with_capacity(batch.slots());
        let mut keys_added = 0;
        let mut cancelled = Vec::new();
        let mut accepted = AcceptedSlots::default();
        let mut applied = self
            .sessions
            .apply_batch(overlay, &batch, |rows, slot, command| {
                keys_added += usize::from(has_key(&command));
                let seq_before = head.seq;
                let cancelled = &mut cancelled;
                let response = command.apply(&mut State {
                    rows,
                    head,
                    agenda,
                    cancelled,
                })?;
                if head.seq > seq_before {
                    let content = command
                        .content()
                        .expect("an operation that advances the head returns its message");
                    messages.push(message(payload, head, &content));
                    accepted.push(slot);
                }
                Ok(response)
            })?;
        applied.cancelled = cancelled;
        window::delete_expired(overlay, head, keys_added)?;
        agenda.jobs.delete_expired(overlay, head.clock_ms);
        (head.jobs, head.scheduled) = (agenda.jobs.len(), agenda.scheduled.len());
        overlay.put(Table::State, keys::head(), head.encode());
        if !messages.is_empty() {
            let row = IndexRow::new(log_index, head.clock_ms, accepted, applied.responses.len());
            overlay.put(Table::Index, keys::index(first_seq), row.encode());
            applied.committed = Some(Committed {
                first_seq,
                timestamp_ms: head.clock_ms,
                messages,
            });
        }
        Ok(applied)
    }
}

/// Reads the channel's head from its rows.
///
/// # Errors
/// If the rows cannot be read.
pub fn head(view: &dyn View) -> Result<Head, MachineError> {
    decode_head(view.get(Table::State, &keys::head())?.as_deref())
}

/// Returns the key of the head row in `Table::State`.
#[must_use]
pub fn head_key() -> Vec<u8> {
    keys::head()
}

/// Decodes a head row. A missing row means an empty channel.
///
/// # Errors
/// If the row is damaged.
pub fn decode_head(row: Option<&[u8]>) -> Result<Head, MachineError> {
    match row {
        Some(row) => Head::decode(row).map_err(|_| MachineError::Row("channel head")),
        None => Ok(Head::default()),
    }
}

/// Returns whether a command has an idempotency key.
fn has_key(command: &Command<'_>) -> bool {
    command
        .keyed_post()
        .is_some_and(|(post, _)| post.key.is_some())
}

/// Builds the message at `head`. Its texts share the memory of `payload`.
fn message(payload: &Bytes, head: &Head, content: &Content<'_>) -> Message {
    Message {
        seq: head.seq,
        id: content.id,
        timestamp_ms: head.clock_ms,
        username: Text::within(payload, content.username),
        body: Text::within(payload, content.body),
        reply_to: content.reply_to,
        agent: content.agent.map(|agent| Text::within(payload, agent)),
    }
}
