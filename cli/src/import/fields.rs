//! The accepted field names, and access to the fields of a JSON object or a CSV row.

use serde_json::value::RawValue;

/// The names of the text field in order of preference: Accord's, then those in other chat systems' exports.
pub const MESSAGE_NAMES: &[&str] = &["message", "text", "content", "body"];
pub const AUTHOR_NAMES: &[&str] = &[
    "username",
    "user_profile",
    "user_profile.name",
    "user",
    "author",
    "author.username",
    "author.name",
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
pub const ID_NAMES: &[&str] = &["id", "message_id", "ts"];
pub const REPLY_NAMES: &[&str] = &[
    "reply_to",
    "reply_to_id",
    "reply_to_message_id",
    "in_reply_to",
    "parent_id",
    "reference",
    "reference.message_id",
    "message_reference",
    "thread_ts",
];
/// The ways in which programs write a missing value.
const NULL_TEXTS: &[&str] = &["", "null", "none", "nan", "<na>", "\\n"];

pub trait Fields {
    /// Returns the first of the named fields that is not empty, or else an empty one.
    fn text(&self, names: &[&str]) -> Result<Option<String>, String>;

    /// Returns whether one of the named fields is neither empty nor an empty list.
    fn has(&self, names: &[&str]) -> bool;

    /// Returns the data of a message in Accord's JSON.
    fn data(&self) -> Option<&RawValue> {
        None
    }

    /// Returns whether Slack, slackdump or Telegram wrote the record.
    fn is_from_app(&self) -> bool {
        false
    }

    /// Returns a trimmed field, unless it is missing or not text.
    fn optional(&self, names: &[&str]) -> Option<String> {
        let text = self.text(names).ok()??;
        let is_null = NULL_TEXTS
            .iter()
            .any(|null| null.eq_ignore_ascii_case(text.trim()));
        (!is_null).then(|| text.trim().to_owned())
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
