//! P38: a listener that applies snapshots and changes as the manual prescribes misses nothing, and ends with the state.

use super::model::{Commit, Model};
use super::records::Records;
use super::{Findings, messages};
use crate::checker::Property::P38;
use crate::history::changes::Pos;
use crate::history::state::{Connection, Content, Frame, Start, Values, Versioned};

/// A listener's copy of the state.
#[derive(Default)]
struct Listener {
    values: Values,
    cursor: Pos,
    /// The position of the last snapshot, which includes all changes up to it.
    updated: Pos,
}

pub(super) fn check(records: &Records<'_>, model: &Model<'_>, findings: &mut Findings<'_>) {
    for number in 0..records.listeners {
        let mut listener = Listener::default();
        for connection in records
            .connections
            .iter()
            .filter(|it| it.listener == number)
        {
            listener.follow(model, connection, findings);
        }
        let Some(end) = records.end else {
            return findings.leave_unchecked(P38, "no transaction committed after healing");
        };
        let cursor = listener.cursor;
        let what = match cursor < end {
            true => Some(format!("has not reached {end}")),
            false => model.difference(cursor.max(listener.updated), "", &listener.values),
        };
        if let Some(what) = what {
            let what = format!("listener {number} ends at {cursor}, and {what}");
            findings.add(P38, (0, 0), &what);
        }
    }
}

impl Listener {
    fn follow(&mut self, model: &Model<'_>, connection: &Connection, findings: &mut Findings<'_>) {
        let Connection {
            listener,
            node,
            via,
            ..
        } = connection;
        if connection.start == Start::Empty {
            *self = Self::default();
        }
        for (place, frame) in connection.frames.iter().enumerate() {
            let is_snapshot = matches!(frame.content, Content::Snapshot(_));
            let wrong = if place == 0 && connection.start == Start::Snapshot {
                (!is_snapshot).then(|| "is not the requested snapshot".to_owned())
            } else if frame.pos < self.cursor || (frame.pos == self.cursor && !is_snapshot) {
                Some(format!("follows {}", self.cursor))
            } else {
                self.omission(model, frame)
            };
            if let Some(what) = wrong.or_else(|| falsehood(model, frame)) {
                let pos = frame.pos;
                let what =
                    format!("listener {listener} on node {node}, {via:?}: frame {pos} {what}");
                findings.add(P38, (frame.at, frame.at), &what);
            }
            self.apply(frame);
        }
    }

    /// Describes a message or write up to this frame that the listener needs, and will not get.
    fn omission(&self, model: &Model<'_>, frame: &Frame) -> Option<String> {
        let passed = model.commits_through(self.cursor).len();
        let covered = match &frame.content {
            Content::Snapshot(state) => state.pos,
            _ => self.updated,
        };
        // A replay from position 0 starts at the oldest retained message.
        let needs_messages = self.cursor != Pos::default() || !model.kind.has_retention();
        let omission_in = |commit: &Commit<'_>| {
            let (pos, first) = (commit.pos, commit.first_pos());
            if needs_messages && first != pos && self.cursor < first && first < frame.pos {
                return Some(format!("skips message {first}"));
            }
            let is_needed = |key: &&String| {
                let is_shown = pos == frame.pos && frame.content.mentions(key);
                // A replay leaves out a write that a later one has replaced.
                let next = model.writes(key, pos).1.first();
                !is_shown && next.is_none_or(|next| model.requested(next.pos) > frame.at)
            };
            let key = commit
                .changed
                .iter()
                .filter(|_| pos > covered)
                .find(is_needed)?;
            Some(format!("skips the write of {key} at {pos}"))
        };
        let commits = model.commits_through(frame.pos).get(passed..)?;
        commits.iter().find_map(omission_in)
    }

    fn apply(&mut self, frame: &Frame) {
        self.cursor = frame.pos;
        match &frame.content {
            Content::Snapshot(state) => {
                self.values.clone_from(&state.values);
                self.updated = state.pos;
            }
            Content::Change { set, deleted } if frame.pos > self.updated => {
                for (key, value) in set {
                    let (value, version) = (value.clone(), frame.pos);
                    self.values
                        .insert(key.clone(), Versioned { value, version });
                }
                for key in deleted {
                    self.values.remove(key);
                }
            }
            Content::Change { .. } | Content::Message(_) | Content::Trim => {}
        }
    }
}

impl Content {
    fn mentions(&self, key: &String) -> bool {
        matches!(self, Self::Change { set, deleted } if set.contains_key(key) || deleted.contains(key))
    }
}

/// Describes something in a frame that did not happen at its position.
fn falsehood(model: &Model<'_>, frame: &Frame) -> Option<String> {
    let pos = frame.pos;
    match &frame.content {
        Content::Snapshot(state) => {
            let what = model.difference(state.pos.max(pos), "", &state.values)?;
            Some(format!("is a snapshot at {} that {what}", state.pos))
        }
        Content::Change { set, deleted } => {
            let Some(commit) = model.commit_at(pos) else {
                return Some("belongs to no commit".to_owned());
            };
            let wrong = set
                .iter()
                .find(|(key, value)| model.get(key, pos) != Some((value, pos)));
            let invented = deleted.iter().find(|key| !commit.body.delete.contains(key));
            let key = wrong.map(|(key, _)| key).or(invented)?;
            Some(format!("differs from {} in {key}", commit.name))
        }
        Content::Message(text) => {
            let expected = messages::commit_of(model, pos).and_then(|it| it.body.text());
            (expected != Some(text)).then(|| format!("has the message {text:?}, not {expected:?}"))
        }
        Content::Trim => (!model.kind.has_retention() || model.commit_at(pos).is_some())
            .then(|| "is a trim that did not happen".to_owned()),
    }
}
