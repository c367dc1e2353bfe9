//! The records of the workloads on channel state. Each workload has one channel.

use std::collections::BTreeMap;
use std::fmt;

use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::changes::{Pos, Transport};
use super::{Nanos, Seen};

/// The prefix of the keys that reveal the position of a transaction whose response was lost.
///
/// A write without an idempotency key also sets its writer's receipt to its own id. After an unknown outcome, the
/// writer takes a new receipt key. The old key's final value and version then show whether and where it committed.
pub const RECEIPTS: &str = "receipt/";
/// The prefix of the bank's keys.
pub const ACCOUNTS: &str = "account/";
/// The key in which the serial agent counts its replies.
pub const REPLY_COUNT: &str = "_replies";

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Entry {
    pub workload: Kind,
    #[serde(flatten)]
    pub event: Event,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Kind {
    /// Writes, compare-and-set and conditional deletes on a few keys.
    Register,
    /// Additions, in a channel whose messages are trimmed.
    Counter,
    /// Transfers between accounts, each with a message.
    Bank,
    /// Creates and deletes so many keys that resuming listeners get replacing snapshots.
    Churn,
    /// Commands to a serial agent that counts its replies.
    Tally,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Event {
    Created {
        id: String,
        listeners: u32,
    },
    /// Recorded before the first attempt is sent.
    Transaction(Transaction),
    Attempt(Attempt),
    Read(Read),
    Connection(Connection),
    /// After healing, a last transaction committed here, and the run waited for the listeners to reach it.
    End(Pos),
    /// After the end, this node showed this state and these messages.
    Final {
        read: Read,
        messages: Vec<Seen>,
    },
    /// After the end, this node's replica had this logical hash at this log index.
    Hash {
        node: u64,
        index: u64,
        hash: String,
    },
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Transaction {
    /// Unique in the channel.
    pub id: u64,
    /// With an idempotency key, it is retried until it has a result. Otherwise it is sent once.
    pub has_key: bool,
    pub invoked: Nanos,
    pub body: Body,
}

/// A transaction as it is sent.
///
/// The workloads send a delete or a message only with a write that certainly changes a key. A commit therefore has
/// its own position exactly if [`Body::is_write`] holds.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Body {
    #[serde(rename = "if", skip_serializing_if = "BTreeMap::is_empty")]
    pub conditions: Versions,
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub set: BTreeMap<String, Value>,
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub add: BTreeMap<String, i64>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub delete: Vec<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub message: Option<Post>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Post {
    pub message: String,
}

/// Versions by key. A key that does not exist has none.
pub type Versions = BTreeMap<String, Option<Pos>>;
pub type Values = BTreeMap<String, Versioned>;

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Versioned {
    pub value: Value,
    pub version: Pos,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Attempt {
    /// The transaction's id.
    pub id: u64,
    pub node: u64,
    pub via: Transport,
    pub returned: Nanos,
    pub outcome: Outcome,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Outcome {
    Committed(Ack),
    /// 412, with the current versions.
    Mismatch(Versions),
    /// 409 `not-an-integer`.
    NotAnInteger,
    /// This attempt certainly had no effect.
    Fail,
    /// This attempt may take effect at any later time.
    Info,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Ack {
    pub pos: Pos,
    pub sums: BTreeMap<String, i64>,
    pub message: Option<Stored>,
}

/// A transaction's message, in an acknowledgement.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Stored {
    pub seq: u64,
    pub id: String,
    pub message: String,
}

/// A linearizable read that succeeded.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Read {
    pub node: u64,
    pub invoked: Nanos,
    pub returned: Nanos,
    pub prefix: String,
    pub state: State,
}

/// The body of `GET …/state`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct State {
    pub pos: Pos,
    pub values: Values,
}

/// One connection of a listener. A listener's connections are recorded in order.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Connection {
    pub listener: u32,
    pub node: u64,
    pub via: Transport,
    pub start: Start,
    pub frames: Vec<Frame>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Start {
    /// With no keys, from position 0.
    Empty,
    /// With the listener's keys, from its cursor.
    Resume,
    /// With `state`, so the first frame must be a snapshot.
    Snapshot,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Frame {
    pub at: Nanos,
    pub pos: Pos,
    pub content: Content,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Content {
    /// The `pos` of this state is the frame's `updated`.
    Snapshot(State),
    Change {
        set: BTreeMap<String, Value>,
        deleted: Vec<String>,
    },
    Message(String),
    Trim,
}

impl Kind {
    pub fn name(self) -> &'static str {
        match self {
            Self::Register => "register",
            Self::Counter => "counter",
            Self::Bank => "bank",
            Self::Churn => "churn",
            Self::Tally => "tally",
        }
    }

    /// Whether retention removes messages. Each trim takes a position.
    pub fn has_retention(self) -> bool {
        self == Self::Counter
    }
}

impl fmt::Display for Kind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

impl Body {
    pub fn is_write(&self) -> bool {
        !(self.set.is_empty() && self.add.is_empty() && self.delete.is_empty())
    }

    pub fn text(&self) -> Option<&str> {
        self.message.as_ref().map(|post| post.message.as_str())
    }
}

impl Outcome {
    /// Whether this is the transaction's result, which every repeat must return too.
    pub fn is_result(&self) -> bool {
        !matches!(self, Self::Fail | Self::Info)
    }
}
