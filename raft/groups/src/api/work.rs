//! The public types of leases: their secrets, claims and actions (docs/adr/0053).

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use accord_machine::channel::ActRejection;
use accord_machine::channel::JobDetail;
use accord_machine::channel::Transaction;
use accord_machine::channel::Usage;
use bincode::Decode;
use bincode::Encode;
use uuid::Uuid;

use crate::api::Channel;
use crate::api::ExecuteError;

/// Identifies a source of work, such as the jobs of one agent.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Encode, Decode)]
pub struct Topic(pub [u8; 16]);

/// The destination of a due job.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Route {
    /// [`Executor::due`](crate::api::Executor::due) gets the job.
    Executor,
    /// The job waits on its leader for `Node::next_job`.
    Workers(Topic),
}

/// The secret with which the holder of a job acts on it.
#[derive(Clone, Copy, PartialEq, Eq)]
pub struct Lease {
    /// The `seq` of the job's command, which is the key of its row.
    pub seq: u64,
    pub secret: u128,
}

impl Lease {
    /// Parses the result of [`Lease::expose`].
    pub fn parse(text: &str) -> Option<Lease> {
        let is_hex = text.len() == 48 && text.bytes().all(|byte| byte.is_ascii_hexdigit());
        let (seq, secret) = is_hex.then(|| text.split_at(16))?;
        Some(Lease {
            seq: u64::from_str_radix(seq, 16).ok()?,
            secret: u128::from_str_radix(secret, 16).ok()?,
        })
    }

    /// Returns the `seq` of the job's command.
    pub fn seq(&self) -> u64 {
        self.seq
    }

    pub fn expose(&self) -> String {
        format!("{:016x}{:032x}", self.seq, self.secret)
    }
}

impl fmt::Debug for Lease {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "Lease({})", self.seq)
    }
}

/// A due job, and the lease that claiming it would give. Repeating a claim with the same ticket changes nothing.
#[derive(Clone, Debug)]
pub struct JobTicket {
    pub channel: Arc<Channel>,
    pub job: Uuid,
    pub lease: Lease,
    /// The number of leases that the job has had.
    pub claims: u32,
    /// The time at which the leader found the job due.
    pub due_ms: u64,
}

impl JobTicket {
    /// Creates a ticket for a job that [`Executor::due`](crate::api::Executor::due) has received.
    pub fn new(channel: &Arc<Channel>, job: Uuid, seq: u64, claims: u32) -> JobTicket {
        let [high, low] = [(); 2].map(|()| u128::from(accord_runtime::random()));
        JobTicket {
            channel: Arc::clone(channel),
            job,
            lease: Lease {
                seq,
                secret: high << 64 | low,
            },
            claims,
            due_ms: 0,
        }
    }
}

/// A job and one of its leases. The lease may have ended.
#[derive(Clone, Debug)]
pub struct HeldJob {
    pub channel: Arc<Channel>,
    pub lease: Lease,
    pub detail: JobDetail,
    /// Whether this node runs the attempt as the channel's leader. Its actions then set no deadline.
    pub is_runner: bool,
}

/// The content of a message by an agent.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Encode)]
pub struct AgentText<'a> {
    pub text: &'a str,
    /// A JSON object on one line.
    pub data: Option<&'a str>,
}

/// A request by the holder of a lease. docs/build/workers.md describes each.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum JobAction<'a> {
    Heartbeat {
        checkpoint: Option<&'a str>,
        /// A checkpoint with a lower revision than an earlier one of the lease is ignored, unless this is 0.
        revision: u64,
    },
    Append {
        index: u64,
        text: &'a str,
    },
    Wait {
        checkpoint: Option<&'a str>,
        /// Without this time and `for_ms`, the wait is the longest.
        until_ms: Option<u64>,
        for_ms: Option<u64>,
        question: Option<AgentText<'a>>,
    },
    Complete {
        /// `None` keeps the appended text.
        text: Option<&'a str>,
        data: Option<&'a str>,
        transaction: Option<&'a Transaction>,
        usage: Option<Usage>,
    },
    Retry {
        after: Duration,
        reason: &'a str,
    },
    Fail {
        notice: &'a str,
        reason: &'a str,
    },
    Release {
        checkpoint: Option<&'a str>,
    },
}

/// The error of an action. After `OutcomeUnknown`, repeat it.
pub type ActError = ExecuteError<ActRejection>;

/// The jobs that `Node::cancel_jobs` selects by a name.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub enum JobsOf {
    Agent,
    AgentOrUser,
}
