//! The records of the `changes` workload, whose messages are edited, deleted, streamed and trimmed.
//!
//! That workload has channels of its own, so these records never meet the append-only ones.

use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::Nanos;

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Entry {
    /// The channel's number, in order of creation.
    pub channel: u32,
    #[serde(flatten)]
    pub event: Event,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Event {
    /// The creation was acknowledged. Retention is set afterward, to at most one of these limits.
    Created {
        id: String,
        max_messages: Option<u64>,
        max_age_ms: Option<u64>,
    },
    Write(Write),
    /// The author's next append to its open stream got `not-streaming`.
    AppendRejected {
        seq: u64,
        at: Nanos,
    },
    Read(Read),
    /// A follower discards its messages. It continues from this page, or from position 0.
    Reload {
        user: String,
        page: Option<Read>,
    },
    Connection(Connection),
    /// A request to delete the channel or its server.
    Deletion {
        #[serde(default)]
        invoked: Nanos,
        acknowledged: Option<Nanos>,
    },
    Rename(Rename),
    NameRead(NameRead),
    /// A creation with the original name and key of a renamed object returned this id.
    NameReused {
        id: String,
        invoked: Nanos,
    },
    /// After healing, the run waited for the expiry of all messages with a timestamp below this Unix time.
    Expiry {
        before_ms: u64,
    },
    /// After healing, this node answered 404 from its own state.
    Absent {
        node: u64,
    },
    /// After healing, this node's replica had this logical hash at this log index.
    Hash {
        node: u64,
        index: u64,
        hash: String,
    },
}

/// The position of a message (`7`) or of a change (`7.3`).
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct Pos {
    pub seq: u64,
    pub change: u64,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Transport {
    Rest,
    RichSocket,
    MultiplexedSocket,
    EventStream,
}

/// One write with all its retries, which share an idempotency key.
///
/// Only its author changes a message, and a user's writes take effect in the order of their records.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Write {
    pub user: String,
    pub op: Op,
    pub invoked: Nanos,
    pub outcome: Outcome,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "type", rename_all = "snake_case")]
pub enum Op {
    Post {
        text: String,
        data: Option<Value>,
        thread: Option<u64>,
        streaming: bool,
    },
    /// Without `text`, the text stays. `data` replaces or removes the data, unless `keeps_data` is set.
    Edit {
        seq: u64,
        text: Option<String>,
        data: Option<Value>,
        keeps_data: bool,
    },
    Delete {
        seq: u64,
    },
    React {
        seq: u64,
        key: String,
        on: bool,
    },
    Append {
        seq: u64,
        index: u64,
        text: String,
        end: bool,
    },
    Stop {
        seq: u64,
    },
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Outcome {
    Ok(Ack),
    /// Every attempt was certainly rejected.
    Fail,
    /// Some attempt may have taken effect.
    Info,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Ack {
    pub node: u64,
    pub via: Transport,
    /// When the acknowledged attempt was sent, and when its response arrived.
    pub sent: Nanos,
    pub received: Nanos,
    /// The message that was posted or changed.
    pub seq: u64,
    /// The write's position, or a later one: see [`Op::has_exact_ack`].
    pub pos: Pos,
}

/// A rename of a server or channel, with all its retries. The renames of one object never overlap.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Rename {
    pub id: String,
    pub name: String,
    pub invoked: Nanos,
    pub acknowledged: Option<Nanos>,
}

/// A linearizable read of a server or channel.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct NameRead {
    pub node: u64,
    pub id: String,
    pub name: String,
    pub invoked: Nanos,
    pub returned: Nanos,
}

/// A read that succeeded.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Read {
    pub node: u64,
    /// The user whose reactions have `me`.
    pub user: String,
    pub invoked: Nanos,
    pub returned: Nanos,
    pub query: Query,
    /// `Accord-Era` and `Accord-Pos`, which only lists of messages must have.
    pub era: Option<String>,
    pub pos: Option<Pos>,
    /// Oldest first.
    pub messages: Vec<Message>,
}

/// A read is linearizable unless it says otherwise.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Query {
    Latest {
        limit: u64,
        is_stale: bool,
    },
    Message {
        seq: u64,
    },
    Replies {
        seq: u64,
    },
    Search {
        word: String,
    },
    /// All messages in the node's own state, after healing and the last write.
    Final,
}

/// One connection of a follower, which resumed after the last position that it had received.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Connection {
    /// Names the follower, of which a channel has one for each user.
    pub user: String,
    pub node: u64,
    pub via: Transport,
    /// The era and the head in `hello` or `joined`.
    pub era: String,
    pub head: Pos,
    pub frames: Vec<Frame>,
    pub ended: Nanos,
    /// Whether it was still open at the end of the run.
    pub stayed_open: bool,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Frame {
    pub at: Nanos,
    pub pos: Pos,
    pub change: Change,
}

/// The content of a frame, in the form that nodes send.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "type", rename_all = "snake_case")]
pub enum Change {
    Message(Box<Message>),
    Edited {
        seq: u64,
        message: String,
        data: Option<Value>,
        edited_at: u64,
    },
    Deleted {
        seq: u64,
    },
    Reaction {
        seq: u64,
        key: String,
        username: String,
        on: bool,
        count: u64,
    },
    Appended {
        seq: u64,
        index: u64,
        text: String,
        #[serde(default)]
        end: bool,
        #[serde(default)]
        interrupted: bool,
    },
    Trimmed {
        oldest: u64,
    },
}

/// A message in the form that nodes send.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Message {
    pub seq: u64,
    pub id: String,
    pub timestamp: u64,
    pub username: String,
    pub message: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub data: Option<Value>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub thread: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub reply_to: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub agent: Option<String>,
    #[serde(default, skip_serializing_if = "is_default")]
    pub replies: Replies,
    #[serde(default, skip_serializing_if = "is_default")]
    pub reactions: Vec<Reaction>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub edited_at: Option<u64>,
    #[serde(default, skip_serializing_if = "is_default")]
    pub deleted: bool,
    #[serde(default, skip_serializing_if = "is_default")]
    pub streaming: bool,
    #[serde(default, skip_serializing_if = "is_default")]
    pub interrupted: bool,
    #[serde(default, skip_serializing_if = "is_default")]
    pub updated: Pos,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Replies {
    pub count: u64,
    pub last_seq: u64,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Reaction {
    pub key: String,
    pub count: u64,
    pub me: bool,
}

impl Op {
    pub fn name(&self) -> &'static str {
        match self {
            Self::Post { .. } => "post",
            Self::Edit { .. } => "edit",
            Self::Delete { .. } => "delete",
            Self::React { .. } => "react",
            Self::Append { .. } => "append",
            Self::Stop { .. } => "stop",
        }
    }

    /// Whether an acknowledgement names the write's own position, which its idempotency key has stored. The others
    /// name the head if the client or a node repeated them.
    pub fn has_exact_ack(&self) -> bool {
        matches!(
            self,
            Self::Post { .. } | Self::Edit { .. } | Self::React { .. }
        )
    }

    /// The message that this changes; none for a post.
    pub fn target(&self) -> Option<u64> {
        match self {
            Self::Post { .. } => None,
            Self::Edit { seq, .. }
            | Self::Delete { seq }
            | Self::React { seq, .. }
            | Self::Append { seq, .. }
            | Self::Stop { seq } => Some(*seq),
        }
    }
}

impl Write {
    pub fn ack(&self) -> Option<&Ack> {
        match &self.outcome {
            Outcome::Ok(ack) => Some(ack),
            Outcome::Fail | Outcome::Info => None,
        }
    }
}

impl Rename {
    pub fn ended_before(&self, time: Nanos) -> bool {
        self.acknowledged.is_some_and(|at| at < time)
    }
}

impl Query {
    pub fn is_stale(&self) -> bool {
        matches!(self, Self::Latest { is_stale: true, .. })
    }
}

impl Pos {
    pub fn of_message(seq: u64) -> Self {
        Self { seq, change: 0 }
    }
}

impl fmt::Display for Pos {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.change {
            0 => write!(f, "{}", self.seq),
            change => write!(f, "{}.{change}", self.seq),
        }
    }
}

impl FromStr for Pos {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let (seq, change) = text.split_once('.').unwrap_or((text, "0"));
        match (seq.parse(), change.parse()) {
            (Ok(seq), Ok(change)) => Ok(Self { seq, change }),
            _ => Err(format!("{text:?} is not a position")),
        }
    }
}

impl TryFrom<String> for Pos {
    type Error = String;

    fn try_from(text: String) -> Result<Self, String> {
        text.parse()
    }
}

impl From<Pos> for String {
    fn from(pos: Pos) -> String {
        pos.to_string()
    }
}

fn is_default<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn positions_compare_as_pairs_of_integers() {
        let texts = ["0", "3", "3.9", "3.10", "4"];
        let positions = texts.map(|text| text.parse::<Pos>().unwrap());
        assert!(positions.is_sorted_by(|one, next| one < next));
        assert_eq!(positions.map(String::from), texts);
        assert!("3.".parse::<Pos>().is_err() && "1.2.3".parse::<Pos>().is_err());
    }
}
