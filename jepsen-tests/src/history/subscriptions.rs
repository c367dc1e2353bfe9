//! The records of the `subscriptions` workload, in the order in which things happened. Channels are named by their ids.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::Nanos;
use super::changes::{Change, Message, Pos};

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Entry {
    Subscribed(Subscription),
    Write(Write),
    Delivery(Delivery),
    /// A worker applied the delivery with this number to its subscription's mirror.
    Applied(u64),
    /// A worker is about to acknowledge these deliveries.
    Acknowledging(Vec<u64>),
    Acknowledged {
        deliveries: Vec<u64>,
        at: Nanos,
    },
    /// The last lag that was read after healing. No client has touched the workload's channels since the load ended.
    Drained {
        subscription: String,
        lag: Option<Lag>,
    },
    /// A linearizable read of every channel of the cluster.
    Final(Vec<Snapshot>),
}

/// An acknowledged `PUT`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Subscription {
    pub name: String,
    /// None for the whole cluster.
    pub server: Option<String>,
    pub is_from_start: bool,
    pub returned: Nanos,
}

/// An acknowledged write with all its retries. Each one changes its channel.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Write {
    pub channel: String,
    pub kind: WriteKind,
    pub invoked: Nanos,
    pub returned: Nanos,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum WriteKind {
    CreateChannel,
    DeleteChannel,
    /// A post or a change other than a deletion. After a retry, the position may be a later one.
    At(Pos),
    Delete {
        seq: u64,
        pos: Pos,
    },
}

/// One batch of a pull's response.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Delivery {
    /// Unique in the run.
    pub number: u64,
    pub subscription: String,
    pub invoked: Nanos,
    pub returned: Nanos,
    pub batch: Batch,
}

/// The response to a pull.
#[derive(Debug, Deserialize)]
pub struct Pulled {
    pub batches: Vec<Batch>,
}

/// A batch in the form that nodes send.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Batch {
    pub server: String,
    pub channel: String,
    pub era: String,
    pub cluster_era: String,
    pub after: Pos,
    pub pos: Pos,
    pub attempt: u32,
    pub receipt: String,
    pub events: Vec<Event>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Event {
    pub pos: Option<Pos>,
    #[serde(flatten)]
    pub content: Content,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "type", rename_all = "snake_case")]
pub enum Content {
    ChannelCreated,
    ChannelDeleted,
    /// Only a gap that retention has caused has `oldest`.
    Gap {
        oldest: Option<u64>,
    },
    State(StateFrame),
    #[serde(untagged)]
    Change(Change),
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct StateFrame {
    pub snapshot: bool,
    pub updated: Pos,
    pub set: BTreeMap<String, Value>,
    pub deleted: Vec<String>,
    pub versions: BTreeMap<String, Pos>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Lag {
    pub channels_behind: u64,
    pub oldest_pending_ms: u64,
    pub complete: bool,
}

/// One channel as a fresh read returns it, without `me` in its reactions.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Snapshot {
    pub server: String,
    pub channel: String,
    /// Oldest first.
    pub messages: Vec<Message>,
    pub state: BTreeMap<String, Versioned>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Versioned {
    pub value: Value,
    pub version: Pos,
}

impl Batch {
    pub fn is_deletion(&self) -> bool {
        let mut contents = self.events.iter().map(|event| &event.content);
        contents.any(|content| *content == Content::ChannelDeleted)
    }
}

impl Lag {
    pub const NONE: Self = Self {
        channels_behind: 0,
        oldest_pending_ms: 0,
        complete: true,
    };
}
