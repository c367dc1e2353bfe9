//! A message as the commands post it, read it and print it.
//!
//! Invariant: only the first line of a message begins with a number. Further text begins with `|`, and a line
//! about a message begins with `~`, so a user's text cannot imitate either.

use std::time::Duration;
use std::time::UNIX_EPOCH;

use accord_raft::machine::Pos;
use serde::Deserialize;
use serde::Serialize;
use serde::de::IgnoredAny;
use serde_json::Map;
use serde_json::Value;
use serde_json::value::RawValue;
use uuid::Uuid;

use super::output::printable;

/// The end of the year 9999, the latest time that RFC 3339 can represent.
const TIMESTAMP_MS_MAX: u64 = 253_402_300_799_999;
/// The width of the seq and the time in front of a message, with their spaces.
const PREFIX_CHARS: usize = 30;

#[derive(Default, Serialize)]
pub struct Post<'a> {
    pub username: Option<&'a str>,
    pub message: &'a str,
    pub reply_to: Option<Uuid>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub data: Option<&'a RawValue>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub supersedes: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub thread: Option<u64>,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub streaming: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub timestamp: Option<u64>,
    #[serde(skip_serializing_if = "<[_]>::is_empty")]
    pub mentions: &'a [String],
}

#[derive(Deserialize, Serialize)]
pub struct Message {
    pub id: Uuid,
    pub timestamp: u64,
    pub username: String,
    pub message: String,
    pub seq: u64,
    #[serde(skip_serializing_if = "Option::is_none")]
    data: Option<Box<RawValue>>,
    /// The fields of a frame that are not part of its message.
    #[serde(rename = "type", skip_serializing)]
    _kind: Option<IgnoredAny>,
    #[serde(rename = "pos", skip_serializing)]
    _position: Option<IgnoredAny>,
    /// All other fields, including those of a newer node. `--json` prints them.
    #[serde(flatten)]
    other: Map<String, Value>,
}

impl Post<'_> {
    /// Returns whether the post has a field that an older node would silently drop.
    pub fn needs_changes(&self) -> bool {
        self.data.is_some()
            || self.thread.is_some()
            || self.streaming
            || self.timestamp.is_some()
            || !self.mentions.is_empty()
    }
}

impl Message {
    pub fn is_streaming(&self) -> bool {
        self.has_flag("streaming")
    }

    /// Returns one of the optional fields, or null.
    pub fn field(&self, name: &str) -> &Value {
        self.other.get(name).unwrap_or(&Value::Null)
    }

    /// Returns the position of the last change that the message includes.
    pub fn updated(&self) -> Option<Pos> {
        self.other.get("updated")?.as_str()?.parse().ok()
    }

    /// Returns the seq of the root, if the message is in a thread.
    pub fn thread(&self) -> Option<u64> {
        self.other.get("thread")?.as_u64()
    }

    /// Formats the seq, the time, the author and the text.
    pub fn to_line(&self) -> String {
        let time = UNIX_EPOCH + Duration::from_millis(self.timestamp.min(TIMESTAMP_MS_MAX));
        // The next append of a stream continues after a final line break.
        let text = match self.is_streaming() {
            true => &self.message,
            false => self.message.strip_suffix('\n').unwrap_or(&self.message),
        };
        format!(
            "{:>6}  {}  {}: {}",
            self.seq,
            humantime::format_rfc3339_seconds(time),
            printable(&self.username),
            indented(text)
        )
    }

    /// Formats the message, and below it any details.
    pub fn to_text(&self) -> String {
        let mut details = self.details();
        details.extend(self.is_streaming().then(|| "streaming".to_owned()));
        match details.is_empty() {
            true => self.to_line(),
            false => format!(
                "{}\n{}",
                self.to_line(),
                about(self.seq, &details.join("; "))
            ),
        }
    }

    /// Describes the message's state, thread, reactions and data, in printable text.
    pub fn details(&self) -> Vec<String> {
        let field = |name: &str| self.other.get(name);
        let flags = ["deleted", "interrupted", "failed", "truncated"].into_iter();
        let mut details: Vec<_> = flags
            .filter(|flag| self.has_flag(flag))
            .map(str::to_owned)
            .collect();
        details.extend(field("edited_at").map(|_| "edited".to_owned()));
        details.extend(self.thread().map(|root| format!("in thread {root}")));
        details.extend(field("replies").map(|replies| format!("replies: {}", replies["count"])));
        let parts = field("parts").and_then(Value::as_array);
        details.extend(parts.map(|parts| format!("parts: {}", parts.len())));
        for reaction in field("reactions")
            .and_then(Value::as_array)
            .into_iter()
            .flatten()
        {
            let key = reaction["key"].as_str().unwrap_or_default();
            details.push(format!("{key} ({})", reaction["count"]));
        }
        details.extend(self.data.as_ref().map(|data| format!("data: {data}")));
        details.iter().map(|detail| printable(detail)).collect()
    }

    fn has_flag(&self, name: &str) -> bool {
        self.other.get(name) == Some(&Value::Bool(true))
    }
}

/// Formats a line about the message `seq`. `text` must be printable.
pub fn about(seq: u64, text: &str) -> String {
    format!("{:>6}  {text}", format!("~{seq}"))
}

/// Makes a user's text printable, and indents its continuation lines.
pub fn indented(text: &str) -> String {
    let text = text.replace('\t', "    ").replace("\r\n", "\n");
    let lines: Vec<_> = text.split('\n').map(printable).collect();
    lines.join(&format!("\n{}| ", " ".repeat(PREFIX_CHARS)))
}
