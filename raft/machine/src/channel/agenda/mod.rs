//! The agenda of a channel: its agent jobs, scheduled messages and open streams.
//!
//! The only time source is the channel's clock, which advances with the timestamps of batches. The state
//! machine has no timers. The caller reads the next due time from [`Agenda::agenda_summary`] and proposes a command
//! at that time. A delivery that is proposed too early is rejected.
//!
//! Invariants:
//! - The in-memory state is a copy of the rows. The head counts the jobs and scheduled messages, so a channel
//!   with an empty agenda loads it without reading any rows.
//! - The numbers of jobs and scheduled messages are limited, which also limits the rows that a replica reads
//!   when it opens.

mod jobs;
mod scheduled;
mod steps;
mod streams;
#[cfg(test)]
mod tests;
mod work;

pub(super) use jobs::{DUE_IMMEDIATELY, Jobs, truncate, truncate_reason, without_claimant};
pub use jobs::{
    JOBS_ENDED_AGE_MS_MAX, JOBS_ENDED_MAX, JOBS_EXTERNAL_MAX, JOBS_LIVE_MAX, JOBS_MAX,
    JOBS_PAUSED_MAX, JobRow, REASON_BYTES_MAX, Stage, job, jobs,
};
pub(super) use scheduled::Schedules;
pub(super) use scheduled::due_index;
pub use scheduled::{
    AgentCallRow, SCHEDULED_MAX, ScheduledRow, next_scheduled_time, scheduled, scheduled_after,
    scheduled_until,
};
pub(super) use steps::StepWrites;
pub use steps::{STEPS_BYTES_MAX, STEPS_MAX, StepTotals, job_steps};
use streams::Streams;
pub use streams::{STREAM_IDLE_MS_MAX, STREAMS_MAX, stream_deadlines};
pub(super) use work::draft_append;
pub use work::{
    CHECKPOINT_BYTES_MAX, DRAFT_APPENDS_MAX, JobDetail, LEASE_MS_MAX, LeaseFields, LeaseHash,
    Outcome, Question, RELEASES_MAX, Terms, Usage, WAIT_MS_MAX, WAITS_MAX, Work, WorkFields,
    job_detail,
};

use super::Head;
use crate::{MachineError, View};

/// A summary of a channel's agenda. Every field except `revision` is derived from the rows alone.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct AgendaSummary {
    /// The earliest due time of any job, scheduled message or stream, in Unix milliseconds. It may be in the past.
    pub due_ms: Option<u64>,
    /// The earliest due time of any job that is not paused.
    pub jobs_due_ms: Option<u64>,
    /// Whether any job is running.
    pub runs: bool,
    /// A counter that increases with every agenda change. It is local to this replica and is not persisted.
    pub revision: u64,
}

/// An in-memory copy of the agenda's rows.
#[derive(Debug, Default)]
pub(super) struct Agenda {
    pub(super) jobs: Jobs,
    pub(super) scheduled: Schedules,
    pub(super) streams: Streams,
}

impl Agenda {
    /// Loads the agenda. Skips the scan for jobs or scheduled messages if the head counts none.
    pub(super) fn load(view: &dyn View, head: &Head) -> Result<Self, MachineError> {
        Ok(Self {
            jobs: Jobs::load(view, head.jobs)?,
            scheduled: Schedules::load(view, head.scheduled)?,
            streams: Streams::load(view, head.extension.streams)?,
        })
    }

    pub(super) fn agenda_summary(&self) -> AgendaSummary {
        let (jobs, scheduled) = (self.jobs.next_due(), self.scheduled.next_due());
        AgendaSummary {
            due_ms: jobs
                .into_iter()
                .chain(self.jobs.next_pause_end())
                .chain(scheduled)
                .chain(self.streams.next_due())
                .min(),
            jobs_due_ms: jobs,
            runs: self.jobs.any_running(),
            revision: self.jobs.revision() + self.scheduled.revision() + self.streams.revision(),
        }
    }
}
