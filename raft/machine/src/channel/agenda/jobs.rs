//! The agent jobs of a channel.
//!
//! ```text
//! pending ─▶ running ─▶ done or failed
//!              │ ▲
//!        retry ▼ │ claim
//!            waiting
//! ```
//!
//! A claim starts the next attempt. Only the running attempt can finish the job or schedule a retry. A
//! job can be cancelled until it ends.
//!
//! An attempt with a lease (`work.rs`) has two more states. It is *leased* while an outside service holds it, and
//! *paused* while it waits for a time or a reply. A release takes the attempt back, so the next claim has its number.
//!
//! Invariants:
//! - A job ends once. A reply ends the job in the same commit, so a job has at most one reply.
//! - A job has one claimant at a time, and attempt numbers are consecutive. Only a leader of a later term can
//!   take over a running job.
//! - A job is created only while fewer than [`JOBS_LIVE_MAX`] are unfinished and not paused. At most
//!   [`JOBS_PAUSED_MAX`] are paused, and at most [`JOBS_ENDED_MAX`] ended jobs are retained.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::{Bound, RangeInclusive};

use accord_types::{Order, Table};
use bincode::{Decode, Encode};

use super::super::keys;
use super::super::ops::{AgentCall, Claim, JobInput, JobRejection, Posted, Retry};
use super::work::{LeaseHash, Work};
use crate::directory::tasks::Fence;
use crate::{MachineError, Overlay, Row, View, codec};

/// The maximum number of unfinished jobs. At this limit the agents are not keeping up, and new agent commands
/// are rejected.
pub const JOBS_LIVE_MAX: usize = 256;
/// The number of unfinished jobs at which commands for external services are rejected. All external jobs
/// might hang, so the remaining capacity is reserved for agents that respond immediately, including the one
/// that cancels jobs.
pub const JOBS_EXTERNAL_MAX: usize = 240;
/// The maximum number of paused jobs.
pub const JOBS_PAUSED_MAX: usize = 1_024;
/// The maximum number of jobs that a channel stores.
pub const JOBS_MAX: usize = JOBS_LIVE_MAX + JOBS_PAUSED_MAX + JOBS_ENDED_MAX;
/// The age up to which a job with a lease holds back trimming. Without a limit, heartbeats could suspend retention.
const WORK_HOLD_MS_MAX: u64 = 24 * 60 * 60 * 1000;
/// The maximum number of ended jobs retained for listing. The oldest are deleted first.
pub const JOBS_ENDED_MAX: usize = 256;
/// The retention period of an ended job, by the channel's clock.
pub const JOBS_ENDED_AGE_MS_MAX: u64 = 7 * 24 * 60 * 60 * 1000;
/// The maximum stored length of a failure reason.
pub const REASON_BYTES_MAX: usize = 512;

const JOB_VERSION: u8 = 1;
/// Adds the input.
const INPUT_VERSION: u8 = 2;
/// Adds the work.
const WORK_VERSION: u8 = 3;
/// A due time that sorts before every real time.
pub(in super::super) const DUE_IMMEDIATELY: u64 = 0;

/// A stored job. Its key is the `seq` of the message that contains the agent command.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct JobRow {
    /// The id of the command's message, which is also the job id.
    pub id: [u8; 16],
    /// The name of the agent that runs the job.
    pub agent: String,
    /// The author of the command.
    pub username: String,
    /// The number of the latest attempt, or 0 before the first.
    pub attempt: u32,
    /// The number of attempts after which the executor fails the job.
    pub attempts_max: u32,
    /// The creation time, in Unix milliseconds by the channel's clock.
    pub created_ms: u64,
    pub fence: Fence,
    /// The due time of the next attempt, or `DUE_IMMEDIATELY` if no retry is scheduled. A new job is due regardless
    /// of any clock, because a former leader may have moved the channel's clock ahead of every node's.
    pub due_ms: u64,
    pub stage: Stage,
    /// The reason why the last attempt failed.
    pub last_error: Option<String>,
    /// The input of the first attempt, if retries must repeat it.
    pub input: Option<JobInput>,
    pub work: Option<Box<Work>>,
}

impl JobRow {
    #[must_use]
    pub fn is_live(&self) -> bool {
        self.stage.ended_ms().is_none()
    }

    /// Returns whether an attempt is in progress under this lease, even if that has expired.
    pub(in super::super) fn is_held_by(&self, lease: &LeaseHash) -> bool {
        matches!(self.stage, Stage::Running { .. } | Stage::Leased)
            && self.work.as_ref().is_some_and(|work| work.lease == *lease)
    }

    fn take_error_detail(&mut self) -> Option<String> {
        self.work.as_mut()?.fields.error_detail.take()
    }

    fn holds_back_trims(&self, clock_ms: u64) -> bool {
        self.work.as_ref().is_none_or(|work| {
            !work.is_orphan && clock_ms.saturating_sub(self.created_ms) < WORK_HOLD_MS_MAX
        })
    }
}

/// The state of a job. The position of a variant is its encoding, so add new ones at the end.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, Decode)]
pub enum Stage {
    /// No attempt has started.
    Pending,
    /// An attempt is running.
    Running {
        /// The term in which `node` claimed the job.
        term: u64,
        /// The node that runs the attempt.
        node: u64,
    },
    /// An attempt failed, and a retry is scheduled.
    Waiting,
    /// The agent replied.
    Done {
        /// The `seq` of the reply.
        reply: u64,
        /// Unix milliseconds by the channel's clock.
        ended_ms: u64,
    },
    /// The job failed permanently.
    Failed {
        /// The `seq` of the message that reports the failure.
        reply: u64,
        /// Unix milliseconds by the channel's clock.
        ended_ms: u64,
    },
    /// A client cancelled the job.
    Cancelled {
        /// Unix milliseconds by the channel's clock.
        ended_ms: u64,
    },
    /// An outside service holds the attempt until the due time.
    Leased,
    /// The attempt continues at the due time.
    Paused,
}

impl Stage {
    fn ended_ms(&self) -> Option<u64> {
        match self {
            Stage::Pending
            | Stage::Running { .. }
            | Stage::Waiting
            | Stage::Leased
            | Stage::Paused => None,
            Stage::Done { ended_ms, .. }
            | Stage::Failed { ended_ms, .. }
            | Stage::Cancelled { ended_ms } => Some(*ended_ms),
        }
    }
}

/// An in-memory copy of all stored jobs, keyed by the `seq` of their commands.
#[derive(Debug, Default)]
pub(in super::super) struct Jobs {
    rows: BTreeMap<u64, JobRow>,
    seqs: BTreeMap<[u8; 16], u64>,
    /// The due time and `seq` of each unfinished job that is not paused.
    live: BTreeSet<(u64, u64)>,
    paused: BTreeSet<(u64, u64)>,
    /// The end time and `seq` of each ended job.
    ended: BTreeSet<(u64, u64)>,
    /// The number of running jobs.
    running: usize,
    revision: u64,
}

impl Jobs {
    pub(super) fn load(view: &dyn View, count: u32) -> Result<Self, MachineError> {
        let mut all = Self::default();
        if count > 0 {
            for (seq, row) in jobs(view, 0, JOBS_MAX + 1)? {
                all.update_memory(seq, row);
            }
        }
        match all.len() == count && all.live.len() <= JOBS_LIVE_MAX + JOBS_PAUSED_MAX {
            true => Ok(all),
            false => Err(MachineError::Row("jobs")),
        }
    }

    /// Returns the number of stored jobs, including ended ones.
    pub(in super::super) fn len(&self) -> u32 {
        u32::try_from(self.rows.len()).unwrap_or(u32::MAX)
    }

    /// Returns whether a new job would exceed the limit. Jobs that call external services have a lower limit.
    pub(in super::super) fn is_full(&self, is_external: bool) -> bool {
        let most = if is_external {
            JOBS_EXTERNAL_MAX
        } else {
            JOBS_LIVE_MAX
        };
        self.live.len() >= most
    }

    pub(in super::super) fn has_too_many_paused(&self) -> bool {
        self.paused.len() >= JOBS_PAUSED_MAX
    }

    /// Returns the lowest `seq` among the commands that a trim must keep.
    pub(in super::super) fn first_held_seq(&self, clock_ms: u64) -> Option<u64> {
        let seqs = self.live.iter().map(|(_, seq)| *seq);
        seqs.filter(|seq| self.rows[seq].holds_back_trims(clock_ms))
            .min()
    }

    /// Returns the unfinished jobs whose commands are at or below `seq`.
    pub(in super::super) fn live_through(&self, seq: u64) -> Vec<(u64, JobRow)> {
        let live = self.rows.range(..=seq).filter(|(_, row)| row.is_live());
        live.map(|(seq, row)| (*seq, row.clone())).collect()
    }

    pub(in super::super) fn unfinished(&self) -> impl Iterator<Item = (u64, &JobRow)> {
        let all = self.live.iter().chain(&self.paused);
        all.map(|(_, seq)| (*seq, &self.rows[seq]))
    }

    /// Returns the paused jobs in order of due time.
    pub(in super::super) fn paused(&self) -> impl Iterator<Item = (u64, &JobRow)> {
        self.paused.iter().map(|(_, seq)| (*seq, &self.rows[seq]))
    }

    /// Returns the id of the unfinished job whose streamed reply is the message `seq`.
    pub(in super::super) fn answered_by(&self, seq: u64) -> Option<[u8; 16]> {
        let mut all = self.unfinished().map(|(_, row)| row);
        let found = all.find(|row| {
            row.work
                .as_ref()
                .is_some_and(|work| work.answer == Some(seq))
        });
        found.map(|row| row.id)
    }

    pub(super) fn next_pause_end(&self) -> Option<u64> {
        self.paused.first().map(|(due_ms, _)| *due_ms)
    }

    pub(super) fn any_running(&self) -> bool {
        self.running > 0
    }

    pub(super) fn revision(&self) -> u64 {
        self.revision
    }

    pub(super) fn next_due(&self) -> Option<u64> {
        self.live.first().map(|(due_ms, _)| *due_ms)
    }

    /// Creates the job for an agent command that was just posted. Does nothing if a job with that id exists,
    /// which happens if a client gives two messages the same id.
    pub(in super::super) fn create(
        &mut self,
        overlay: &mut Overlay<'_>,
        command: &Posted,
        username: &str,
        call: AgentCall<'_>,
    ) {
        if self.seqs.contains_key(&command.id) {
            return;
        }
        let row = JobRow {
            id: command.id,
            agent: call.agent.to_owned(),
            username: username.to_owned(),
            attempt: 0,
            attempts_max: call.attempts_max,
            created_ms: command.timestamp_ms,
            fence: call.fence,
            due_ms: DUE_IMMEDIATELY,
            stage: Stage::Pending,
            last_error: None,
            input: None,
            work: None,
        };
        self.set(overlay, command.seq, row);
    }

    pub(in super::super) fn claim(
        &mut self,
        overlay: &mut Overlay<'_>,
        claim: &Claim,
        input: Option<JobInput>,
    ) -> Result<(), JobRejection> {
        let Some((seq, row)) = self.find(&claim.job) else {
            return Err(JobRejection::NotFound);
        };
        let is_free = match row.stage {
            Stage::Pending | Stage::Waiting => true,
            // A later term means that the old claimant is no longer the leader. This claim fences off its
            // result.
            Stage::Running { term, .. } => claim.term > term,
            Stage::Done { .. }
            | Stage::Failed { .. }
            | Stage::Cancelled { .. }
            | Stage::Leased
            | Stage::Paused => false,
        };
        // A job that has had a lease may have a streamed reply, which only an attempt with a lease can end.
        if !is_free || row.work.is_some() || row.attempt.checked_add(1) != Some(claim.attempt) {
            return Err(JobRejection::Superseded);
        }
        let row = JobRow {
            attempt: claim.attempt,
            due_ms: DUE_IMMEDIATELY,
            stage: Stage::Running {
                term: claim.term,
                node: claim.node,
            },
            input: row.input.or(input),
            ..row.clone()
        };
        self.set(overlay, seq, row);
        Ok(())
    }

    /// Returns whether this attempt of this agent is running. The check rejects replies from stale attempts.
    pub(in super::super) fn runs(&self, job: &[u8; 16], attempt: u32, agent: &str) -> bool {
        self.running(job, attempt)
            .is_some_and(|(_, row)| row.agent == agent && row.work.is_none())
    }

    pub(in super::super) fn retry(
        &mut self,
        overlay: &mut Overlay<'_>,
        retry: &Retry<'_>,
    ) -> Result<(), JobRejection> {
        let Some((seq, row)) = self.running(&retry.job, retry.attempt) else {
            return Err(self.stale_attempt_rejection(&retry.job));
        };
        let mut row = JobRow {
            due_ms: retry.until_ms,
            stage: Stage::Waiting,
            last_error: Some(truncate_reason(retry.reason)),
            ..row.clone()
        };
        row.take_error_detail();
        self.set(overlay, seq, row);
        Ok(())
    }

    /// Removes the details of the errors of these commands, and returns their size.
    pub(in super::super) fn clear_error_details(
        &mut self,
        overlay: &mut Overlay<'_>,
        seqs: RangeInclusive<u64>,
    ) -> usize {
        let with_detail = self.rows.range(seqs).filter_map(|(seq, row)| {
            row.work.as_ref()?.fields.error_detail.as_ref()?;
            Some((*seq, row.clone()))
        });
        let mut bytes = 0;
        for (seq, mut row) in Vec::from_iter(with_detail) {
            bytes += row.take_error_detail().map_or(0, |it| it.len());
            self.set(overlay, seq, row);
        }
        bytes
    }

    /// Ends a job in the given stage. The caller must first check that the job is unfinished.
    pub(in super::super) fn end(
        &mut self,
        overlay: &mut Overlay<'_>,
        job: &[u8; 16],
        stage: Stage,
        reason: Option<&str>,
    ) {
        if let Some((seq, row)) = self.find(job) {
            let last_error = reason
                .map(truncate_reason)
                .or_else(|| row.last_error.clone());
            let row = JobRow {
                stage,
                last_error,
                ..row.clone()
            };
            self.set(overlay, seq, row);
        }
    }

    /// Returns the rejection for an operation whose attempt is not running.
    pub(in super::super) fn stale_attempt_rejection(&self, job: &[u8; 16]) -> JobRejection {
        match self.find(job) {
            Some(_) => JobRejection::Superseded,
            None => JobRejection::NotFound,
        }
    }

    /// Deletes ended jobs that exceed the age or count limit. Runs after every batch, and usually finds none.
    pub(in super::super) fn delete_expired(&mut self, overlay: &mut Overlay<'_>, clock_ms: u64) {
        while let Some((ended_ms, seq)) = self.ended.first().copied()
            && (self.ended.len() > JOBS_ENDED_MAX
                || clock_ms.saturating_sub(ended_ms) >= JOBS_ENDED_AGE_MS_MAX)
        {
            self.ended.pop_first();
            if let Some(row) = self.rows.remove(&seq) {
                self.seqs.remove(&row.id);
            }
            overlay.delete(Table::State, keys::job(seq));
        }
    }

    pub(in super::super) fn at(&self, seq: u64) -> Option<&JobRow> {
        self.rows.get(&seq)
    }

    pub(in super::super) fn find(&self, job: &[u8; 16]) -> Option<(u64, &JobRow)> {
        let seq = *self.seqs.get(job)?;
        Some((seq, self.rows.get(&seq)?))
    }

    fn running(&self, job: &[u8; 16], attempt: u32) -> Option<(u64, &JobRow)> {
        self.find(job)
            .filter(|(_, row)| row.attempt == attempt && matches!(row.stage, Stage::Running { .. }))
    }

    /// Updates a job in memory and in its row. Every update goes through this function.
    pub(in super::super) fn set(&mut self, overlay: &mut Overlay<'_>, seq: u64, row: JobRow) {
        overlay.put(Table::State, keys::job(seq), encode_row(&row));
        self.update_memory(seq, row);
    }

    fn update_memory(&mut self, seq: u64, row: JobRow) {
        let runs = |row: &JobRow| usize::from(matches!(row.stage, Stage::Running { .. }));
        // Most appends change nothing that the agenda's controller acts on.
        let timing = |row: &JobRow| (row.stage, row.due_ms, row.attempt);
        let before = self.rows.get(&seq);
        self.revision += u64::from(before.map(timing) != Some(timing(&row)));
        if let Some(before) = before {
            self.live.remove(&(before.due_ms, seq));
            self.paused.remove(&(before.due_ms, seq));
            self.running -= runs(before);
        }
        self.running += runs(&row);
        match row.stage.ended_ms() {
            None if row.stage == Stage::Paused => self.paused.insert((row.due_ms, seq)),
            None => self.live.insert((row.due_ms, seq)),
            Some(ended_ms) => self.ended.insert((ended_ms, seq)),
        };
        self.seqs.insert(row.id, seq);
        self.rows.insert(seq, row);
    }
}

/// Returns up to `limit` jobs whose command has a `seq` above `after`, in order of `seq`.
///
/// # Errors
/// If the rows cannot be read.
pub fn jobs(view: &dyn View, after: u64, limit: usize) -> Result<Vec<(u64, JobRow)>, MachineError> {
    let from = keys::job(after);
    let (from, to) = (Bound::Excluded(&*from), keys::ALL_JOBS.1);
    let rows = view.scan(Table::State, from, to, Order::Ascending, limit)?;
    rows.into_iter().map(decode).collect()
}

/// Finds a job by its id. This scans all jobs.
///
/// # Errors
/// If the rows cannot be read.
pub fn job(view: &dyn View, id: &[u8; 16]) -> Result<Option<(u64, JobRow)>, MachineError> {
    let all = jobs(view, 0, JOBS_MAX)?;
    Ok(all.into_iter().find(|(_, row)| row.id == *id))
}

pub(super) fn job_at(view: &dyn View, seq: u64) -> Result<Option<JobRow>, MachineError> {
    let row = view.get(Table::State, &keys::job(seq))?;
    row.map(|row| decode_row(&row).ok_or(MachineError::Row("job")))
        .transpose()
}

/// Encodes a job row without the term and node of its running attempt. Returns `None` if `row` is damaged.
pub(in super::super) fn without_claimant(row: &[u8]) -> Option<Vec<u8>> {
    let mut row = decode_row(row)?;
    if let Stage::Running { term, node } = &mut row.stage {
        (*term, *node) = (0, 0);
    }
    Some(encode_row(&row))
}

fn decode((key, value): Row) -> Result<(u64, JobRow), MachineError> {
    let damaged = MachineError::Row("job");
    match (keys::parse_job(&key), decode_row(&value)) {
        (Some(seq), Some(row)) => Ok((seq, row)),
        _ => Err(damaged),
    }
}

fn encode_row(row: &JobRow) -> Vec<u8> {
    let JobRow {
        id,
        agent,
        username,
        attempt,
        attempts_max,
        created_ms,
        fence,
        due_ms,
        stage,
        last_error,
        input,
        work,
    } = row;
    let plain = (
        id,
        agent,
        username,
        attempt,
        attempts_max,
        created_ms,
        fence,
        due_ms,
        stage,
        last_error,
    );
    match (input, work) {
        (None, None) => codec::encode_record(JOB_VERSION, &plain),
        (Some(_), None) => codec::encode_record(INPUT_VERSION, &(plain, input)),
        (_, Some(_)) => codec::encode_record(WORK_VERSION, &((plain, input), work)),
    }
}

fn decode_row(value: &[u8]) -> Option<JobRow> {
    let ((plain, input), work) = match value.first() {
        Some(&WORK_VERSION) => codec::decode_record(WORK_VERSION, value).ok()?,
        Some(&INPUT_VERSION) => (codec::decode_record(INPUT_VERSION, value).ok()?, None),
        _ => ((codec::decode_record(JOB_VERSION, value).ok()?, None), None),
    };
    let (id, agent, username, attempt, attempts_max, created_ms, fence, due_ms, stage, last_error) =
        plain;
    Some(JobRow {
        id,
        agent,
        username,
        attempt,
        attempts_max,
        created_ms,
        fence,
        due_ms,
        stage,
        last_error,
        input,
        work,
    })
}

/// Truncates a failure reason to `REASON_BYTES_MAX`, at a character boundary.
pub(in super::super) fn truncate_reason(reason: &str) -> String {
    truncate(reason, REASON_BYTES_MAX)
}

pub(in super::super) fn truncate(text: &str, bytes_max: usize) -> String {
    let mut end = text.len().min(bytes_max);
    while !text.is_char_boundary(end) {
        end -= 1;
    }
    text[..end].to_owned()
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn row(stage: Stage) -> JobRow {
        JobRow {
            id: [7; 16],
            agent: "ask".to_owned(),
            username: "ada".to_owned(),
            attempt: 2,
            attempts_max: 8,
            created_ms: 300,
            fence: Fence::NONE,
            due_ms: 5,
            stage,
            last_error: Some("r".to_owned()),
            input: None,
            work: None,
        }
    }

    #[test]
    fn golden() {
        let check = |stage: Stage, expected: &[u8]| {
            let around = [
                &[1][..],
                &[7; 16],
                b"\x03ask\x03ada\x02\x08",
                &[251, 44, 1, 5],
                expected,
                b"\x01\x01r",
            ];
            assert_eq!(encode_row(&row(stage)), around.concat());
        };
        check(Stage::Pending, &[0]);
        check(Stage::Running { term: 3, node: 4 }, &[1, 3, 4]);
        check(Stage::Waiting, &[2]);
        let (reply, ended_ms) = (6, 300);
        check(Stage::Done { reply, ended_ms }, &[3, 6, 251, 44, 1]);
        check(Stage::Failed { reply, ended_ms }, &[4, 6, 251, 44, 1]);
        check(Stage::Cancelled { ended_ms }, &[5, 251, 44, 1]);
        check(Stage::Leased, &[6]);
        check(Stage::Paused, &[7]);
    }

    #[test]
    fn only_a_row_with_work_has_the_third_version() {
        let mut row = row(Stage::Leased);
        let plain = encode_row(&row);
        let mut work = Box::<Work>::default();
        (work.claims, work.lease, work.answer) = (2, [9; 16], Some(5));
        work.terms.lease_ms = 100;
        row.work = Some(work);
        let tail = [100, 0, 0, 0, 0, 1, 5, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0];
        let value = encode_row(&row);
        assert_eq!(
            value,
            [&[3], &plain[1..], &[0, 1, 2, 0], &[9; 16], &tail].concat()
        );
        assert_eq!(decode_row(&value), Some(row));
    }

    #[test]
    fn only_a_row_with_an_input_has_the_second_version() {
        let plain = encode_row(&row(Stage::Waiting));
        let input = Some(JobInput {
            pos: crate::Pos { seq: 7, change: 3 },
            first_seq: 4,
        });
        let row = JobRow {
            input,
            ..row(Stage::Waiting)
        };
        let value = encode_row(&row);
        assert_eq!(value, [&[2], &plain[1..], &[1, 7, 3, 4]].concat());
        assert_eq!(decode_row(&value), Some(row));
    }

    #[test]
    fn a_fence_and_the_era_of_a_lease_are_optional_fields() {
        let mut row = row(Stage::Leased);
        row.id = [0xff; 16];
        row.work.get_or_insert_default().lease = [0xff; 16];
        let plain = encode_row(&row);
        row.fence.next_task = 9;
        row.work.get_or_insert_default().fields.era = Some(8);
        let (start, rest) = plain[..plain.len() - 1].split_at(30);
        let value = encode_row(&row);
        assert_eq!(
            value,
            [start, &[0xff, 12, 1, 9], rest, &[0xff, 12, 1, 1, 8, 0]].concat()
        );
        assert_eq!(decode_row(&value), Some(row));
    }

    #[test]
    fn reasons_are_cut_between_characters() {
        assert_eq!(truncate_reason("why"), "why");
        let long = format!("{}é", "x".repeat(REASON_BYTES_MAX - 1));
        assert_eq!(truncate_reason(&long), "x".repeat(REASON_BYTES_MAX - 1));
    }

    fn stage() -> impl Strategy<Value = Stage> {
        let numbers = || (any::<u64>(), any::<u64>());
        prop_oneof![
            Just(Stage::Pending),
            Just(Stage::Waiting),
            numbers().prop_map(|(term, node)| Stage::Running { term, node }),
            numbers().prop_map(|(reply, ended_ms)| Stage::Done { reply, ended_ms }),
            numbers().prop_map(|(reply, ended_ms)| Stage::Failed { reply, ended_ms }),
            any::<u64>().prop_map(|ended_ms| Stage::Cancelled { ended_ms }),
        ]
    }

    proptest! {
        #[test]
        fn rows_round_trip(stage in stage(), due_ms: u64, attempt: u32, agent in ".{0,9}", error in proptest::option::of(".{0,9}")) {
            let row = JobRow { due_ms, attempt, agent, last_error: error, ..row(stage) };
            let value = encode_row(&row);
            prop_assert_eq!(decode_row(&value), Some(row));
            prop_assert_eq!(decode_row(&value[..value.len() - 1]), None);
        }

        #[test]
        fn any_bytes_decode_or_fail(value in proptest::collection::vec(any::<u8>(), 0..80)) {
            let _ = decode_row(&value);
            let _ = decode((value.clone(), value));
        }
    }
}
