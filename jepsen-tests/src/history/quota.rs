//! The records of the `quota` workload. Channels are named by their ids.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::Nanos;

/// The bytes that the manual adds to each message's text and author.
const MESSAGE_OVERHEAD_BYTES: u64 = 32;

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Entry {
    Write(Write),
    Measurement(Measurement),
    Probe(Probe),
}

/// One attempt at a post or a deletion.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Write {
    pub node: u64,
    pub invoked: Nanos,
    pub returned: Nanos,
    pub channel: String,
    pub action: Action,
    pub outcome: Outcome,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Action {
    /// The text is also the idempotency key, so only retries share it.
    Post(String),
    Delete(u64),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Outcome {
    /// Has the message's `seq`.
    Ok(u64),
    /// 413 `quota-exceeded`.
    Full,
    /// 429 `too-fast`.
    TooFast,
    /// The attempt was certainly not applied, for another reason.
    Fail,
    /// The attempt may take effect at any later time.
    Info,
}

/// The content of the quiet server after healing, and the usage that its nodes report.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Measurement {
    /// The messages of each channel, from `seq` 1 on.
    pub channels: BTreeMap<String, Vec<Message>>,
    /// Each node's id and response.
    pub usage: Vec<(u64, Option<Usage>)>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Message {
    pub seq: u64,
    pub username: String,
    pub message: String,
    #[serde(default)]
    pub deleted: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Usage {
    pub stored_bytes: u64,
    pub channels: u64,
    pub messages: u64,
}

/// The last outcome of a node's new posts, after the healed server got another size quota.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Probe {
    pub node: u64,
    pub limit: Limit,
    pub outcome: Outcome,
}

/// A size quota, relative to the server's content.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Limit {
    Above,
    Reached,
    Lifted,
}

impl Outcome {
    pub fn may_have_applied(self) -> bool {
        matches!(self, Self::Ok(_) | Self::Info)
    }
}

impl Measurement {
    /// Computes the usage of the messages, as the manual defines it.
    pub fn content(&self) -> Usage {
        let kept = || self.channels.values().flatten().filter(|it| !it.deleted);
        let text_bytes = |it: &Message| (it.username.len() + it.message.len()) as u64;
        Usage {
            stored_bytes: kept()
                .map(|it| text_bytes(it) + MESSAGE_OVERHEAD_BYTES)
                .sum(),
            channels: self.channels.len() as u64,
            messages: kept().count() as u64,
        }
    }

    pub fn has_converged(&self) -> bool {
        let content = Some(self.content());
        self.usage.iter().all(|(_, usage)| *usage == content)
    }
}

impl Probe {
    pub fn is_expected(self) -> bool {
        match self.limit {
            Limit::Reached => self.outcome == Outcome::Full,
            Limit::Above | Limit::Lifted => matches!(self.outcome, Outcome::Ok(_)),
        }
    }
}
