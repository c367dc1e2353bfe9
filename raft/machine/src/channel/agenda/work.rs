//! The part of a job that exists once it has had a lease (docs/adr/0053), and its checkpoint and draft rows.
//!
//! A *draft* is the appended text of an answer that is not a streamed message.
//!
//! Invariant: a job that has ended has no checkpoint, draft, step or key.

use std::ops::Bound;

use accord_types::{Order, Table};
use bincode::{Decode, Encode};

use super::super::keys;
use super::jobs::{Stage, job_at};
use super::steps::StepTotals;
use crate::directory::{FENCES_LEVEL, STEPS_LEVEL};
use crate::{MachineError, Overlay, View, codec, optional_fields};

/// The maximum size of a checkpoint.
pub const CHECKPOINT_BYTES_MAX: usize = 256 << 10;
/// The maximum length of a lease.
pub const LEASE_MS_MAX: u64 = 60 * 60 * 1000;
/// The maximum length of a wait.
pub const WAIT_MS_MAX: u64 = 30 * 24 * 60 * 60 * 1000;
/// The maximum number of waits of one job. They use no attempts, so nothing else ends a job that loops.
pub const WAITS_MAX: u32 = 10_000;
/// The maximum number of releases of one job. They use no attempts either.
pub const RELEASES_MAX: u32 = 10_000;
/// The maximum number of appends to a draft. Each is a row, and one command deletes them all.
pub const DRAFT_APPENDS_MAX: u64 = 16_384;
/// The number of ended leases whose last action can be repeated.
const ENDINGS_MAX: usize = 4;
const TEXT_VERSION: u8 = 1;
/// The number of a checkpoint's row. The appends of a draft follow it.
const CHECKPOINT_NUMBER: u64 = 0;
const DAMAGED: MachineError = MachineError::Row("job text");

/// The hash of a lease. The lease itself is never stored.
pub type LeaseHash = [u8; 16];

#[derive(Debug, Clone, Default, PartialEq, Eq, Encode, Decode)]
pub struct Work {
    /// The number of leases so far.
    pub claims: u32,
    pub waits: u32,
    /// The newest lease. It is valid only while the job is running or leased, and is zeroed by an action after its expiry.
    pub lease: LeaseHash,
    pub terms: Terms,
    /// The root of the command's thread.
    pub thread: Option<u64>,
    /// The `seq` of the streamed reply.
    pub answer: Option<u64>,
    /// The question of the last wait, until it is answered or the job is claimed.
    pub question: Option<Question>,
    /// The `seq` of the asker's reply to the last question.
    pub input: Option<u64>,
    pub usage: Option<Usage>,
    /// Whether the command was deleted or trimmed while no attempt held it. The job can then only fail.
    pub is_orphan: bool,
    pub(in super::super) appends: Appends,
    pub(in super::super) checkpoint_bytes: u32,
    /// The highest revision of a checkpoint under the newest lease.
    pub(in super::super) checkpoint_revision: u64,
    pub fields: WorkFields,
    /// The newest are last.
    pub(in super::super) endings: Vec<Ending>,
}

optional_fields! {
    #[derive(Copy)]
    pub struct LeaseFields {
        /// A hash of the channel's era at the claim. Nodes refuse the lease in any other era.
        [level FENCES_LEVEL, tag 1] era: Option<u64>,
    }
}

optional_fields! {
    pub struct WorkFields {
        /// See [`LeaseFields::era`]. Every claim from feature level 12 on has one.
        [level FENCES_LEVEL, tag 1] era: Option<u64>,
        [level STEPS_LEVEL, tag 2] steps: StepTotals,
        /// The key of the last wait.
        [level STEPS_LEVEL, tag 3] key: Option<String>,
        /// The part of the last error that only workers and managers see.
        [level STEPS_LEVEL, tag 4] error_detail: Option<String>,
        [level STEPS_LEVEL, tag 5] releases: u32,
        /// Whether the newest lease follows a wait, and has not acted yet.
        [level STEPS_LEVEL, tag 6] has_just_resumed: bool,
        /// Whether a webhook's requests have the command's revision. The first attempt decides, because retries repeat it.
        [level STEPS_LEVEL, tag 7] sends_revision: bool,
        /// The `seq` of the last wait's question, even after it has closed.
        [level STEPS_LEVEL, tag 8] asked: Option<u64>,
        /// The `seq` of the newest reply to any question. Unlike the input, it outlasts the next wait.
        [level STEPS_LEVEL, tag 9] last_reply: Option<u64>,
    }
}

/// The conditions of a lease, which come from the agent's definition.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Encode, Decode)]
pub struct Terms {
    /// The time for which each action extends the lease.
    pub lease_ms: u64,
    /// Whether appends go to a streamed message, and not to a draft.
    pub is_streamed: bool,
    /// The maximum size of a draft.
    pub draft_bytes_max: u32,
    /// Whether the reply may have a transaction.
    pub may_transact: bool,
}

/// The appends of the current attempt.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Encode, Decode)]
pub(in super::super) struct Appends {
    pub(in super::super) count: u64,
    /// The number of appends before the one that the current lease calls 0.
    pub(in super::super) offset: u64,
    /// The offset before the last wait, until the next append shows which numbering the holder uses.
    pub(in super::super) earlier_offset: Option<u64>,
    pub(in super::super) draft_bytes: u64,
    /// The draft's length in UTF-16 code units.
    pub(in super::super) draft_units: u64,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, Decode)]
pub struct Question {
    pub id: [u8; 16],
    pub seq: u64,
}

/// The tokens that a model has read and written for a job.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Encode, Decode)]
pub struct Usage {
    pub input_tokens: u64,
    pub output_tokens: u64,
}

/// The result of an accepted action.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, Decode)]
pub enum Outcome {
    Held {
        expires_ms: u64,
        /// The position in the draft, in UTF-16 code units, if the action has added text to it.
        draft_offset: Option<u64>,
    },
    Waiting {
        until_ms: u64,
        question: Option<Question>,
    },
    Retrying {
        until_ms: u64,
    },
    Ended {
        /// The `seq` of the reply or the failure notice.
        reply: u64,
    },
}

/// The action that ended a lease.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, Decode)]
pub(in super::super) struct Ending {
    lease: LeaseHash,
    fingerprint: [u8; 16],
    outcome: Outcome,
}

/// A job as the holder of its lease needs it.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct JobDetail {
    pub id: [u8; 16],
    pub agent: String,
    pub username: String,
    pub attempt: u32,
    pub attempts_max: u32,
    /// Whether the newest lease still holds the job.
    pub is_held: bool,
    pub work: Work,
    /// These two are read only on request.
    pub checkpoint: Option<String>,
    pub draft: String,
}

impl Work {
    /// Returns whether the lease is the newest, or its last action can be repeated.
    #[must_use]
    pub fn knows(&self, lease: &LeaseHash) -> bool {
        self.lease == *lease || self.endings.iter().any(|it| it.lease == *lease)
    }

    #[must_use]
    pub fn has_checkpoint(&self) -> bool {
        self.checkpoint_bytes > 0
    }

    #[must_use]
    pub fn has_draft(&self) -> bool {
        self.appends.draft_bytes > 0
    }

    /// Returns whether a release with this checkpoint keeps the answer's text.
    #[must_use]
    pub fn keeps_text_on_release(&self, checkpoint: Option<&str>) -> bool {
        self.fields.has_just_resumed && checkpoint.is_none()
    }

    /// Records the open question before it closes, in case it was asked below feature level 12.
    pub(in super::super) fn remember_question(&mut self) {
        self.fields.asked = self.question.map(|it| it.seq).or(self.fields.asked);
    }

    pub(in super::super) fn first_outcome(&self, fingerprint: &[u8; 16]) -> Option<Outcome> {
        let found = self
            .endings
            .iter()
            .find(|it| it.fingerprint == *fingerprint);
        found.map(|ending| ending.outcome)
    }

    pub(in super::super) fn record_ending(&mut self, fingerprint: [u8; 16], outcome: Outcome) {
        if self.endings.len() == ENDINGS_MAX {
            self.endings.remove(0);
        }
        self.endings.push(Ending {
            lease: self.lease,
            fingerprint,
            outcome,
        });
    }

    /// Replaces the checkpoint of the job `seq`. Returns the size of the old one.
    pub(in super::super) fn set_checkpoint(
        &mut self,
        rows: &mut Overlay<'_>,
        seq: u64,
        checkpoint: Option<&str>,
    ) -> usize {
        let key = keys::job_text(seq, CHECKPOINT_NUMBER);
        match checkpoint {
            Some(text) => rows.put(Table::State, key, codec::encode_record(TEXT_VERSION, &text)),
            None if self.has_checkpoint() => rows.delete(Table::State, key),
            None => {}
        }
        let bytes = checkpoint.map_or(0, |text| u32::try_from(text.len()).unwrap_or(u32::MAX));
        std::mem::replace(&mut self.checkpoint_bytes, bytes) as usize
    }

    pub(in super::super) fn add_to_draft(&mut self, rows: &mut Overlay<'_>, seq: u64, text: &str) {
        let appends = &mut self.appends;
        appends.count += 1;
        appends.draft_bytes += text.len() as u64;
        appends.draft_units += text.encode_utf16().count() as u64;
        let row = codec::encode_record(TEXT_VERSION, &text);
        rows.put(Table::State, keys::job_text(seq, appends.count), row);
    }

    /// Forgets the attempt's appends, and deletes its draft. Returns the draft's size.
    pub(in super::super) fn clear_appends(&mut self, rows: &mut Overlay<'_>, seq: u64) -> usize {
        let appends = std::mem::take(&mut self.appends);
        if !self.terms.is_streamed {
            for number in 1..=appends.count {
                rows.delete(Table::State, keys::job_text(seq, number));
            }
        }
        usize::try_from(appends.draft_bytes).unwrap_or(usize::MAX)
    }
}

/// Returns the text of a draft's append. `index` counts from 0 in the attempt.
pub(in super::super) fn draft_append(
    view: &dyn View,
    seq: u64,
    index: u64,
) -> Result<String, MachineError> {
    let row = view.get(Table::State, &keys::job_text(seq, index + 1))?;
    decode_text(&row.ok_or(DAMAGED)?)
}

/// Returns the job of the command `seq`, unless it has never had a lease.
///
/// # Errors
/// If the rows cannot be read.
pub fn job_detail(
    view: &dyn View,
    seq: u64,
    has_texts: bool,
) -> Result<Option<JobDetail>, MachineError> {
    let Some(mut row) = job_at(view, seq)? else {
        return Ok(None);
    };
    let Some(work) = row.work.take() else {
        return Ok(None);
    };
    let (mut checkpoint, mut draft) = (None, String::new());
    if has_texts && (work.has_checkpoint() || work.has_draft()) {
        let [from, to] = [CHECKPOINT_NUMBER, u64::MAX].map(|number| keys::job_text(seq, number));
        let (first, last) = (Bound::Included(&*from), Bound::Included(&*to));
        for (key, text) in view.scan(Table::State, first, last, Order::Ascending, usize::MAX)? {
            match key == from {
                true => checkpoint = Some(decode_text(&text)?),
                false => draft += &decode_text(&text)?,
            }
        }
    }
    Ok(Some(JobDetail {
        id: row.id,
        agent: row.agent,
        username: row.username,
        attempt: row.attempt,
        attempts_max: row.attempts_max,
        is_held: matches!(row.stage, Stage::Running { .. } | Stage::Leased),
        work: *work,
        checkpoint,
        draft,
    }))
}

fn decode_text(row: &[u8]) -> Result<String, MachineError> {
    codec::decode_record(TEXT_VERSION, row).map_err(|_| DAMAGED)
}
