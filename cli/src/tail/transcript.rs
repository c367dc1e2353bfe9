//! Turns messages and changes into text for a terminal. No I/O.
//!
//! A streamed message grows on its line. Only the last line can grow, so the text of other streams waits until
//! that line ends.

use std::collections::BTreeMap;

use serde::Deserialize;
use serde_json::Value;
use serde_json::value::RawValue;

use crate::message::Message;
use crate::message::about;
use crate::message::indented;
use crate::output::counted;
use crate::output::printable;

/// A longer value of the state is cut off. `accord state` prints all of it.
const VALUE_CHARS_MAX: usize = 200;

#[derive(Deserialize)]
#[serde(tag = "type", rename_all = "lowercase")]
pub enum Change {
    Edited {
        seq: u64,
        message: String,
        data: Option<Value>,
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
        text: String,
        #[serde(default)]
        end: bool,
        #[serde(default)]
        interrupted: bool,
    },
    Trimmed {
        oldest: u64,
    },
    /// A change of a newer node.
    #[serde(other)]
    Other,
}

/// A `state` frame.
#[derive(Deserialize)]
pub struct StateChange<'a> {
    #[serde(default)]
    pub snapshot: bool,
    pub updated: Option<String>,
    #[serde(borrow)]
    set: BTreeMap<String, &'a RawValue>,
    deleted: Vec<String>,
}

#[derive(Default)]
pub struct Transcript {
    /// The stream whose line is unfinished.
    growing: Option<u64>,
    /// The unprinted text of other streams. A channel limits the number and the size of its open streams.
    waiting: BTreeMap<u64, String>,
}

impl Transcript {
    pub fn message(&mut self, message: &Message) -> String {
        let mut out = self.end_line();
        if message.is_streaming() && message.details().is_empty() {
            self.growing = Some(message.seq);
            out += &message.to_line();
        } else {
            out += &(message.to_text() + "\n");
        }
        out
    }

    pub fn change(&mut self, change: Change) -> String {
        let line = match change {
            Change::Appended {
                seq,
                text,
                end,
                interrupted,
            } => return self.append(seq, &text, end, interrupted),
            Change::Edited { seq, message, data } => {
                self.waiting.remove(&seq);
                let data = data.map(|data| about(seq, &printable(&format!("data: {data}"))));
                let text = about(seq, &format!("edited: {}", indented(&message)));
                data.map_or(text.clone(), |data| format!("{text}\n{data}"))
            }
            Change::Deleted { seq } => {
                self.waiting.remove(&seq);
                about(seq, "deleted")
            }
            Change::Reaction {
                seq,
                key,
                username,
                on,
                count,
            } => {
                let verb = if on { "added" } else { "removed" };
                about(
                    seq,
                    &printable(&format!("{username} {verb} {key} ({count})")),
                )
            }
            // Retention trims a busy channel every few seconds, which is of no interest to a reader.
            Change::Trimmed { oldest } => {
                self.waiting = self.waiting.split_off(&oldest);
                let is_gone = self.growing.is_some_and(|seq| seq < oldest);
                return if is_gone {
                    self.end_line()
                } else {
                    String::new()
                };
            }
            Change::Other => return String::new(),
        };
        self.end_line() + &line + "\n"
    }

    pub fn state(&mut self, change: &StateChange<'_>) -> String {
        let line = |text: String| format!("{:>6}  state: {}\n", "~", printable(&text));
        let mut out = self.end_line();
        if change.snapshot {
            let keys = counted(change.set.len() as u64, "key");
            return out + &line(format!("replaced by {keys}"));
        }
        for (key, value) in &change.set {
            let value = value.get();
            let rest = value.chars().nth(VALUE_CHARS_MAX).map_or("", |_| "…");
            out += &line(format!("{key} = {value:.VALUE_CHARS_MAX$}{rest}"));
        }
        out.extend((change.deleted.iter()).map(|key| line(format!("{key} deleted"))));
        out
    }

    /// Returns the line break that ends an unfinished line, or nothing.
    pub fn end_line(&mut self) -> String {
        self.growing.take().map_or("", |_| "\n").to_owned()
    }

    fn append(&mut self, seq: u64, text: &str, is_end: bool, is_interrupted: bool) -> String {
        let mut out = String::new();
        if self.growing == Some(seq) {
            out += &indented(text);
        } else {
            self.waiting.entry(seq).or_default().push_str(text);
            if self.growing.is_some() && !is_end {
                return out;
            }
            out += &self.end_line();
            let text = self.waiting.remove(&seq).unwrap_or_default();
            if !text.is_empty() {
                out += &about(seq, &format!("…{}", indented(&text)));
                self.growing = Some(seq);
            }
        }
        if is_end {
            out += &self.end_line();
        }
        if is_interrupted {
            out += &(about(seq, "interrupted") + "\n");
        }
        out
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn concurrent_streams_take_turns_and_deleted_text_is_dropped() {
        let mut transcript = Transcript::default();
        let mut out = transcript.append(1, "a", false, false);
        out += &transcript.append(2, "x", false, false);
        out += &transcript.append(3, "secret", false, false);
        out += &transcript.append(1, "b\x1b", true, false);
        out += &transcript.append(2, "y", false, false);
        out += &transcript.change(Change::Deleted { seq: 3 });
        out += &transcript.append(2, "", true, true);
        let lines: Vec<_> = out.lines().map(str::trim_start).collect();
        let expected = [
            "~1  …ab\\u001b",
            "~2  …xy",
            "~3  deleted",
            "~2  interrupted",
        ];
        assert_eq!(lines, expected);
        assert!(transcript.waiting.is_empty());
    }
}
