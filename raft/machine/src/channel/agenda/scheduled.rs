//! Scheduled messages.
//!
//! Each message has two rows: its content, keyed by id, and an index entry, keyed by due time. The content
//! row stores the body, because no index points to the log entry that scheduled the message.
//!
//! Invariants:
//! - Both rows exist, or neither.
//! - A message is delivered or cancelled at most once, and is never delivered before its due time by the
//!   channel's clock.
//! - A channel has at most [`SCHEDULED_MAX`] scheduled messages.

use std::collections::BTreeSet;
use std::ops::Bound;

use accord_types::{Order, Table};
use bincode::{Decode, Encode};

use super::super::keys;
use super::super::ops::{Extras, Schedule, Scheduled};
use crate::directory::tasks::Fence;
use crate::{MachineError, Overlay, View, codec};

/// The maximum number of scheduled messages in a channel.
pub const SCHEDULED_MAX: usize = 1_000;

const SCHEDULED_VERSION: u8 = 1;
/// Adds the data and the thread.
const EXTENDED_VERSION: u8 = 2;
/// Has the fields of version 2, and marks a message that needs a grant.
const GRANTED_VERSION: u8 = 3;
/// The whole value of a due-time index row. The key holds the due time and the id.
const DUE_INDEX_VERSION: u8 = 1;

/// A stored scheduled message.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ScheduledRow {
    /// The due time, in Unix milliseconds by the channel's clock.
    pub due_ms: u64,
    /// The time at which the message was scheduled, in Unix milliseconds by the channel's clock.
    pub created_ms: u64,
    pub fence: Fence,
    pub username: String,
    pub body: String,
    /// The id of the message that this one replies to.
    pub reply_to: Option<[u8; 16]>,
    /// The job to create on delivery, if the message is an agent command.
    pub call: Option<AgentCallRow>,
    /// A JSON object on one line.
    pub data: Option<String>,
    /// The `seq` of the thread's root.
    pub thread: Option<u64>,
    /// Whether the author may write only because of a grant.
    pub needs_grant: bool,
}

impl ScheduledRow {
    /// Returns the extras with which the message is delivered, if it has any.
    #[must_use]
    pub fn extras(&self) -> Option<Extras<'_>> {
        let extras = Extras {
            data: self.data.as_deref(),
            thread: self.thread,
            ..Extras::default()
        };
        (extras != Extras::default()).then_some(extras)
    }

    fn encode(&self) -> Vec<u8> {
        let plain = (
            self.due_ms,
            self.created_ms,
            self.fence,
            &self.username,
            &self.body,
            self.reply_to,
            &self.call,
        );
        let version = match (self.needs_grant, self.extras()) {
            (false, None) => return codec::encode_record(SCHEDULED_VERSION, &plain),
            (false, Some(_)) => EXTENDED_VERSION,
            (true, _) => GRANTED_VERSION,
        };
        codec::encode_record(version, &(plain, &self.data, self.thread))
    }
}

/// The job parameters of a scheduled agent command.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct AgentCallRow {
    pub agent: String,
    /// The number of attempts after which the executor fails the job.
    pub attempts_max: u32,
    /// Whether the agent calls an external service.
    pub is_external: bool,
}

/// An in-memory copy of the due-time index.
#[derive(Debug, Default)]
pub(in super::super) struct Schedules {
    due_index: BTreeSet<(u64, [u8; 16])>,
    revision: u64,
}

impl Schedules {
    pub(super) fn load(view: &dyn View, count: u32) -> Result<Self, MachineError> {
        let mut all = Self::default();
        if count > 0 {
            all.due_index
                .extend(due_index(view, None, SCHEDULED_MAX + 1)?);
        }
        match all.len() == count && all.due_index.len() <= SCHEDULED_MAX {
            true => Ok(all),
            false => Err(MachineError::Row("scheduled messages")),
        }
    }

    /// Returns the number of scheduled messages.
    pub(in super::super) fn len(&self) -> u32 {
        u32::try_from(self.due_index.len()).unwrap_or(u32::MAX)
    }

    pub(in super::super) fn is_full(&self) -> bool {
        self.due_index.len() >= SCHEDULED_MAX
    }

    pub(super) fn revision(&self) -> u64 {
        self.revision
    }

    pub(super) fn next_due(&self) -> Option<u64> {
        self.due_index.first().map(|(due_ms, _)| *due_ms)
    }

    /// Schedules a message. If its id is already scheduled, changes nothing and returns the existing due
    /// time.
    pub(in super::super) fn add(
        &mut self,
        overlay: &mut Overlay<'_>,
        clock_ms: u64,
        schedule: &Schedule<'_>,
        extras: &Extras<'_>,
        needs_grant: bool,
    ) -> Result<Scheduled, MachineError> {
        let post = &schedule.post;
        let answer = |due_ms, repeated| Scheduled {
            id: post.id,
            due_ms,
            repeated,
        };
        if let Some(row) = self.find(overlay, &post.id)? {
            return Ok(answer(row.due_ms, true));
        }
        let row = ScheduledRow {
            due_ms: schedule.due_ms,
            created_ms: clock_ms,
            fence: schedule.fence,
            username: post.username.to_owned(),
            body: post.body.to_owned(),
            reply_to: post.reply_to,
            call: schedule.call.as_ref().map(|call| AgentCallRow {
                agent: call.agent.to_owned(),
                attempts_max: call.attempts_max,
                is_external: call.is_external,
            }),
            data: extras.data.map(str::to_owned),
            thread: extras.thread,
            needs_grant,
        };
        self.due_index.insert((row.due_ms, post.id));
        self.revision += 1;
        let due_key = keys::due_key(row.due_ms, &post.id);
        overlay.put(Table::State, due_key, vec![DUE_INDEX_VERSION]);
        overlay.put(Table::State, keys::scheduled(&post.id), row.encode());
        Ok(answer(row.due_ms, false))
    }

    /// Finds a scheduled message by its id. Reads no rows if the schedule is empty.
    pub(in super::super) fn find(
        &self,
        view: &dyn View,
        id: &[u8; 16],
    ) -> Result<Option<ScheduledRow>, MachineError> {
        match self.due_index.is_empty() {
            true => Ok(None),
            false => scheduled(view, id),
        }
    }

    /// Removes a message that [`Schedules::find`] returned.
    pub(in super::super) fn remove(
        &mut self,
        overlay: &mut Overlay<'_>,
        id: &[u8; 16],
        row: &ScheduledRow,
    ) {
        self.due_index.remove(&(row.due_ms, *id));
        self.revision += 1;
        overlay.delete(Table::State, keys::due_key(row.due_ms, id));
        overlay.delete(Table::State, keys::scheduled(id));
    }
}

/// Finds a scheduled message by its id.
///
/// # Errors
/// If the rows cannot be read.
pub fn scheduled(view: &dyn View, id: &[u8; 16]) -> Result<Option<ScheduledRow>, MachineError> {
    match view.get(Table::State, &keys::scheduled(id))? {
        Some(value) => decode(&value).map(Some),
        None => Ok(None),
    }
}

/// Returns up to `limit` scheduled messages with their ids, in order of due time, starting after the cursor
/// `after`.
///
/// # Errors
/// If the rows cannot be read.
pub fn scheduled_after(
    view: &dyn View,
    after: Option<(u64, [u8; 16])>,
    limit: usize,
) -> Result<Vec<([u8; 16], ScheduledRow)>, MachineError> {
    let mut found = Vec::new();
    for (_, id) in due_index(view, after, limit)? {
        // The two reads are not atomic, so the message may have been delivered or cancelled in between.
        if let Some(row) = scheduled(view, &id)? {
            found.push((id, row));
        }
    }
    Ok(found)
}

/// Returns up to `limit` scheduled messages that are due by `until_ms`, with their ids. They are in order of
/// due time, starting after the cursor `after`.
///
/// # Errors
/// If the rows cannot be read.
pub fn scheduled_until(
    view: &dyn View,
    after: Option<(u64, [u8; 16])>,
    until_ms: u64,
    limit: usize,
) -> Result<Vec<([u8; 16], ScheduledRow)>, MachineError> {
    let mut found = Vec::new();
    for (due_ms, id) in due_index(view, after, limit)? {
        if due_ms > until_ms {
            break;
        }
        if let Some(row) = scheduled(view, &id)? {
            found.push((id, row));
        }
    }
    Ok(found)
}

/// Returns the due time of the first scheduled message after the cursor `after`.
///
/// # Errors
/// If the rows cannot be read.
pub fn next_scheduled_time(
    view: &dyn View,
    after: Option<(u64, [u8; 16])>,
) -> Result<Option<u64>, MachineError> {
    let first = due_index(view, after, 1)?;
    Ok(first.first().map(|(due_ms, _)| *due_ms))
}

pub(in super::super) fn due_index(
    view: &dyn View,
    after: Option<(u64, [u8; 16])>,
    limit: usize,
) -> Result<Vec<(u64, [u8; 16])>, MachineError> {
    let from = after.map(|(due_ms, id)| keys::due_key(due_ms, &id));
    let (first, to) = keys::ALL_DUE_INDEX;
    let from = from.as_deref().map_or(first, Bound::Excluded);
    let rows = view.scan(Table::State, from, to, Order::Ascending, limit)?;
    let decode = |(key, value): (Vec<u8>, Vec<u8>)| match value == [DUE_INDEX_VERSION] {
        true => keys::parse_due_key(&key),
        false => None,
    };
    let due_index: Option<Vec<_>> = rows.into_iter().map(decode).collect();
    due_index.ok_or(MachineError::Row("due-time index"))
}

fn decode(value: &[u8]) -> Result<ScheduledRow, MachineError> {
    let fields = match value.first() {
        Some(&version @ (EXTENDED_VERSION | GRANTED_VERSION)) => {
            codec::decode_record(version, value)
        }
        _ => codec::decode_record(SCHEDULED_VERSION, value).map(|plain| (plain, None, None)),
    };
    let ((due_ms, created_ms, fence, username, body, reply_to, call), data, thread) =
        fields.map_err(|_| MachineError::Row("scheduled message"))?;
    Ok(ScheduledRow {
        due_ms,
        created_ms,
        fence,
        username,
        body,
        reply_to,
        call,
        data,
        thread,
        needs_grant: value.first() == Some(&GRANTED_VERSION),
    })
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn row(call: Option<AgentCallRow>) -> ScheduledRow {
        ScheduledRow {
            due_ms: 300,
            created_ms: 5,
            fence: Fence::NONE,
            username: "ada".to_owned(),
            body: "hé".to_owned(),
            reply_to: Some([8; 16]),
            call,
            data: None,
            thread: None,
            needs_grant: false,
        }
    }

    #[test]
    fn golden() {
        let common = [
            &[1, 251, 44, 1, 5][..],
            b"\x03ada\x03h\xc3\xa9\x01",
            &[8; 16],
        ]
        .concat();
        let encode = |call| row(call).encode();
        assert_eq!(encode(None), [&common[..], &[0]].concat());
        let call = AgentCallRow {
            agent: "ask".to_owned(),
            attempts_max: 8,
            is_external: true,
        };
        assert_eq!(
            encode(Some(call)),
            [&common[..], b"\x01\x03ask\x08\x01"].concat()
        );
    }

    #[test]
    fn a_fence_follows_the_creation_time() {
        let mut row = row(None);
        let plain = row.encode();
        row.fence.next_task = 9;
        let value = row.encode();
        assert_eq!(
            value,
            [&plain[..5], &[0xff, 12, 1, 9], &plain[5..]].concat()
        );
        assert_eq!(decode(&value).unwrap(), row);
    }

    proptest! {
        #[test]
        fn rows_round_trip(due_ms: u64, created_ms: u64, thread: Option<u64>, needs_grant: bool, body in ".{0,9}", call in proptest::option::of((".{0,9}", any::<u32>(), any::<bool>()))) {
            let call = call.map(|(agent, attempts_max, is_external)| AgentCallRow { agent, attempts_max, is_external });
            let row = ScheduledRow { due_ms, created_ms, body, thread, needs_grant, ..row(call) };
            let value = row.encode();
            prop_assert_eq!(decode(&value).unwrap(), row);
            prop_assert!(decode(&value[..value.len() - 1]).is_err());
        }

        #[test]
        fn any_bytes_decode_or_fail(value in proptest::collection::vec(any::<u8>(), 0..80)) {
            let _ = decode(&value);
        }
    }
}
