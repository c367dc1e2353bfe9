//! The records of a run's backups, and of the clusters that were restored from them.

use std::collections::BTreeMap;
use std::fmt;

use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::Nanos;
use super::changes::{Message, Pos};
use super::state::State;
use super::workers::RestoredLease;

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Backups {
    /// The runs of `accord backup create` under load, in order. They never overlap.
    pub attempts: Vec<Attempt>,
    /// All lie after the first successful backup and before the last one.
    pub surveys: Vec<Survey>,
    /// The backup after healing, when no client wrote any more.
    pub last: Option<Attempt>,
    /// The original cluster after the last backup, without its messages.
    pub original: Option<Contents>,
    /// The numbers that `accord backup list` showed in the end.
    pub listed: Vec<u64>,
    /// The errors of `verify`, of `list`, and of reading the original.
    pub errors: Vec<String>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Attempt {
    pub invoked: Nanos,
    pub returned: Nanos,
    /// The backup's number. A command that failed or was killed may still have stored a backup.
    pub result: Result<u64, String>,
}

/// Evidence of the cluster's work between two backups.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Survey {
    /// The number of times so far that a node has removed text from its files.
    pub erasures: u64,
    /// The sorted replicas of the append-only channels, by id.
    pub placements: BTreeMap<String, Vec<u64>>,
}

/// A reading of the wall clock, between two readings of the run's clock.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Time {
    pub before: Nanos,
    pub unix_ms: u64,
    pub after: Nanos,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Source {
    Backup(u64),
    Time(Time),
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Restore {
    pub source: Source,
    #[serde(default)]
    pub gaps: Gaps,
    pub nodes: u64,
    /// The error is that of the command, of a node's start or of a request.
    pub result: Result<Contents, String>,
}

/// The parts that cannot reach a time, as `accord backup list` names them. They return as of the backup before it.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Gaps {
    pub except_directory: bool,
    pub except_channels: Vec<GapChannel>,
    /// The number of further channels, which have been deleted since.
    pub except_unnamed: u64,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct GapChannel {
    pub id: String,
}

/// The data that a cluster shows through its API.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Contents {
    /// Every server and channel as the lists show it, by id.
    pub objects: BTreeMap<String, Value>,
    /// By id.
    pub channels: BTreeMap<String, ChannelContents>,
    /// Tried only in a restored cluster, after everything else.
    #[serde(default)]
    pub old_lease: Option<RestoredLease>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ChannelContents {
    /// The user whose reactions have `me`.
    pub reader: String,
    pub era: String,
    pub pos: Pos,
    /// Oldest first. Only the channels to which the workloads write are read.
    pub messages: Vec<Message>,
    /// Read only in the channels of the state workloads.
    #[serde(default)]
    pub state: Option<State>,
    pub replicas: Vec<Replica>,
    /// The `seq` of a post to the restored channel, after everything else was read.
    pub posted: Option<u64>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Replica {
    pub node: u64,
    /// None if the node did not report it.
    pub logical_hash: Option<String>,
}

impl Backups {
    /// The successful backups with their numbers, in order.
    pub fn taken(&self) -> impl DoubleEndedIterator<Item = (u64, &Attempt)> {
        let all = self.attempts.iter().chain(&self.last);
        all.filter_map(|attempt| Some((attempt.number()?, attempt)))
    }

    pub fn last_number(&self) -> Option<u64> {
        self.last.as_ref()?.number()
    }
}

impl Gaps {
    pub fn has_channel(&self, id: &str) -> bool {
        self.except_channels.iter().any(|it| it.id == id)
    }
}

impl Attempt {
    pub fn number(&self) -> Option<u64> {
        self.result.as_ref().ok().copied()
    }
}

impl fmt::Display for Source {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Backup(number) => write!(f, "backup {number}"),
            Self::Time(time) => write!(f, "the time {}", time.unix_ms),
        }
    }
}
