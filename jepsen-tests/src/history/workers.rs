//! The records of the `workers` workload. Channels are named by their ids, and jobs by the ids of their commands.

use serde::{Deserialize, Serialize};

use super::Nanos;
use super::changes::{Change, Message, Pos};

/// Begins and ends the text of each append.
pub const PIECE_MARKS: (char, char) = ('[', ']');
/// Begins each text with which `complete` replaces an answer.
pub const REPLACEMENT_PREFIX: &str = "replacement ";

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Entry {
    Command(Command),
    Intervention(Intervention),
    Lease(Lease),
    /// A linearizable read of the newest messages.
    Read {
        invoked: Nanos,
        messages: Vec<Message>,
    },
    /// The channel's follower discards its messages, and continues from this page.
    Reload {
        channel: String,
        pos: Pos,
        messages: Vec<Message>,
    },
    Frame {
        channel: String,
        at: Nanos,
        pos: Pos,
        change: Change,
    },
    Final(Final),
}

/// An acknowledged post that has started a job.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Command {
    pub channel: String,
    pub job: String,
    pub seq: u64,
    pub text: String,
}

/// An asker's request that concerns a job, with all its retries. Those of one job never overlap.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Intervention {
    pub job: String,
    pub kind: InterventionKind,
    pub invoked: Nanos,
    pub returned: Nanos,
    pub outcome: Outcome,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum InterventionKind {
    /// Replaces the command's text.
    Edit(String),
    /// Deletes the command.
    Delete,
    Cancel,
    /// Stops the reply. That also succeeds if the job has ended.
    Stop,
    /// After healing, cancels a job whose deadline lies far in the future.
    CancelStranded,
}

/// One successful claim, and the actions of its worker.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Lease {
    /// Unique in the run.
    pub number: u64,
    pub job: String,
    pub attempt: u32,
    pub length_ms: u64,
    pub invoked: Nanos,
    pub returned: Nanos,
    /// The command's text, the checkpoint and the text of the input, as the claim returned them.
    pub command: String,
    pub checkpoint: Option<String>,
    pub input: Option<String>,
    /// In order. They never overlap.
    pub steps: Vec<Step>,
}

/// One action with all its retries.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Step {
    pub action: Action,
    pub invoked: Nanos,
    pub returned: Nanos,
    pub outcome: Outcome,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Action {
    Append {
        index: u64,
        text: String,
    },
    Heartbeat {
        checkpoint: String,
    },
    /// Without `until`, only the asker's answer ends the wait.
    Wait {
        checkpoint: Option<String>,
        until: Option<u64>,
        question: Option<String>,
    },
    Complete {
        message: Option<String>,
    },
    Fail {
        retry: bool,
    },
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Outcome {
    /// Has the `seq` of the reply or the question, if the response names one.
    Ok(Option<u64>),
    /// No request took effect. For a step, the lease was lost.
    Fail,
    /// Some request may have taken effect.
    Info,
}

/// A channel after healing, in one node's own state.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Final {
    pub channel: String,
    pub node: u64,
    /// Oldest first. The last one is the suite's own, so there is always one.
    pub messages: Vec<Message>,
    /// A channel remembers only its most recently ended jobs.
    pub jobs: Vec<Job>,
}

/// A job in the form that nodes send.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Job {
    pub id: String,
    pub agent: String,
    pub state: JobState,
    pub attempt: u32,
    pub attempts_max: u32,
    pub created_at: u64,
    pub reply_seq: Option<u64>,
    pub waits_for: Option<String>,
    pub next_attempt_at: Option<u64>,
    pub lease_expires_at: Option<u64>,
    pub last_error: Option<String>,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum JobState {
    #[default]
    Pending,
    Running,
    Waiting,
    Done,
    Failed,
    Cancelled,
}

/// The fate of a lease that the original cluster had issued for a job that is unfinished in a restored one.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct RestoredLease {
    pub is_accepted: bool,
    /// Whether a worker got the job again after the resume, long before the old lease's end.
    pub is_job_claimed: bool,
}

impl Action {
    pub fn checkpoint(&self) -> Option<&str> {
        match self {
            Self::Heartbeat { checkpoint } => Some(checkpoint),
            Self::Wait { checkpoint, .. } => checkpoint.as_deref(),
            Self::Append { .. } | Self::Complete { .. } | Self::Fail { .. } => None,
        }
    }

    pub fn ends_lease(&self) -> bool {
        !matches!(self, Self::Append { .. } | Self::Heartbeat { .. })
    }
}

impl Outcome {
    pub fn is_ok(self) -> bool {
        matches!(self, Self::Ok(_))
    }

    pub fn may_have_applied(self) -> bool {
        self != Self::Fail
    }
}

impl JobState {
    pub fn has_ended(self) -> bool {
        matches!(self, Self::Done | Self::Failed | Self::Cancelled)
    }
}

/// Returns the text with which the asker answers a question.
pub fn answer_to(question: &str) -> String {
    format!("the answer to {question}")
}
