//! The deadlines of open streams. A stream that reaches its deadline without an append is interrupted.
//!
//! Invariant: each open stream has one deadline row, and a channel has at most [`STREAMS_MAX`].

use std::collections::BTreeMap;

use accord_types::{Order, Table};

use super::super::keys;
use crate::{MachineError, Overlay, Row, View, codec};

/// The maximum number of open streams in a channel.
pub const STREAMS_MAX: usize = 256;
/// The time without an append after which a stream is interrupted.
pub const STREAM_IDLE_MS_MAX: u64 = 5 * 60 * 1000;
/// The extra time that a new deadline allows, so that only one append in this period moves the deadline.
const SLACK_MS: u64 = 5_000;
const DEADLINE_VERSION: u8 = 1;

/// An in-memory copy of the deadline rows.
#[derive(Debug, Default)]
pub(in super::super) struct Streams {
    /// The deadline of each open stream, by the `seq` of its message.
    deadlines: BTreeMap<u64, u64>,
    revision: u64,
}

impl Streams {
    pub(super) fn load(view: &dyn View, count: u32) -> Result<Self, MachineError> {
        let mut all = Self::default();
        if count > 0 {
            all.deadlines.extend(stream_deadlines(view)?);
        }
        match all.len() == count {
            true => Ok(all),
            false => Err(MachineError::Row("streams")),
        }
    }

    pub(in super::super) fn len(&self) -> u32 {
        u32::try_from(self.deadlines.len()).unwrap_or(u32::MAX)
    }

    pub(in super::super) fn is_full(&self) -> bool {
        self.deadlines.len() >= STREAMS_MAX
    }

    pub(super) fn revision(&self) -> u64 {
        self.revision
    }

    pub(super) fn next_due(&self) -> Option<u64> {
        self.deadlines.values().min().copied()
    }

    pub(in super::super) fn is_due(&self, seq: u64, clock_ms: u64) -> bool {
        self.deadlines
            .get(&seq)
            .is_some_and(|due_ms| *due_ms <= clock_ms)
    }

    /// Returns the first open stream above the message `seq`.
    pub(in super::super) fn first_after(&self, seq: u64) -> Option<u64> {
        self.deadlines.range(seq + 1..).next().map(|(seq, _)| *seq)
    }

    /// Opens a stream or records an append to it.
    pub(in super::super) fn touch(&mut self, rows: &mut Overlay<'_>, seq: u64, clock_ms: u64) {
        let earliest_ms = clock_ms.saturating_add(STREAM_IDLE_MS_MAX);
        if self
            .deadlines
            .get(&seq)
            .is_none_or(|due_ms| *due_ms < earliest_ms)
        {
            let due_ms = earliest_ms.saturating_add(SLACK_MS);
            rows.put(
                Table::State,
                keys::stream(seq),
                codec::encode_record(DEADLINE_VERSION, &due_ms),
            );
            self.deadlines.insert(seq, due_ms);
            self.revision += 1;
        }
    }

    pub(in super::super) fn close(&mut self, rows: &mut Overlay<'_>, seq: u64) {
        if self.deadlines.remove(&seq).is_some() {
            rows.delete(Table::State, keys::stream(seq));
            self.revision += 1;
        }
    }

    /// Closes the streams of the messages up to `seq`.
    pub(in super::super) fn close_through(&mut self, rows: &mut Overlay<'_>, seq: u64) {
        while let Some((&first, _)) = self.deadlines.range(..=seq).next() {
            self.close(rows, first);
        }
    }
}

/// Returns the `seq` and the deadline of each open stream.
///
/// # Errors
/// If the rows cannot be read.
pub fn stream_deadlines(view: &dyn View) -> Result<Vec<(u64, u64)>, MachineError> {
    let (from, to) = keys::ALL_STREAMS;
    let rows = view.scan(Table::State, from, to, Order::Ascending, STREAMS_MAX)?;
    let decode = |(key, value): Row| {
        Some((
            keys::parse_seq(&key)?,
            codec::decode_record(DEADLINE_VERSION, &value).ok()?,
        ))
    };
    let deadlines: Option<Vec<_>> = rows.into_iter().map(decode).collect();
    deadlines.ok_or(MachineError::Row("streams"))
}
