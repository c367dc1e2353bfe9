//! Builds a copy of a channel from the frames of a replay, by the rules in docs/reference/protocol.md.
//!
//! A message may change after it was read. Messages therefore wait in a temporary file until the replay ends, and
//! only the changes made during the export stay in memory.

use std::collections::BTreeMap;
use std::io::{self, BufRead as _, BufReader, BufWriter, Seek as _, Write as _};

use accord_raft::machine::Pos;
use serde::de::{DeserializeOwned, IgnoredAny};
use serde::{Deserialize, Serialize};
use serde_json::value::{RawValue, to_raw_value};
use serde_json::{Value, json};
use tempfile::SpooledTempFile;

use super::lines::{Lines, Object};
use super::state::StateLine;
use crate::error::Error;

/// A smaller channel needs no file.
const MEMORY_BYTES_MAX: usize = 8 << 20;

pub struct Cut {
    /// The position at which the export began. Every replayed message includes the changes up to it.
    pub start: Pos,
    state: Object,
    /// The `message` and `reaction` frames, one on each line.
    spool: BufWriter<SpooledTempFile>,
    /// The frames after `start` that affect each message.
    changes: BTreeMap<u64, Vec<String>>,
    oldest: u64,
}

#[derive(Deserialize)]
pub struct Frame<'a> {
    #[serde(rename = "type")]
    pub kind: &'a str,
    #[serde(default)]
    seq: u64,
    pos: Option<&'a str>,
    updated: Option<&'a str>,
    thread: Option<u64>,
    #[serde(default)]
    deleted_replies: u64,
    #[serde(default)]
    oldest: u64,
    pub reactions: Option<IgnoredAny>,
}

#[derive(Deserialize)]
struct Transaction {
    #[serde(default)]
    snapshot: bool,
    set: Object,
    deleted: Vec<String>,
}

impl Frame<'_> {
    pub fn position(&self) -> Option<Pos> {
        match self.kind {
            "hello" => None,
            "message" => Some(Pos::of(self.seq)),
            _ => self.pos?.parse().ok(),
        }
    }

    pub fn updated(&self) -> Option<Pos> {
        self.updated?.parse().ok()
    }
}

impl Cut {
    /// Begins with the state at `start`.
    pub fn new(start: Pos, state: Vec<StateLine>) -> Cut {
        Cut {
            start,
            state: state.into_iter().map(|it| (it.key, it.value)).collect(),
            spool: BufWriter::new(SpooledTempFile::new(MEMORY_BYTES_MAX)),
            changes: BTreeMap::new(),
            oldest: 0,
        }
    }

    pub fn add(&mut self, frame: &Frame<'_>, json: &str) -> Result<(), Error> {
        if matches!(frame.kind, "message" | "reaction") {
            writeln!(self.spool, "{json}").map_err(spool_failed)?;
        }
        match frame.kind {
            "state" => self.transact(serde_json::from_str(json)?),
            "trimmed" => self.trim(frame.oldest),
            _ if frame.position() <= Some(self.start) => {}
            kind => {
                let mut record = |seq, json| self.changes.entry(seq).or_default().push(json);
                if let Some(root) = frame.thread {
                    let (seq, deleted) = (frame.seq, frame.deleted_replies);
                    let reply = json!({ "type": "reply", "seq": seq, "deleted_replies": deleted });
                    record(root, reply.to_string());
                }
                if kind != "message" {
                    record(frame.seq, json.to_owned());
                }
            }
        }
        Ok(())
    }

    /// Drops the messages below `oldest`.
    pub fn trim(&mut self, oldest: u64) {
        self.oldest = self.oldest.max(oldest);
        self.changes = self.changes.split_off(&oldest);
    }

    /// Writes the state, the messages and the reactions. Returns the number of messages.
    pub fn write(self, lines: &mut Lines) -> Result<u64, Error> {
        for (key, value) in self.state {
            lines.add_object("state", &StateLine { key, value })?;
        }
        let spool = self.spool.into_inner();
        let mut spool = spool.map_err(|error| spool_failed(error.into_error()))?;
        spool.rewind().map_err(spool_failed)?;
        let mut messages = 0;
        for json in BufReader::new(spool).lines() {
            let json = json.map_err(spool_failed)?;
            let frame: Frame<'_> = serde_json::from_str(&json)?;
            match (frame.kind, self.changes.get(&frame.seq)) {
                _ if frame.seq < self.oldest => continue,
                ("message", Some(changes)) => {
                    lines.add_object("message", &changed(&json, frame.updated(), changes)?)?;
                }
                (_, Some(changes)) if ends_with_deletion(changes) => {}
                _ => lines.add(&json)?,
            }
            messages += u64::from(frame.kind == "message");
        }
        Ok(messages)
    }

    fn transact(&mut self, transaction: Transaction) {
        if transaction.snapshot {
            self.state.clear();
        }
        self.state.extend(transaction.set);
        for key in transaction.deleted {
            self.state.remove(&key);
        }
    }
}

fn ends_with_deletion(changes: &[String]) -> bool {
    // A scheduled reply can follow the deletion of its root.
    let frames = changes
        .iter()
        .map(|json| serde_json::from_str::<Frame<'_>>(json));
    let last = frames.flatten().rfind(|frame| frame.kind != "reply");
    last.is_some_and(|frame| frame.kind == "deleted")
}

/// Applies the changes that a message does not include yet.
fn changed(json: &str, updated: Option<Pos>, changes: &[String]) -> Result<Object, Error> {
    let mut message: Object = serde_json::from_str(json)?;
    message.remove("type");
    let mut parts = Parts::of(&message)?;
    for json in changes {
        let frame: Frame<'_> = serde_json::from_str(json)?;
        if frame.kind == "reply" {
            count_reply(&mut message, &frame)?;
        } else if frame.position() > updated {
            apply(
                &mut message,
                &mut parts,
                frame.kind,
                &serde_json::from_str(json)?,
            )?;
            set(&mut message, "updated", &frame.pos)?;
        }
    }
    message.remove("parts");
    if !parts.list.is_empty() {
        set(&mut message, "parts", &parts.list)?;
    }
    Ok(message)
}

/// Updates a root for a new or deleted reply, unless it includes that.
fn count_reply(root: &mut Object, reply: &Frame<'_>) -> Result<(), Error> {
    let mut replies: Object = get(root, "replies")?;
    let (count, last_seq): (u64, u64) = (get(&replies, "count")?, get(&replies, "last_seq")?);
    let visible = get::<Option<u64>>(&replies, "visible")?.unwrap_or(count);
    let deleted = count.saturating_sub(visible).max(reply.deleted_replies);
    let count = count + u64::from(last_seq < reply.seq);
    set(&mut replies, "count", &count)?;
    set(&mut replies, "last_seq", &last_seq.max(reply.seq))?;
    set(&mut replies, "visible", &count.saturating_sub(deleted))?;
    set(root, "replies", &replies)
}

fn apply(
    message: &mut Object,
    parts: &mut Parts,
    kind: &str,
    change: &Object,
) -> Result<(), Error> {
    // These fields are copied from the change, or removed if it lacks them.
    let replaced: &[&str] = match kind {
        "edited" => {
            *parts = Parts::of(change)?;
            &["message", "data", "edited_at"]
        }
        "deleted" => {
            *parts = Parts::default();
            set(message, "message", &"")?;
            set(message, "deleted", &true)?;
            &[
                "data",
                "mentions",
                "reactions",
                "edited_at",
                "streaming",
                "interrupted",
                "failed",
                "truncated",
            ]
        }
        "appended" => {
            let text = get::<String>(message, "message")? + &get::<String>(change, "text")?;
            set(message, "message", &text)?;
            if let Some(part) = get(change, "part")? {
                parts.put(part)?;
            }
            match get(change, "end")? {
                true => &["streaming", "interrupted", "failed", "truncated"],
                false => &[],
            }
        }
        "reaction" => {
            let mut counts: Vec<Value> = get(message, "reactions")?;
            let (key, count): (String, u64) = (get(change, "key")?, get(change, "count")?);
            match counts.iter_mut().find(|it| it["key"] == key) {
                Some(known) => known["count"] = count.into(),
                None => counts.push(json!({ "key": key, "count": count, "me": false })),
            }
            counts.retain(|it| it["count"] != 0);
            set(message, "reactions", &counts)?;
            if counts.is_empty() {
                &["reactions"]
            } else {
                &[]
            }
        }
        _ => &[],
    };
    for name in replaced {
        match change.get(*name) {
            Some(value) => message.insert((*name).to_owned(), value.clone()),
            None => message.remove(*name),
        };
    }
    Ok(())
}

/// The parts of a message while it changes.
#[derive(Default)]
struct Parts {
    list: Vec<Object>,
    ranks: BTreeMap<String, usize>,
}

impl Parts {
    fn of(message: &Object) -> Result<Parts, Error> {
        let mut parts = Parts::default();
        for part in get::<Vec<Object>>(message, "parts")? {
            parts.put(part)?;
        }
        Ok(parts)
    }

    /// Replaces the part with the same id, or adds one.
    fn put(&mut self, part: Object) -> Result<(), Error> {
        let rank = *self
            .ranks
            .entry(get(&part, "id")?)
            .or_insert(self.list.len());
        match self.list.get_mut(rank) {
            Some(known) => *known = part,
            None => self.list.push(part),
        }
        Ok(())
    }
}

fn get<T: DeserializeOwned + Default>(object: &Object, name: &str) -> Result<T, Error> {
    let json = object.get(name).map(Box::as_ref).map(RawValue::get);
    Ok(json
        .map(serde_json::from_str)
        .transpose()?
        .unwrap_or_default())
}

fn set(object: &mut Object, name: &str, value: &impl Serialize) -> Result<(), Error> {
    object.insert(name.to_owned(), to_raw_value(value)?);
    Ok(())
}

fn spool_failed(error: io::Error) -> Error {
    Error::Io(error).context("cannot use a temporary file (TMPDIR selects another folder)")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parts_follow_the_changes_during_an_export() {
        let message = r#"{"message":"","parts":[{"id":"a"}]}"#;
        let append =
            |part: Value| json!({"type": "appended", "pos": "1.1", "part": part}).to_string();
        let mut changes = vec![
            append(json!({"id": "b"})),
            append(json!({"id": "a", "n": 2})),
        ];
        let parts = |changes: &[String]| {
            get::<Value>(&changed(message, None, changes).unwrap(), "parts").unwrap()
        };
        assert_eq!(parts(&changes), json!([{"id": "a", "n": 2}, {"id": "b"}]));
        for kind in ["edited", "deleted"] {
            changes[1] = json!({"type": kind, "pos": "1.2"}).to_string();
            assert_eq!(parts(&changes), Value::Null);
        }
    }
}
