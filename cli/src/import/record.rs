//! The format-independent record of an imported message.

use std::collections::BTreeSet;
use std::fmt;

use serde_json::value::RawValue;

use super::parts::Part;
use super::report::Remarks;
use crate::error::Error;
use crate::http::Request;
use crate::message::Post;

/// The text of a deleted message, from its post until the import deletes it. Replies need it in between, because
/// a deleted message accepts none.
pub const DELETED_TEXT: &str = "(a deleted message, being imported)";

#[derive(Default)]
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
    /// The `seq` in the file of the first message that this one replaces.
    pub supersedes: Option<u64>,
    /// The index of the earlier record that `reply_to` names.
    pub parent: Option<usize>,
    /// The index of the earlier record that `thread` names.
    pub root: Option<usize>,
    pub data: Option<Box<RawValue>>,
    pub parts: Vec<Part>,
    pub mentions: Vec<String>,
    /// Unix milliseconds, if the import keeps times.
    pub timestamp: Option<u64>,
    /// The readings of the time field, if there is one. They serve only to find the order.
    pub time: Option<[Option<f64>; 2]>,
    /// Each key and its users, in order of first use.
    pub reactions: Vec<(String, BTreeSet<String>)>,
    pub form: Form,
    /// Whether the record is from an export or keeps its time. Its users may have been banned since.
    pub is_history: bool,
    /// Whether Slack, slackdump or Telegram wrote the record.
    pub is_from_app: bool,
    /// Whether `reply_to` names the root of a Slack thread.
    pub is_in_slack_thread: bool,
}

/// The way in which a message is written.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub enum Form {
    #[default]
    Posted,
    /// Posted empty and then appended to, because a post cannot hold its text or its parts.
    Streamed,
    /// Streamed, and then stopped instead of ended.
    Interrupted,
    Deleted,
}

/// The position of a record in its file, counted from 1.
#[derive(Clone, Copy, Default)]
pub struct Location {
    /// The path within an archive.
    file: Option<&'static str>,
    line: usize,
    /// The item of a JSON array. The whole array may be on one line.
    item: Option<usize>,
}

/// The messages for one channel.
#[derive(Default)]
pub struct Contents {
    pub records: Vec<Record>,
    pub remarks: Remarks,
    /// Whether the destination came from the same Slack channel, so that a time identifies a message.
    pub is_matched_by_time: bool,
}

impl Record {
    /// Builds the post, without references to other messages.
    pub fn post(&self) -> Post<'_> {
        Post {
            username: Some(&self.username),
            message: if self.is_streamed() {
                ""
            } else {
                &self.message
            },
            data: self.data.as_deref(),
            streaming: self.is_streamed(),
            timestamp: self.timestamp,
            mentions: &self.mentions,
            ..Post::default()
        }
    }

    /// Marks a write of this record as history, if it is.
    pub fn mark(&self, request: Request) -> Request {
        if self.is_history {
            as_history(request)
        } else {
            request
        }
    }

    /// Returns the author, and the users who have reacted.
    pub fn users(&self) -> impl Iterator<Item = &String> {
        let reacting = self.reactions.iter().flat_map(|(_, users)| users);
        reacting.chain([&self.username])
    }

    /// Returns the bytes of the post that count toward the size limit.
    pub fn size(&self) -> usize {
        let mentions: usize = self.mentions.iter().map(String::len).sum();
        self.post().message.len() + mentions + self.data.as_ref().map_or(0, |data| data.get().len())
    }

    pub fn is_streamed(&self) -> bool {
        matches!(self.form, Form::Streamed | Form::Interrupted)
    }

    pub fn needs_changes(&self) -> bool {
        self.root.is_some() || self.post().needs_changes()
    }

    /// Returns the first valid reading of the time.
    pub fn seconds(&self) -> Option<f64> {
        self.time?.into_iter().flatten().next()
    }
}

impl Location {
    pub fn line(line: usize) -> Location {
        Location {
            line,
            ..Location::default()
        }
    }

    pub fn item(line: usize, item: usize) -> Location {
        let item = Some(item);
        Location {
            item,
            ..Location::line(line)
        }
    }

    pub fn file(path: &'static str) -> Location {
        Location::default().in_file(path)
    }

    pub fn in_file(self, path: &'static str) -> Location {
        let file = Some(path);
        Location { file, ..self }
    }

    pub fn error(self, cause: impl fmt::Display) -> Error {
        Error::Input(format!("{self}: {cause}"))
    }
}

impl fmt::Display for Location {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match (self.file, self.item) {
            (Some(file), None) => formatter.write_str(file),
            (Some(file), Some(item)) => write!(formatter, "item {item} of {file}"),
            (None, None) => write!(formatter, "line {}", self.line),
            (None, Some(item)) => {
                write!(formatter, "item {item} of the list from line {}", self.line)
            }
        }
    }
}

/// Lets a write pass the bans of the user for whom it acts.
pub fn as_history(request: Request) -> Request {
    request.header("accord-import", "true")
}

/// Counts line breaks: LF, CR or CRLF.
pub fn line_breaks(text: &str) -> usize {
    text.matches(['\r', '\n']).count() - text.matches("\r\n").count()
}
