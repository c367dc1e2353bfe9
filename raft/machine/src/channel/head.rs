//! The head row of a channel.
//!
//! Invariant: the row has the oldest version that can hold its values. A channel that uses no newer feature
//! therefore stays readable for older programs.

use accord_types::Table;
use bincode::{Decode, Encode};

use super::change_keys::ChangeKeys;
use super::keys;
use super::values::Totals;
use super::values::results::Results;
use crate::{DecodeError, MachineError, Pos, View, codec};

const HEAD_VERSION: u8 = 1;
/// Adds the counts of jobs and scheduled messages.
const AGENDA_HEAD_VERSION: u8 = 2;
/// Adds the count of bans to version 2.
const BANS_HEAD_VERSION: u8 = 3;
/// Adds the [`Extension`] to version 3.
const EXTENDED_HEAD_VERSION: u8 = 4;
/// Adds the totals of the state and the range of stored results to version 4.
const STATE_HEAD_VERSION: u8 = 5;

/// A channel's last `seq`, its clock, and its row counts.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Head {
    /// The `seq` of the last message, or 0 in an empty channel.
    pub seq: u64,
    /// The channel's clock: the highest batch timestamp so far, in Unix milliseconds.
    pub clock_ms: u64,
    /// A lower bound on the `seq` and timestamp of the oldest single idempotency key, if there is one. It
    /// avoids a scan when no key has expired.
    pub(super) oldest_key: Option<(u64, u64)>,
    /// The number of stored jobs, including ended ones.
    pub(super) jobs: u32,
    /// The number of scheduled messages.
    pub(super) scheduled: u32,
    /// The number of banned users.
    pub(super) bans: u64,
    pub(super) extension: Extension,
    pub(super) state: Totals,
    pub(super) results: Results,
}

/// The part of the head that only commands from feature level 5 on change.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Encode, Decode)]
pub(super) struct Extension {
    /// The position of the last change.
    pub(super) changed_at: Pos,
    /// Whether any message has had a row. If not, readers skip the lookup.
    pub(super) has_message_rows: bool,
    /// The number of open streams.
    pub(super) streams: u32,
    pub(super) change_keys: ChangeKeys,
    /// Retention has removed the messages up to this `seq`.
    pub(super) trimmed: u64,
    /// The position and the time of the last trim.
    pub(super) trimmed_at: Pos,
    pub(super) trimmed_ms: u64,
    /// The rows of the messages up to this `seq` are deleted. At most `trimmed`.
    pub(super) swept: u64,
}

/// The bounds of a channel's history.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, Decode)]
pub struct Extent {
    /// The position of the last message or change.
    pub pos: Pos,
    /// The position of the last change, or 0 if there has been none.
    pub changed_at: Pos,
    /// The lowest `seq` that retention has not removed. It exceeds the head if no message remains.
    pub oldest: u64,
}

impl Extent {
    /// Returns the extent of a channel that has only had posts.
    #[must_use]
    pub fn of_posts(head: u64) -> Extent {
        Extent {
            pos: Pos::of(head),
            changed_at: Pos::default(),
            oldest: 1,
        }
    }

    /// Returns whether retention has removed a message that follows `after`. Position 0 stands for the oldest
    /// message, so it is always valid.
    #[must_use]
    pub fn has_gap_after(&self, after: Pos) -> bool {
        after != Pos::default() && after.seq < self.oldest.saturating_sub(1)
    }
}

/// Version 1 of the head row, which has no counts. Later versions start with these fields.
#[derive(Encode, Decode)]
struct HeadV1 {
    seq: u64,
    clock_ms: u64,
    oldest_key: Option<(u64, u64)>,
}

impl Head {
    /// Returns the position of the last message or change.
    #[must_use]
    pub fn pos(&self) -> Pos {
        Pos::of(self.seq).max(self.extension.changed_at)
    }

    /// Returns the size of the state's keys and values.
    #[must_use]
    pub fn state_bytes(&self) -> u64 {
        self.state.bytes
    }

    /// Returns the position of the last change to the state, or 0 if there has been none.
    #[must_use]
    pub fn state_changed_at(&self) -> Pos {
        self.state.changed_at
    }

    /// Returns the lowest `seq` that retention has not removed.
    #[must_use]
    pub fn oldest(&self) -> u64 {
        self.extension.trimmed + 1
    }

    /// Whether rows of trimmed messages remain, which a further trim deletes.
    #[must_use]
    pub fn has_unfinished_trim(&self) -> bool {
        self.extension.swept < self.extension.trimmed
    }

    /// Returns the lowest position that a read can need. The index rows and log entries before the row that
    /// covers it may be deleted.
    #[must_use]
    pub fn floor(&self) -> Pos {
        Pos::of(self.oldest()).min(self.extension.trimmed_at)
    }

    #[must_use]
    pub fn extent(&self) -> Extent {
        Extent {
            pos: self.pos(),
            changed_at: self.extension.changed_at,
            oldest: self.oldest(),
        }
    }

    pub(super) fn encode(&self) -> Vec<u8> {
        let plain = HeadV1 {
            seq: self.seq,
            clock_ms: self.clock_ms,
            oldest_key: self.oldest_key,
        };
        let counts = (self.jobs, self.scheduled);
        if (self.state, self.results) != Default::default() {
            let fields = (
                plain,
                counts,
                self.bans,
                self.extension,
                self.state,
                self.results,
            );
            codec::encode_record(STATE_HEAD_VERSION, &fields)
        } else if self.extension != Extension::default() {
            let fields = (plain, counts, self.bans, self.extension);
            codec::encode_record(EXTENDED_HEAD_VERSION, &fields)
        } else if self.bans > 0 {
            codec::encode_record(BANS_HEAD_VERSION, &(plain, counts, self.bans))
        } else if counts != (0, 0) {
            codec::encode_record(AGENDA_HEAD_VERSION, &(plain, counts))
        } else {
            codec::encode_record(HEAD_VERSION, &plain)
        }
    }

    pub(super) fn decode(row: &[u8]) -> Result<Self, DecodeError> {
        let none = Extension::default();
        let (mut state, mut results) = Default::default();
        let (plain, (jobs, scheduled), bans, extension): (HeadV1, _, _, _) = match row.first() {
            Some(&STATE_HEAD_VERSION) => {
                let fields;
                (fields, state, results) = codec::decode_record(STATE_HEAD_VERSION, row)?;
                fields
            }
            Some(&EXTENDED_HEAD_VERSION) => codec::decode_record(EXTENDED_HEAD_VERSION, row)?,
            Some(&BANS_HEAD_VERSION) => {
                let (plain, counts, bans) = codec::decode_record(BANS_HEAD_VERSION, row)?;
                (plain, counts, bans, none)
            }
            Some(&AGENDA_HEAD_VERSION) => {
                let (plain, counts) = codec::decode_record(AGENDA_HEAD_VERSION, row)?;
                (plain, counts, 0, none)
            }
            _ => (codec::decode_record(HEAD_VERSION, row)?, (0, 0), 0, none),
        };
        Ok(Self {
            seq: plain.seq,
            clock_ms: plain.clock_ms,
            oldest_key: plain.oldest_key,
            jobs,
            scheduled,
            bans,
            extension,
            state,
            results,
        })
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
