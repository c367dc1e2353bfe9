//! The format-independent record of an imported message, and the accepted field names.

use std::fmt;

use accord_raft::names::Username;
use uuid::Uuid;

use crate::cli::client::channel::Post;
use crate::cli::client::error::Error;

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
    pub records: Vec<Record>,
    /// The number of records skipped for having no text. Exports use such records for attachments and joins.
    pub without_text: usize,
}

impl Contents<'_> {
    /// Validates and adds a record. `field` returns the value of the first of the given names that the record
    /// has.
    pub fn add(
        &mut self,
        location: Location,
        field: impl Fn(&[&str]) -> Result<Option<String>, String>,
    ) -> Result<(), Error> {
        let required = |names| field(names).map_err(|cause| location.error(cause));
        let optional = |names| {
            let value = field(names).ok()??;
            Some(value.trim().to_owned()).filter(|value| !value.is_empty())
        };
        let message = required(MESSAGE_NAMES)?
            .ok_or_else(|| location.error("the field \"message\" is missing"))?;
        if message.trim().is_empty() {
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
        self.records.push(Record {
            location,
            username,
            message,
            id: optional(ID_NAMES),
            reply_to: optional(REPLY_NAMES),
            seq: optional(&["seq"]).and_then(|seq| seq.parse().ok()),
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
    pub fn post(&self, reply_to: Option<Uuid>) -> Post<'_> {
        Post {
            username: Some(&self.username),
            message: &self.message,
            reply_to,
        }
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
