//! The record of an episode. Steps do not overlap, so the order of the events is their order in time.

use std::collections::{BTreeMap, BTreeSet};

use serde::Serialize;

#[derive(Debug, Clone, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Event {
    Acknowledged(Answer),
    Read(Answer),
    /// A backup succeeded.
    BackedUp(Backup),
    /// The newest backup that could be restored before a prune, and after it.
    Pruned {
        before: Option<Backup>,
        after: Option<Backup>,
    },
    /// `accord restore` succeeded or was interrupted.
    Restored {
        backup: Backup,
        output: String,
    },
    /// Either form of `accord recover` succeeded or was interrupted.
    Recovered {
        output: String,
    },
    /// The workload emptied this node's data directory.
    Wiped(u64),
    /// A round ended with all nodes serving.
    Serving(Vec<ChannelLogs>),
    /// After a round, the subscription's mirror differed from a fresh read in these ways.
    Mirrored {
        differences: Vec<String>,
    },
    /// A round ended without a serving cluster, for this reason.
    Stuck(String),
}

/// The messages in one response.
#[derive(Debug, Clone, Serialize)]
pub struct Answer {
    pub node: u64,
    pub channel: usize,
    pub era: String,
    /// Texts by `seq`. Every post has a different text.
    pub messages: BTreeMap<u64, String>,
}

/// A linearizable read of one whole channel from every node.
#[derive(Debug, Clone, Serialize)]
pub struct ChannelLogs {
    pub replicas: BTreeSet<u64>,
    pub logs: Vec<Answer>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize)]
pub struct Backup {
    /// The folder's number. A restored cluster needs a new folder.
    pub target: u64,
    pub number: u64,
}
