//! The records of the `members` workload. Channels are named by their ids.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::Nanos;

/// One attempt at a request, or one event on a socket. An event counts as invoked when its socket was opened.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Entry {
    /// The user who asked, or whom the manager added or removed.
    pub user: String,
    pub node: u64,
    pub invoked: Nanos,
    pub returned: Nanos,
    pub action: Action,
    pub outcome: Outcome,
    pub refusal: Option<Refusal>,
}

/// A request with its result. The result is empty unless the outcome is `Ok`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Action {
    /// The manager adds the user, or creates the channel with the user as a member.
    Add {
        channel: String,
    },
    Remove {
        channel: String,
    },
    /// The manager lists the members, linearizably.
    ListMembers {
        channel: String,
        users: BTreeSet<String>,
    },
    Post {
        channel: String,
    },
    /// `seq` is that of an acknowledged message.
    Mark {
        channel: String,
        seq: u64,
    },
    /// A mark in a `read` frame. `confirmed` is the `seq` of the node's `read` frame.
    SocketMark {
        channel: String,
        seq: u64,
        confirmed: Option<u64>,
    },
    /// `posted` is the time at which the post of the newest message was invoked.
    Read {
        channel: String,
        posted: Option<Nanos>,
    },
    Connect {
        channel: String,
    },
    /// A message on a socket, or the refusal that ended the socket.
    Receive {
        channel: String,
        posted: Option<Nanos>,
    },
    /// The list of the server's channels.
    ListChannels {
        is_stale: bool,
        channels: BTreeSet<String>,
    },
    /// `/api/me/channels`.
    ListOwn {
        is_stale: bool,
        items: Items,
    },
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Outcome {
    Ok,
    /// The request was certainly not applied.
    Fail,
    /// The request may take effect at any later time.
    Info,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Refusal {
    pub status: u16,
    /// The last part of the problem's type. It is empty for a close code or an event stream.
    pub problem: String,
    pub detail: String,
}

/// A user's memberships, by channel.
pub type Items = BTreeMap<String, Item>;

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Item {
    pub head: u64,
    pub read_seq: u64,
    pub unread: u64,
}

/// The state after healing. A read that failed is absent.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Snapshot {
    /// The `seq` of each channel's newest message.
    pub heads: BTreeMap<String, u64>,
    pub nodes: Vec<NodeState>,
    /// The list that each user's `me` socket has built.
    pub sockets: BTreeMap<String, Items>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeState {
    pub node: u64,
    /// By channel.
    pub members: BTreeMap<String, BTreeSet<String>>,
    /// By user.
    pub lists: BTreeMap<String, Items>,
}

impl Action {
    pub fn name(&self) -> &'static str {
        match self {
            Self::Add { .. } => "add",
            Self::Remove { .. } => "remove",
            Self::ListMembers { .. } => "list_members",
            Self::Post { .. } => "post",
            Self::Mark { .. } => "mark",
            Self::SocketMark { .. } => "socket_mark",
            Self::Read { .. } => "read",
            Self::Connect { .. } => "connect",
            Self::Receive { .. } => "receive",
            Self::ListChannels { .. } => "list_channels",
            Self::ListOwn { .. } => "list_own",
        }
    }

    /// The channel of a request that needs a membership.
    pub fn guarded_channel(&self) -> Option<&str> {
        match self {
            Self::Post { channel }
            | Self::Mark { channel, .. }
            | Self::SocketMark { channel, .. }
            | Self::Read { channel, .. }
            | Self::Connect { channel }
            | Self::Receive { channel, .. } => Some(channel),
            Self::Add { .. }
            | Self::Remove { .. }
            | Self::ListMembers { .. }
            | Self::ListChannels { .. }
            | Self::ListOwn { .. } => None,
        }
    }
}

impl Entry {
    /// The last time at which a write can take effect, unless it has certainly failed.
    pub fn effective_until(&self) -> Option<Nanos> {
        match self.outcome {
            Outcome::Ok => Some(self.returned),
            Outcome::Fail => None,
            Outcome::Info => Some(Nanos::MAX),
        }
    }
}
