//! The records of the `members` workload. Channels are named by their ids.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::Nanos;

/// One attempt at a request, or one event on a socket. An event counts as invoked when its socket was opened.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Entry {
    /// The user who asked, or who was added, removed or blocked.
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
    /// The user deletes a message of their own.
    Delete {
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
    /// The user becomes a member of the server. `invitation` is the id of one that has a limit.
    Join {
        invitation: Option<String>,
    },
    /// The user leaves the server, or is removed from it.
    Leave,
    ListServerMembers {
        users: BTreeSet<String>,
    },
    /// A read of the server's public channel with the user's token. The node has caught up since `invoked`.
    Visit,
    Invite {
        invitation: String,
        uses_max: u64,
    },
    /// `uses` is absent if the list lacks the invitation.
    ListUses {
        invitation: String,
        uses: Option<u64>,
    },
    /// The other user of this direct conversation blocks the user.
    Block {
        channel: String,
    },
    Unblock {
        channel: String,
    },
    ListBlocks {
        channel: String,
        is_blocked: bool,
    },
    /// The creation of a server or channel returns this id.
    Create {
        external_id: String,
        id: String,
    },
    /// A list with `?external_id=`.
    Find {
        external_id: String,
        ids: Vec<String>,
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
    /// Absent if the program has no inbox. The error is that of a read that kept failing.
    #[serde(default)]
    pub overviews: Option<Result<Overviews, String>>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeState {
    pub node: u64,
    /// By channel.
    pub members: BTreeMap<String, BTreeSet<String>>,
    /// By user.
    pub lists: BTreeMap<String, Items>,
}

/// The reads of many channels, and the fresh reads that they must equal.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Overviews {
    pub views: Vec<Overview>,
    /// By channel, newest first.
    pub messages: BTreeMap<String, Vec<Post>>,
}

/// One user's reads through one node.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Overview {
    pub node: u64,
    pub user: String,
    /// The users whom this one blocks.
    pub blocks: BTreeSet<String>,
    pub inbox: Vec<InboxItem>,
    /// The results of a search of the server.
    pub matches: Vec<Match>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct InboxItem {
    pub id: String,
    pub read_seq: u64,
    pub mentions: Option<u64>,
    pub last_message: Option<Post>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Match {
    pub channel: String,
    #[serde(flatten)]
    pub post: Post,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Post {
    pub seq: u64,
    pub timestamp: u64,
    pub username: String,
    pub message: String,
    #[serde(default)]
    pub deleted: bool,
    #[serde(default)]
    pub mentions: Vec<String>,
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
            Self::Delete { .. } => "delete",
            Self::Join { .. } => "join",
            Self::Leave => "leave",
            Self::ListServerMembers { .. } => "list_server_members",
            Self::Visit => "visit",
            Self::Invite { .. } => "invite",
            Self::ListUses { .. } => "list_uses",
            Self::Block { .. } => "block",
            Self::Unblock { .. } => "unblock",
            Self::ListBlocks { .. } => "list_blocks",
            Self::Create { .. } => "create",
            Self::Find { .. } => "find",
        }
    }

    /// The channel of a request that needs a membership.
    pub fn guarded_channel(&self) -> Option<&str> {
        match self {
            Self::Post { channel }
            | Self::Delete { channel }
            | Self::Mark { channel, .. }
            | Self::SocketMark { channel, .. }
            | Self::Read { channel, .. }
            | Self::Connect { channel }
            | Self::Receive { channel, .. } => Some(channel),
            Self::Add { .. }
            | Self::Remove { .. }
            | Self::ListMembers { .. }
            | Self::ListChannels { .. }
            | Self::ListOwn { .. }
            | Self::Join { .. }
            | Self::Leave
            | Self::ListServerMembers { .. }
            | Self::Visit
            | Self::Invite { .. }
            | Self::ListUses { .. }
            | Self::Block { .. }
            | Self::Unblock { .. }
            | Self::ListBlocks { .. }
            | Self::Create { .. }
            | Self::Find { .. } => None,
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
