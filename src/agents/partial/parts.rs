//! The parts of one attempt's reply, and which of them the log still needs. No I/O.
//!
//! Invariants:
//! - Every part is valid in an append. One that is not is cut, or left out and reported by a marker part.
//! - [`Parts::bytes`] counts each part's largest version, so it bounds the stored size whichever versions were sent.

use std::collections::{BTreeMap, BTreeSet, HashMap};

use accord_common::part::{PART_NAME_BYTES_MAX, ValidPart};
use accord_raft::machine::channel::{MESSAGE_PART_BYTES_MAX, MESSAGE_PARTS_MAX, MessagePart};

use super::fields::{Fields, prefix};

/// The maximum number of parts besides the marker. Each takes a commit, for which later text waits.
pub const REPLY_PARTS_MAX: usize = MESSAGE_PARTS_MAX / 4;
/// As the parts grow, reasoning stops first, then each part is cut to [`SMALL_PART_BYTES`], and then none is added.
const REASONING_UNTIL_BYTES: usize = 384 << 10;
const LARGE_PARTS_UNTIL_BYTES: usize = 640 << 10;
const NEW_PARTS_UNTIL_BYTES: usize = 768 << 10;
const SMALL_PART_BYTES: usize = 512;
/// The size of all versions from which parts are cut too, because a small update rewrites a large part.
const VERSIONS_BYTES_MAX: usize = 32 << 20;
/// The length from which reasoning continues in a new part. It bounds the text that an append repeats.
const SEGMENT_BYTES: usize = 1 << 10;
/// The most that a segment grows at once. It fits a part even if JSON needs six bytes for each.
const SEGMENT_GROWTH_BYTES_MAX: usize = 8 << 10;

/// The name by which later events refer to a part.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Key {
    Tool(String),
    Data { kind: String, id: String },
    Source(String),
    Marker,
}

#[derive(Debug, Default)]
pub struct Parts {
    entries: Vec<Entry>,
    /// The rank of each key's newest part.
    ranks: HashMap<Key, usize>,
    /// The last segment of each unfinished block of reasoning.
    segments: BTreeMap<String, Segment>,
    newest_segment: Option<usize>,
    /// The rank of the current step's first part.
    step: usize,
    unsent: BTreeSet<usize>,
    sent_count: usize,
    next_id: usize,
    bytes: usize,
    versions_bytes: usize,
    is_evicted: bool,
    /// The length of the reply's text, which is the place of a new part.
    pub(super) place: usize,
}

#[derive(Debug)]
struct Entry {
    part: ValidPart,
    place: usize,
    bytes: usize,
    key: Option<Key>,
    /// The rank of the previous part with this key.
    shadowed: Option<usize>,
}

#[derive(Debug)]
struct Segment {
    rank: usize,
    text: String,
    continues: bool,
}

impl Parts {
    /// Returns the rank of the newest part with this key.
    pub fn find(&self, key: &Key) -> Option<usize> {
        self.ranks.get(key).copied()
    }

    pub fn find_in_step(&self, key: &Key) -> Option<usize> {
        self.find(key).filter(|rank| *rank >= self.step)
    }

    /// Adds a part and returns its rank, unless it is left out.
    pub fn add(&mut self, key: Option<Key>, fields: Fields) -> Option<usize> {
        let has_room = self.entries.len() < REPLY_PARTS_MAX && self.bytes < NEW_PARTS_UNTIL_BYTES;
        if has_room && !self.is_evicted {
            let id = self.new_id(key.as_ref());
            if let Some(part) = self.encode(fields.with("id", id)) {
                return Some(self.push(key, part));
            }
        }
        // Its updates must not reach an earlier part.
        if let Some(key) = key {
            self.ranks.remove(&key);
        }
        self.mark_incomplete();
        None
    }

    /// Replaces the part whose rank [`Parts::find`] has just returned.
    pub fn update(&mut self, rank: usize, change: impl FnOnce(Fields) -> Fields) {
        let json = self.entries[rank].part.json.as_bytes();
        self.versions_bytes += json.len();
        let fields = change(Fields::parse(json));
        self.replace(rank, fields);
    }

    /// Extends a block of reasoning, or begins it.
    pub fn add_reasoning(&mut self, block: &str, mut rest: &str) {
        loop {
            let Some(mut segment) = self.take_segment(block) else {
                return self.mark_incomplete();
            };
            let text = prefix(rest, SEGMENT_GROWTH_BYTES_MAX);
            segment.text.push_str(text);
            self.write_segment(&segment, "streaming");
            self.segments.insert(block.to_owned(), segment);
            rest = &rest[text.len()..];
            if rest.is_empty() {
                return;
            }
        }
    }

    pub fn end_reasoning(&mut self, block: &str) {
        if let Some(segment) = self.segments.remove(block) {
            self.write_segment(&segment, "done");
        }
    }

    pub fn start_step(&mut self) {
        self.add(None, Fields::of_type("step-start"));
        self.step = self.entries.len();
    }

    /// Tells readers, once, that something was left out.
    pub fn mark_incomplete(&mut self) {
        if self.find(&Key::Marker).is_none() && self.entries.len() < MESSAGE_PARTS_MAX {
            let id = self.new_id(None);
            let json = format!(r#"{{"id":"{id}","type":"data-truncated","data":{{}}}}"#);
            self.push(Some(Key::Marker), ValidPart { id, json });
        }
    }

    /// Adds the parts of a stored reply as a finished step that needs no sending.
    pub(super) fn restore(&mut self, text: &str, stored: &[MessagePart]) {
        let (mut letters, mut units) = (text.chars(), 0);
        for part in stored {
            while units < part.text_offset
                && let Some(letter) = letters.next()
            {
                units += letter.len_utf16() as u64;
                self.place += letter.len_utf8();
            }
            let fields = Fields::parse(part.json.as_bytes());
            let (kind, id) = (fields.text("type"), fields.text("id"));
            let key = match kind.strip_prefix("data-") {
                Some("truncated") => Some(Key::Marker),
                Some(_) => Some(Key::Data {
                    kind,
                    id: id.clone(),
                }),
                None => fields.get("toolCallId").map(Key::Tool),
            };
            let json = part.json.to_string();
            self.push(key, ValidPart { id, json });
        }
        self.unsent.clear();
        (self.step, self.sent_count) = (stored.len(), stored.len());
    }

    pub(super) fn end_all_reasoning(&mut self) {
        for segment in std::mem::take(&mut self.segments).values() {
            self.write_segment(segment, "done");
        }
    }

    /// Removes the current step's parts. Returns whether one of them was sent.
    pub(super) fn retract_step(&mut self) -> bool {
        self.end_all_reasoning();
        for entry in self.entries.drain(self.step..).rev() {
            self.bytes -= entry.bytes;
            match (entry.key, entry.shadowed) {
                (Some(key), Some(rank)) => self.ranks.insert(key, rank),
                (Some(key), None) => self.ranks.remove(&key),
                (None, _) => None,
            };
        }
        drop(self.unsent.split_off(&self.step));
        self.sent_count > self.step
    }

    /// Leaves the whole message to the text and the marker. Returns whether a sent part was removed.
    pub(super) fn evict(&mut self) -> bool {
        if self.is_evicted {
            return false;
        }
        let was_sent = std::mem::take(self).sent_count > 0;
        self.mark_incomplete();
        (self.step, self.is_evicted) = (1, true);
        was_sent
    }

    pub(super) fn bytes(&self) -> usize {
        self.bytes
    }

    /// Returns whether the parts are an answer even without text, which steps, reasoning and sources are not.
    pub(super) fn has_result(&self) -> bool {
        let others = self.entries.iter().filter(|it| it.key != Some(Key::Marker));
        others
            .map(|it| Fields::parse(it.part.json.as_bytes()).text("type"))
            .any(|it| it.starts_with("tool-") || it.starts_with("data-") || it == "dynamic-tool")
    }

    /// Takes the new and changed parts, or all of them, in order and with their places.
    pub(super) fn take(&mut self, is_restart: bool) -> Vec<(usize, ValidPart)> {
        self.sent_count = self.entries.len();
        if is_restart {
            self.unsent.extend(0..self.sent_count);
        }
        let ranks = std::mem::take(&mut self.unsent).into_iter();
        let entries = ranks.map(|rank| &self.entries[rank]);
        entries.map(|it| (it.place, it.part.clone())).collect()
    }

    /// Takes a block's last segment, or adds one if that is full.
    fn take_segment(&mut self, block: &str) -> Option<Segment> {
        let mut continues = false;
        if let Some(last) = self.segments.remove(block) {
            if last.text.len() < SEGMENT_BYTES {
                return Some(last);
            }
            self.write_segment(&last, "done");
            // Readers join a segment to the previous one, which a merged stream may have written.
            continues = self.newest_segment == Some(last.rank);
        }
        if self.bytes >= REASONING_UNTIL_BYTES {
            return None;
        }
        let rank = self.add(None, Fields::of_type("reasoning"))?;
        self.newest_segment = Some(rank);
        Some(Segment {
            rank,
            text: String::new(),
            continues,
        })
    }

    fn write_segment(&mut self, segment: &Segment, state: &str) {
        let mut fields = Fields::of_type("reasoning").with("state", state);
        if segment.continues {
            fields = fields.with("continues", true);
        }
        self.replace(segment.rank, fields.with("text", &segment.text));
    }

    /// Keeps the id of a data part if it can, because a page may use it.
    fn new_id(&mut self, key: Option<&Key>) -> String {
        let is_free = |id: &str| self.entries.iter().all(|it| it.part.id != id);
        if let Some(Key::Data { id, .. }) = key
            && id.len() <= PART_NAME_BYTES_MAX
            && is_free(id)
        {
            return id.clone();
        }
        loop {
            let id = format!("part-{}", self.next_id);
            self.next_id += 1;
            if is_free(&id) {
                return id;
            }
        }
    }

    fn encode(&self, fields: Fields) -> Option<ValidPart> {
        let has_room =
            self.bytes < LARGE_PARTS_UNTIL_BYTES && self.versions_bytes < VERSIONS_BYTES_MAX;
        let bytes_max = if has_room {
            MESSAGE_PART_BYTES_MAX
        } else {
            SMALL_PART_BYTES
        };
        ValidPart::parse(&fields.into_json(bytes_max)).ok()
    }

    fn push(&mut self, key: Option<Key>, part: ValidPart) -> usize {
        let (rank, place, bytes) = (self.entries.len(), self.place, part.json.len());
        let shadowed = key.clone().and_then(|key| self.ranks.insert(key, rank));
        self.entries.push(Entry {
            part,
            place,
            bytes,
            key,
            shadowed,
        });
        self.bytes += bytes;
        self.unsent.insert(rank);
        rank
    }

    fn replace(&mut self, rank: usize, fields: Fields) {
        let Some(part) = self.encode(fields.with("id", &self.entries[rank].part.id)) else {
            return self.mark_incomplete();
        };
        let entry = &mut self.entries[rank];
        if entry.part != part {
            let growth = part.json.len().saturating_sub(entry.bytes);
            (entry.part, entry.bytes) = (part, entry.bytes + growth);
            self.bytes += growth;
            self.unsent.insert(rank);
        }
    }
}
