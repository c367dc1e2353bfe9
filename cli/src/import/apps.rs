//! Reads the records that Slack, slackdump and Telegram Desktop write.
//!
//! Nobody can correct thousands of such records by hand. One without a text or an author therefore gets a remark,
//! although it is an error in any other file.

use std::collections::{HashMap, HashSet};

use serde_json::Value;
use sha2::{Digest as _, Sha256};

use super::builder::Builder;
use super::fields::{AUTHOR_NAMES, Fields, MESSAGE_NAMES, REPLY_NAMES, TIME_NAMES};
use super::record::Location;
use super::report::Remark;
use crate::error::Error;

/// The places of an author that no common field names, in order of preference.
const AUTHOR_POINTERS: &[&str] = &[
    "/user",
    "/comment/user",
    "/message/user",
    "/bot_profile/name",
    "/bot_id",
    "/actor",
    "/from_id",
    "/actor_id",
];
/// The fields that hold the text of a message whose own text is empty, in order of preference.
const CONTENT_NAMES: &[&str] = &[
    "blocks",
    "attachments",
    "comment",
    "rich_message",
    "poll",
    "todo_list",
    "place_name",
];
/// The fields with text in such content, in reading order.
const PART_NAMES: &[&str] = &[
    "pretext", "title", "question", "text", "comment", "value", "elements", "fields", "blocks",
    "items", "answers", "rows", "cells", "caption",
];

#[derive(Default)]
pub struct Reader {
    /// The time and the text of the last change of each Slack message, by its `ts`. A deletion has no text.
    changes: HashMap<String, (String, String)>,
    /// The hashes of the Slack messages so far. slackdump repeats roots and broadcast replies in their threads.
    seen: HashSet<[u8; 32]>,
}

/// A record in which some fields are replaced.
struct Adapted<'a, F> {
    fields: &'a F,
    replaced: Vec<(&'static [&'static str], String)>,
}

/// Returns whether one of the applications has written the record.
pub fn is_known(fields: &impl Fields) -> bool {
    match fields.optional(&["type"]).as_deref() {
        Some("message" | "service") => {
            fields.has(&["ts"]) || fields.has(&["id"]) && fields.has(&["date"])
        }
        Some("unsupported") => fields.has(&["id"]),
        _ => false,
    }
}

impl Reader {
    /// Returns whether the record is an edit or a deletion in Slack, and remembers it.
    pub fn note_change(&mut self, json: &str) -> bool {
        if !json.contains("\"message_changed\"") && !json.contains("\"message_deleted\"") {
            return false;
        }
        let record = serde_json::from_str(json).unwrap_or_default();
        let Some(target) = changed_ts(&record) else {
            return false;
        };
        let text = match record["subtype"] == "message_deleted" {
            true => String::new(),
            false => text_of(record.get("message").unwrap_or(&record)),
        };
        let change = (first(&record, &["/ts"]).unwrap_or_default(), text);
        let last = self.changes.entry(target).or_default();
        if change.0 >= last.0 {
            *last = change;
        }
        true
    }

    pub fn add(
        &mut self,
        location: Location,
        fields: &impl Fields,
        record: &Value,
        builder: &mut Builder<'_>,
    ) -> Result<(), Error> {
        let own_text = fields.text(MESSAGE_NAMES).ok().flatten();
        let own_text = own_text.filter(|text| !text.trim().is_empty());
        let mut text = own_text.unwrap_or_else(|| text_of(record));
        let author = fields
            .text(AUTHOR_NAMES)
            .ok()
            .flatten()
            .filter(|it| !it.is_empty());
        let author = author
            .or_else(|| first(record, AUTHOR_POINTERS))
            .unwrap_or_default();
        let mut replaced: Vec<(&[&str], String)> = Vec::new();
        if let Some(ts) = changed_ts(record).or_else(|| fields.optional(&["ts"])) {
            let user = first(record, AUTHOR_POINTERS);
            let identity = match self.changes.get(&ts) {
                Some((time, changed)) => {
                    if first(record, &["/edited/ts"]).is_none_or(|edited| edited <= *time) {
                        text.clone_from(changed);
                    }
                    ts.clone()
                }
                None => format!("{ts} {} {text}", user.as_ref().unwrap_or(&author)),
            };
            if !self.seen.insert(Sha256::digest(identity).into()) {
                builder.contents.remarks.add(Remark::Merged, location);
                return Ok(());
            }
            if changed_ts(record).is_some() {
                replaced.push((TIME_NAMES, ts.clone()));
            }
            replaced.push((&["ts"], ts));
            replaced.push((&["user"], user.unwrap_or_default()));
        }
        // The id belongs to another Telegram chat.
        if fields.has(&["reply_to_peer_id"]) {
            builder
                .contents
                .remarks
                .add(Remark::UnknownParent, location);
            replaced.push((REPLY_NAMES, String::new()));
        }
        replaced.extend([(MESSAGE_NAMES, text), (AUTHOR_NAMES, author)]);
        builder.add(location, &Adapted { fields, replaced })
    }
}

impl<F: Fields> Fields for Adapted<'_, F> {
    fn text(&self, names: &[&str]) -> Result<Option<String>, String> {
        match self.replaced.iter().find(|(known, _)| *known == names) {
            Some((_, text)) => Ok(Some(text.clone())),
            None => self.fields.text(names),
        }
    }

    fn has(&self, names: &[&str]) -> bool {
        self.fields.has(names)
    }

    fn is_from_app(&self) -> bool {
        true
    }
}

/// Returns the `ts` of the message that a Slack record edits or deletes.
fn changed_ts(record: &Value) -> Option<String> {
    let is_change = matches!(
        record["subtype"].as_str()?,
        "message_changed" | "message_deleted"
    );
    first(
        record,
        &["/original_ts", "/original/ts", "/message/ts", "/deleted_ts"],
    )
    .filter(|_| is_change)
}

/// Returns the first of these values that is a text or a number.
fn first(record: &Value, pointers: &[&str]) -> Option<String> {
    pointers
        .iter()
        .find_map(|pointer| match record.pointer(pointer)? {
            Value::String(text) if !text.is_empty() => Some(text.clone()),
            Value::Number(number) => Some(number.to_string()),
            _ => None,
        })
}

fn text_of(record: &Value) -> String {
    let others = CONTENT_NAMES
        .iter()
        .map(|name| flatten(&record[name], "\n"));
    let mut texts = [flatten(&record["text"], "")].into_iter().chain(others);
    texts
        .find(|text| !text.trim().is_empty())
        .unwrap_or_default()
}

/// Returns the plain text of formatted content. `separator` joins the items of a list.
fn flatten(content: &Value, separator: &str) -> String {
    let join = |mut parts: Vec<String>, separator| {
        parts.retain(|part| !part.is_empty());
        parts.join(separator)
    };
    match content {
        Value::String(text) => text.clone(),
        Value::Array(items) => join(
            items.iter().map(|it| flatten(it, separator)).collect(),
            separator,
        ),
        Value::Object(_) => {
            let kind = content["type"].as_str().unwrap_or_default();
            let is_line = matches!(
                kind,
                "rich_text_section" | "rich_text_quote" | "rich_text_preformatted"
            );
            let part = |name: &&str| match *name {
                // A button's value is not shown.
                "value" if !kind.is_empty() => String::new(),
                "text" | "title" | "question" => flatten(&content[name], ""),
                _ => flatten(&content[name], if is_line { "" } else { "\n" }),
            };
            let text = join(PART_NAMES.iter().map(part).collect(), "\n");
            let field = |pointer| first(content, &[pointer]).unwrap_or_default();
            match (kind, first(content, &["/href", "/url", "/title_link"])) {
                ("user", _) => format!("<@{}>", field("/user_id")),
                ("channel", _) => format!("<#{}>", field("/channel_id")),
                ("emoji", _) => format!(":{}:", field("/name")),
                (_, Some(url)) if text.is_empty() || text == url => url,
                (_, Some(url)) => format!("{text} ({url})"),
                (_, None) if text.is_empty() => field("/fallback"),
                (_, None) => text,
            }
        }
        Value::Null | Value::Bool(_) | Value::Number(_) => String::new(),
    }
}
