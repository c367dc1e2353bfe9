//! The public types of a channel's agenda: agent jobs and scheduled messages.

use std::sync::Arc;
use std::time::Duration;

use accord_machine::channel::JobRejection;
use accord_machine::channel::Work;
use accord_machine::names::AgentName;
use accord_machine::names::MessageBody;
use uuid::Uuid;

use crate::api::Channel;
use crate::api::ExecuteError;
use crate::api::Route;

/// Marks a message as an agent command, whose job is created in the same commit. The node detects commands,
/// because the state machine has no configuration.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AgentCall {
    pub agent: AgentName,
    /// The number of attempts after which the executor fails the job. It is stored with the job so that all
    /// nodes use the same limit. The state machine does not enforce it.
    pub attempts_max: u32,
    /// Whether the agent calls an external service. Such jobs can hang, so they have a slightly lower limit,
    /// which leaves room for commands such as `/cancel`.
    pub is_external: bool,
}

/// An agent job and its state.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Job {
    /// The id of the command message.
    pub id: Uuid,
    /// The `seq` of the command message.
    pub seq: u64,
    pub agent: AgentName,
    /// The author of the command.
    pub username: String,
    /// The current text of the command, including the agent's name. Empty if it was deleted or trimmed.
    pub command: String,
    pub state: JobState,
    /// The number of the current or last attempt, or 0 before the first.
    pub attempt: u32,
    pub attempts_max: u32,
    /// The due time. All times here are Unix milliseconds.
    pub due_ms: u64,
    pub created_ms: u64,
    /// The cause of the last failed attempt.
    pub last_error: Option<String>,
    /// Present once the job has had a lease.
    pub work: Option<Box<Work>>,
}

impl Job {
    /// Returns the number of the attempt that the next claim starts or continues.
    pub fn next_attempt(&self) -> u32 {
        self.attempt + u32::from(!matches!(self.state, JobState::Paused { .. }))
    }

    /// Returns the number of leases that the job has had.
    pub fn claims(&self) -> u32 {
        self.work.as_ref().map_or(0, |work| work.claims)
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum JobState {
    /// No attempt has started.
    Pending,
    /// An attempt is running. `node` started it while leading the channel in `term`.
    Running {
        term: u64,
        node: u64,
    },
    /// The job waits for a retry at this time.
    Waiting {
        until_ms: u64,
    },
    /// The job succeeded. `reply` is the `seq` of the agent's reply.
    Done {
        reply: u64,
    },
    /// The job failed. `reply` is the `seq` of the message that reports the failure.
    Failed {
        reply: u64,
    },
    Cancelled,
    /// An outside service holds the attempt until this time.
    Leased {
        until_ms: u64,
    },
    /// The attempt continues at this time, or when the asker answers its question.
    Paused {
        until_ms: u64,
    },
}

/// A [`JobState`] without its fields, for filtering.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum JobKind {
    Pending,
    Running,
    Waiting,
    Done,
    Failed,
    Cancelled,
}

impl JobState {
    pub fn kind(&self) -> JobKind {
        match self {
            JobState::Pending => JobKind::Pending,
            JobState::Running { .. } | JobState::Leased { .. } => JobKind::Running,
            JobState::Waiting { .. } | JobState::Paused { .. } => JobKind::Waiting,
            JobState::Done { .. } => JobKind::Done,
            JobState::Failed { .. } => JobKind::Failed,
            JobState::Cancelled => JobKind::Cancelled,
        }
    }

    /// Returns whether the state is final.
    pub fn is_over(&self) -> bool {
        match self.kind() {
            JobKind::Pending | JobKind::Running | JobKind::Waiting => false,
            JobKind::Done | JobKind::Failed | JobKind::Cancelled => true,
        }
    }
}

/// The content of an agent's reply.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AgentReply {
    pub body: MessageBody,
    /// A JSON object on one line.
    pub data: Option<String>,
}

/// The result of an attempt.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum AttemptResult {
    /// Posts the agent's reply and ends the job in the same commit.
    Reply(AgentReply),
    /// Retries the job after a delay of at most [`RETRY_MS_MAX`].
    Retry { after: Duration, reason: String },
    /// Posts a failure message and ends the job in the same commit.
    Fail { body: MessageBody, reason: String },
}

/// The error of a claim or settlement. After `OutcomeUnknown`, retry: the same node gets the same result for
/// the same attempt.
pub type JobError = ExecuteError<JobRejection>;

/// A scheduled message.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Scheduled {
    /// The message id, which stays the same after delivery.
    pub id: Uuid,
    /// The earliest delivery time, in Unix milliseconds by the clock of the channel's leader.
    pub deliver_at_ms: u64,
    pub created_ms: u64,
    pub username: String,
    pub body: String,
    pub reply_to: Option<Uuid>,
    /// A JSON object on one line.
    pub data: Option<String>,
    /// The `seq` of the thread's root.
    pub thread: Option<u64>,
}

/// The last message of a page of scheduled messages, which are ordered by delivery time.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct ScheduledCursor {
    pub deliver_at_ms: u64,
    pub id: Uuid,
}

/// The result of scheduling a message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ScheduledReceipt {
    /// The message id. If `repeated`, it is the id of the earlier request with the same idempotency key.
    pub id: Uuid,
    pub deliver_at_ms: u64,
    pub repeated: bool,
}

/// The maximum retry delay. A due time further away was set by a clock that ran ahead, and counts as due.
pub const RETRY_MS_MAX: u64 = 60 * 60 * 1000;

/// Runs jobs on this node. Its methods are called from shared tasks, so they must be fast, must not block,
/// and must use bounded memory.
pub trait Executor: Send + Sync + 'static {
    /// Offers a job in a channel that this node leads. The job is pending, due for a retry, or already
    /// running. The executor claims it with `Node::claim_as_runner`, or below that
    /// feature level with `Node::claim`, and settles the attempt at the end.
    ///
    /// If the job is `Running` on this node but the executor is not working on it, the attempt was abandoned.
    /// The executor must then settle it with [`AttemptResult::Retry`], or the job gets no reply while this node
    /// leads.
    ///
    /// Returns whether the executor now holds the job. A due job is offered again every few seconds if not,
    /// and about once a minute otherwise, in case it was dropped. An executor that drops a job reports that
    /// with `Node::left`.
    fn due(&self, channel: &Arc<Channel>, job: Job) -> bool;

    /// Reports that an offered job has ended, or that another node now leads its channel. The executor must
    /// abort the running attempt, whose settlement would be rejected. The call may also be caused by the
    /// executor's own settlement, before its response arrives.
    fn ended(&self, channel: Uuid, job: Uuid);

    /// Decides who gets a due job. Workers cannot take over a job that is `Running`.
    fn route(&self, _channel: &Arc<Channel>, _job: &Job) -> Route {
        Route::Executor
    }

    /// Whether a job of this agent is offered only after the agent's earlier jobs in its channel have ended.
    /// `None` if the agent cannot be read yet.
    fn is_serial(&self, _channel: &Channel, _agent: &str) -> Option<bool> {
        Some(false)
    }
}

/// Runs no jobs: they stay pending.
#[derive(Clone, Copy, Debug, Default)]
pub struct NoExecutor;

impl Executor for NoExecutor {
    fn due(&self, _: &Arc<Channel>, _: Job) -> bool {
        // Offering it again would change nothing.
        true
    }

    fn ended(&self, _: Uuid, _: Uuid) {}
}
