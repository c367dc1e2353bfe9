//! The format-independent record of an imported message, and the accepted field names.

use std::fmt;

use accord_raft::names::Username;
use serde_json::Value;
use serde_json::value::RawValue;
use serde_json::value::to_raw_value;

use super::slack;
use super::time;
use crate::cli::client::error::Error;
use crate::cli::client::message::Post;

/// The names of the text field in order of preference: Accord's, then those in other chat systems' exports.
pub const MESSAGE_NAMES: &[&str] = &["message", "text", "content", "body"];
pub const AUTHOR_NAMES: &[&str] = &[
    "username",
    "user_profile",
    "user",
    "author",
    "sender",
    "from",
    "name",
];
pub const TIME_NAMES: &[&str] = &[
    "timestamp",
    "ts",
    "date_unixtime",
    "created_at",
    "date",
    "time",
];
const ID_NAMES: &[&str] = &["id", "ts"];
const REPLY_NAMES: &[&str] = &["reply_to", "reference", "thread_ts"];

pub struct Record {
    pub location: Location,
    pub username: String,
    pub message: String,
    /// The id in the file, which `reply_to` refers to. The cluster assigns new ids.
    pub id: Option<String>,
    pub reply_to: Option<String>,
    pub seq: Option<u64>,
    /// The `seq` in the file of the thread's root.
    pub thread: Option<u64>,
    pub data: Option<Box<RawValue>>,
    /// Unix milliseconds, if the import keeps times.
    pub timestamp: Option<u64>,
    /// Present if the record comes from Slack.
    pub slack: Option<Box<slack::Fields>>,
}

/// The position of a record in its file, counted from 1.
#[derive(Clone, Copy)]
pub enum Location {
    Line(usize),
    /// An item of a JSON array. The whole array may be on one line.
    Item {
        line: usize,
        item: usize,
    },
}

#[derive(Default)]
pub struct Contents<'a> {
    pub default_user: Option<&'a str>,
    pub keeps_times: bool,
    pub records: Vec<Record>,
    /// The number of records skipped for having no text. Exports use such records for attachments and joins.
    pub without_text: usize,
}

impl Contents<'_> {
    /// Validates and adds a record. `field` returns the value of the first of the given names that the record
    /// has. `data` is the data of a message that Accord exported.
    pub fn add(
        &mut self,
        location: Location,
        data: Option<&Value>,
        field: impl Fn(&[&str]) -> Result<Option<String>, String>,
    ) -> Result<(), Error> {
        let required = |names| field(names).map_err(|cause| location.error(cause));
        let optional = |names| {
            let value = field(names).ok()??;
            Some(value.trim().to_owned()).filter(|value| !value.is_empty())
        };
        let message = required(MESSAGE_NAMES)?
            .ok_or_else(|| location.error("the field \"message\" is missing"))?;
        if message.trim().is_empty() && data.is_none() {
            self.without_text += 1;
            return Ok(());
        }
        let username = required(AUTHOR_NAMES)?
            .filter(|name| !name.is_empty())
            .or_else(|| self.default_user.map(str::to_owned))
            .ok_or_else(|| {
                location.error("the field \"username\" is missing or empty; --user gives a default")
            })?;
        Username::parse(&username).map_err(|cause| location.error(cause))?;
        let timestamp = (self.keeps_times)
            .then(|| time::parse(required(TIME_NAMES)?.as_deref(), location))
            .transpose()?;
        let seq = optional(&["seq"]).and_then(|seq| seq.parse().ok());
        let thread = optional(&["thread"]).filter(|_| seq.is_some());
        let slack = slack::Fields::of(optional(&["ts"]), || {
            (optional(&["user"]), optional(&["user_profile"]))
        });
        self.records.push(Record {
            location,
            username,
            message,
            id: optional(ID_NAMES),
            reply_to: optional(REPLY_NAMES),
            seq,
            thread: thread.and_then(|seq| seq.parse().ok()),
            data: data.and_then(|data| to_raw_value(data).ok()),
            timestamp,
            slack: slack.map(Box::new),
        });
        Ok(())
    }
}

/// Compares field names, ignoring case and punctuation: "User Name", "userName" and "user_name" are equal.
pub fn is_same_name(one: &str, other: &str) -> bool {
    fn letters(name: &str) -> impl Iterator<Item = char> {
        name.chars()
            .filter(|char| char.is_alphanumeric())
            .map(|char| char.to_ascii_lowercase())
    }
    letters(one).eq(letters(other))
}

impl Record {
    /// Builds the post, without references to other messages.
    pub fn post(&self) -> Post<'_> {
        Post {
            username: Some(&self.username),
            message: &self.message,
            data: self.data.as_deref(),
            timestamp: self.timestamp,
            ..Post::default()
        }
    }

    /// Returns the bytes that count toward the size limit.
    pub fn size(&self) -> usize {
        self.message.len() + self.data.as_ref().map_or(0, |data| data.get().len())
    }

    pub fn needs_changes(&self) -> bool {
        self.thread.is_some() || self.post().needs_changes()
    }
}

impl Location {
    pub fn error(self, cause: impl fmt::Display) -> Error {
        Error::Input(format!("{self}: {cause}"))
    }
}

impl fmt::Display for Location {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Location::Line(line) => write!(formatter, "line {line}"),
            Location::Item { line, item } => {
                write!(formatter, "item {item} of the list from line {line}")
            }
        }
    }
}

/// Counts line breaks: LF, CR or CRLF.
pub fn line_breaks(text: &str) -> usize {
    text.matches(['\r', '\n']).count() - text.matches("\r\n").count()
}
