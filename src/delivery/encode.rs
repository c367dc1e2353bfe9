//! The JSON encoding of messages and changes. Each node encodes them once for all its subscribers.
//!
//! Only this module defines the names and order of a message's fields. REST arrays, subscriber frames and
//! acknowledgements each write their own prefix and then call [`MessageView::write_fields`].

use std::ops::Range;

use accord_raft::machine::Committed;
use accord_raft::machine::Message;
use accord_raft::machine::Pos;
use accord_raft::machine::Text;
use accord_raft::machine::channel::Change;
use accord_raft::machine::channel::ChangeKind;
use accord_raft::machine::channel::Details;
use accord_raft::machine::channel::Event;
use accord_raft::machine::channel::Marks;
use accord_raft::machine::channel::MessagePart;
use accord_raft::machine::channel::StateSnapshot;
use accord_raft::machine::channel::mentions;
use bytes::Bytes;
use uuid::Uuid;

use crate::json::{write_id, write_json, write_map, write_raw, write_string, write_text};
use crate::presence::DisplayNames;

/// The approximate JSON size of a message without its username and body. Used to preallocate buffers.
const FIELDS_BYTES: usize = 192;

/// Whether a connection's frames include the channel id.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Framing {
    /// No channel id: a single-channel socket or an event stream.
    Bare,
    /// With a channel id: a multiplexed socket. See [`named`].
    Named,
}

/// A borrowed view of a message.
#[derive(Clone, Copy, Debug)]
pub struct MessageView<'a> {
    pub id: Uuid,
    pub timestamp_ms: u64,
    pub username: &'a str,
    pub display_name: Option<&'a str>,
    pub message: &'a str,
    pub seq: u64,
    pub reply_to: Option<Uuid>,
    /// The agent that wrote the message, if any.
    pub agent: Option<&'a str>,
    pub details: Option<&'a Details>,
}

impl<'a> MessageView<'a> {
    pub fn of(message: &'a Message, display_name: Option<&'a String>) -> Self {
        MessageView {
            id: Uuid::from_bytes(message.id),
            timestamp_ms: message.timestamp_ms,
            username: &message.username,
            display_name: display_name
                .filter(|_| message.agent.is_none())
                .map(String::as_str),
            message: &message.body,
            seq: message.seq,
            reply_to: message.reply_to.map(Uuid::from_bytes),
            agent: message.agent.as_deref(),
            details: message.details.as_deref(),
        }
    }

    /// Writes `"id":…,…,"seq":…` without braces.
    pub fn write_fields(&self, out: &mut Vec<u8>) {
        out.extend_from_slice(b"\"id\":");
        write_id(out, self.id);
        out.extend_from_slice(b",\"timestamp\":");
        write_json(out, &self.timestamp_ms);
        out.extend_from_slice(b",\"username\":");
        write_string(out, self.username);
        out.extend_from_slice(b",\"message\":");
        write_string(out, self.message);
        out.extend_from_slice(b",\"seq\":");
        write_json(out, &self.seq);
        if let Some(display_name) = self.display_name {
            write_field(out, "display_name", display_name);
        }
        if let Some(reply_to) = &self.reply_to {
            out.extend_from_slice(b",\"reply_to\":");
            write_json(out, reply_to);
        }
        if let Some(agent) = self.agent {
            out.extend_from_slice(b",\"agent\":");
            write_json(out, agent);
        }
        if let Some(details) = self.details {
            write_details(out, details);
        }
    }

    /// Writes the message as a JSON object.
    pub fn write_object(&self, out: &mut Vec<u8>) {
        out.push(b'{');
        self.write_fields(out);
        out.push(b'}');
    }

    /// Writes the `message` frame that subscribers receive.
    pub fn write_frame(&self, out: &mut Vec<u8>) {
        out.extend_from_slice(b"{\"type\":\"message\",");
        self.write_fields(out);
        out.push(b'}');
    }

    fn estimated_size(&self) -> usize {
        FIELDS_BYTES + self.username.len() + self.message.len()
    }
}

fn write_details(out: &mut Vec<u8>, details: &Details) {
    write_data(out, details.data.as_deref());
    write_parts(out, &details.parts.list);
    if let Some(list) = &details.mentions {
        write_field(out, "mentions", &mentions::split(list).collect::<Vec<_>>());
    }
    if let Some(thread) = details.thread {
        write_field(out, "thread", &thread);
    }
    if let Some(first) = details.turn.supersedes {
        write_field(out, "supersedes", &first);
    }
    if let Some(origin) = details.turn.question {
        write_field(out, "job", &Uuid::from_bytes(origin.job));
        if origin.answer.offset > 0 {
            write_field(out, "answer_offset", &origin.answer.offset);
        }
        if origin.answer.parts > 0 {
            write_field(out, "answer_parts", &origin.answer.parts);
        }
    }
    if let Some(replies) = details.replies {
        let (count, last_seq, visible) = (replies.count, replies.last_seq, replies.visible());
        write_text(
            out,
            format_args!(
                r#","replies":{{"count":{count},"last_seq":{last_seq},"visible":{visible}}}"#
            ),
        );
    }
    for (index, reaction) in details.reactions.iter().enumerate() {
        out.extend_from_slice(if index == 0 {
            br#","reactions":[{"key":"#
        } else {
            br#",{"key":"#
        });
        write_json(out, &reaction.key);
        write_field(out, "count", &reaction.count);
        write_field(out, "me", &reaction.is_own);
        out.extend_from_slice(if index + 1 == details.reactions.len() {
            b"}]"
        } else {
            b"}"
        });
    }
    if let Some(edited_ms) = details.edited_ms {
        write_field(out, "edited_at", &edited_ms);
    }
    write_flag(out, "deleted", details.is_deleted);
    write_flag(out, "streaming", details.is_streaming);
    write_flag(out, "interrupted", details.is_interrupted);
    write_marks(out, details.marks);
    if let Some(updated) = details.updated {
        write_text(out, format_args!(r#","updated":"{updated}""#));
    }
}

/// Writes the field `parts` after a comma, unless there are none.
pub fn write_parts(out: &mut Vec<u8>, parts: &[MessagePart]) {
    let [first, rest @ ..] = parts else {
        return;
    };
    out.extend_from_slice(br#","parts":["#);
    write_part(out, first);
    for part in rest {
        out.push(b',');
        write_part(out, part);
    }
    out.push(b']');
}

fn write_part(out: &mut Vec<u8>, part: &MessagePart) {
    let json = part.json.as_bytes();
    out.extend_from_slice(json.strip_suffix(b"}").unwrap_or(json));
    write_field(out, "text_offset", &part.text_offset);
    out.push(b'}');
}

fn write_marks(out: &mut Vec<u8>, marks: Marks) {
    write_flag(out, "failed", marks.is_failed);
    write_flag(out, "truncated", marks.is_truncated);
}

/// Writes the frame of a change.
fn write_change(out: &mut Vec<u8>, change: &Change) {
    let (name, subject) = match &change.kind {
        ChangeKind::State { writes, is_partial } => {
            return write_state(out, change.pos, writes, *is_partial);
        }
        ChangeKind::Snapshot(snapshot) => return write_snapshot(out, change.pos, snapshot),
        ChangeKind::Edited { .. } | ChangeKind::Restarted { .. } => ("edited", "seq"),
        ChangeKind::Deleted | ChangeKind::ReplyDeleted(_) => ("deleted", "seq"),
        ChangeKind::Reaction { .. } => ("reaction", "seq"),
        ChangeKind::Appended { .. } | ChangeKind::Interrupted { .. } => ("appended", "seq"),
        ChangeKind::Trimmed => ("trimmed", "oldest"),
    };
    let Change { pos, seq, kind } = change;
    write_text(
        out,
        format_args!(r#"{{"type":"{name}","pos":"{pos}","{subject}":{seq}"#),
    );
    match kind {
        ChangeKind::Edited {
            text,
            parts,
            data,
            marks,
            edited_ms,
        } => {
            write_field(out, "message", text.as_str());
            write_data(out, data.as_deref());
            write_parts(out, &parts.list);
            write_field(out, "edited_at", edited_ms);
            write_marks(out, *marks);
        }
        ChangeKind::Reaction {
            key,
            username,
            is_on,
            count,
        } => {
            write_field(out, "key", key.as_str());
            write_field(out, "username", username.as_str());
            write_field(out, "on", is_on);
            write_field(out, "count", count);
        }
        ChangeKind::Appended {
            index,
            parts,
            text,
            marks,
            is_end,
        } => {
            write_field(out, "index", index);
            write_field(out, "text", text.as_str());
            if let Some(part) = parts.list.first() {
                out.extend_from_slice(br#","part":"#);
                write_part(out, part);
            }
            write_flag(out, "end", *is_end);
            write_marks(out, *marks);
        }
        ChangeKind::Restarted { edited_ms } => {
            out.extend_from_slice(br#","message":"","streaming":true"#);
            write_field(out, "edited_at", edited_ms);
        }
        ChangeKind::Interrupted { index } => {
            write_field(out, "index", index);
            out.extend_from_slice(br#","text":"","end":true,"interrupted":true"#);
        }
        ChangeKind::ReplyDeleted(reply) => {
            write_field(out, "thread", &reply.root);
            write_field(out, "deleted_replies", &reply.deleted);
        }
        ChangeKind::Deleted
        | ChangeKind::Trimmed
        | ChangeKind::State { .. }
        | ChangeKind::Snapshot(_) => {}
    }
    out.push(b'}');
}

fn write_state(out: &mut Vec<u8>, pos: Pos, writes: &[(Text, Option<Text>)], is_partial: bool) {
    write_text(
        out,
        format_args!(r#"{{"type":"state","pos":"{pos}","set":"#),
    );
    let set = writes
        .iter()
        .filter_map(|(key, value)| Some((key, value.as_ref()?)));
    write_map(out, set, write_raw);
    let deleted = writes.iter().filter(|(_, value)| value.is_none());
    let deleted: Vec<&str> = deleted.map(|(key, _)| key.as_str()).collect();
    write_field(out, "deleted", &deleted);
    write_flag(out, "partial", is_partial);
    out.push(b'}');
}

fn write_snapshot(out: &mut Vec<u8>, pos: Pos, snapshot: &StateSnapshot) {
    let (updated, entries) = (snapshot.pos, &snapshot.entries);
    write_text(
        out,
        format_args!(
            r#"{{"type":"state","pos":"{pos}","snapshot":true,"updated":"{updated}","set":"#
        ),
    );
    write_map(
        out,
        entries.iter().map(|it| (&it.key, &it.value)),
        write_raw,
    );
    out.extend_from_slice(br#","deleted":[],"versions":"#);
    write_map(
        out,
        entries.iter().map(|it| (&it.key, it.version)),
        |out, version| {
            write_text(out, format_args!(r#""{version}""#));
        },
    );
    out.push(b'}');
}

/// Writes `data` unchanged. It was validated when it was posted.
fn write_data(out: &mut Vec<u8>, data: Option<&str>) {
    if let Some(data) = data {
        out.extend_from_slice(b",\"data\":");
        out.extend_from_slice(data.as_bytes());
    }
}

fn write_flag(out: &mut Vec<u8>, name: &str, is_set: bool) {
    if is_set {
        write_field(out, name, &true);
    }
}

fn write_field<T: serde::Serialize + ?Sized>(out: &mut Vec<u8>, name: &str, value: &T) {
    for part in [",\"", name, "\":"] {
        out.extend_from_slice(part.as_bytes());
    }
    write_json(out, value);
}

/// Encodes messages as a JSON array, in the given order.
pub fn array(messages: &[Message], names: &DisplayNames) -> Vec<u8> {
    let names = names.of_each(messages.iter().map(|message| message.username.as_str()));
    let views = || {
        messages
            .iter()
            .map(|message| MessageView::of(message, names.get(message.username.as_str())))
    };
    let mut out = Vec::with_capacity(2 + views().map(|view| view.estimated_size()).sum::<usize>());
    out.push(b'[');
    for (index, view) in views().enumerate() {
        if index > 0 {
            out.push(b',');
        }
        view.write_object(&mut out);
    }
    out.push(b']');
    out
}

/// Encodes one frame for each event of a batch. The frames share one buffer.
pub fn frames(batch: &Committed, names: &DisplayNames) -> Vec<Bytes> {
    let names = names.of_each(
        batch
            .messages
            .iter()
            .map(|message| message.username.as_str()),
    );
    let mut out = Vec::with_capacity(
        batch
            .events()
            .map(|event| FIELDS_BYTES + event.text_bytes())
            .sum(),
    );
    let mut ranges: Vec<Range<usize>> = Vec::with_capacity(batch.event_count());
    for event in batch.events() {
        let start = out.len();
        match event {
            Event::Message(message) => {
                MessageView::of(message, names.get(message.username.as_str())).write_frame(&mut out)
            }
            Event::Change(change) => write_change(&mut out, change),
        }
        ranges.push(start..out.len());
    }
    let out = Bytes::from(out);
    ranges.into_iter().map(|range| out.slice(range)).collect()
}

/// Writes the frames of a `changes` socket, each followed by a comma. `add_fields` extends the change at a position.
pub fn write_events(
    out: &mut Vec<u8>,
    batch: &Committed,
    names: &DisplayNames,
    mut add_fields: impl FnMut(&mut Vec<u8>, Pos),
) {
    let names = names.of_each(batch.messages.iter().map(|it| it.username.as_str()));
    for event in batch.events() {
        match event {
            Event::Message(message) => {
                MessageView::of(message, names.get(message.username.as_str())).write_frame(out);
                out.pop();
                write_text(out, format_args!(r#","pos":"{}"}}"#, message.seq));
            }
            Event::Change(change) => {
                write_change(out, change);
                out.pop();
                add_fields(out, change.pos);
                out.push(b'}');
            }
        }
        out.push(b',');
    }
}

/// Returns a copy of a message's frame with its `pos`, for a subscriber that gets changes.
pub fn positioned(frame: &[u8], pos: Pos) -> Bytes {
    let fields = frame.strip_suffix(b"}").unwrap_or(frame);
    let mut out = Vec::with_capacity(fields.len() + 32);
    out.extend_from_slice(fields);
    write_text(&mut out, format_args!(r#","pos":"{pos}"}}"#));
    out.into()
}

/// Returns a copy of `frame` with a `channel` field appended, without re-encoding the message.
pub fn named(frame: &[u8], channel: Uuid) -> Bytes {
    let mut id = Uuid::encode_buffer();
    let id = channel.hyphenated().encode_lower(&mut id).as_bytes();
    let fields = frame.strip_suffix(b"}").unwrap_or(frame);
    [fields, b",\"channel\":\"", id, b"\"}"].concat().into()
}

#[cfg(test)]
mod tests {
    use super::*;

    const ID: Uuid = Uuid::from_u128(0x0190_0000_0000_7000_8000_0000_0000_0001);

    fn view<'a>(message: &'a str, reply_to: Option<Uuid>) -> MessageView<'a> {
        MessageView {
            display_name: None,
            id: ID,
            timestamp_ms: 1_700_000_000_123,
            username: "ann \"a\"",
            message,
            seq: 7,
            reply_to,
            agent: None,
            details: None,
        }
    }

    fn text(write: impl FnOnce(&mut Vec<u8>)) -> String {
        let mut out = Vec::new();
        write(&mut out);
        String::from_utf8(out).unwrap()
    }

    #[test]
    fn golden() {
        assert_eq!(
            text(|out| view("a\n\u{1f980}", None).write_frame(out)),
            "{\"type\":\"message\",\"id\":\"01900000-0000-7000-8000-000000000001\",\
             \"timestamp\":1700000000123,\"username\":\"ann \\\"a\\\"\",\
             \"message\":\"a\\n\u{1f980}\",\"seq\":7}"
        );
        assert_eq!(
            text(|out| view("b", Some(ID)).write_object(out)),
            "{\"id\":\"01900000-0000-7000-8000-000000000001\",\
             \"timestamp\":1700000000123,\"username\":\"ann \\\"a\\\"\",\
             \"message\":\"b\",\"seq\":7,\
             \"reply_to\":\"01900000-0000-7000-8000-000000000001\"}"
        );
        let reply = MessageView {
            username: "ask",
            agent: Some("ask"),
            ..view("c", Some(ID))
        };
        assert_eq!(
            text(|out| reply.write_object(out)),
            "{\"id\":\"01900000-0000-7000-8000-000000000001\",\
             \"timestamp\":1700000000123,\"username\":\"ask\",\
             \"message\":\"c\",\"seq\":7,\
             \"reply_to\":\"01900000-0000-7000-8000-000000000001\",\"agent\":\"ask\"}"
        );
        assert_eq!(array(&[], &DisplayNames::default()), b"[]");
    }
}
