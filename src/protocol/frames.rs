//! Encodes the frames that a node sends. Message, agent and presence frames are not here: they are encoded
//! once for all sockets.

use accord_raft::ChangeReceipt;
use accord_raft::ChannelEra;
use accord_raft::machine::directory::MARKS_LEVEL;
use bytes::Bytes;
use serde::Serialize;
use serde_json::Value;
use serde_json::value::RawValue;
use uuid::Uuid;

use super::problem::FrameFields;
use super::problem::Problem;
use crate::delivery::Cursor;
use crate::delivery::encode::MessageView;
use crate::json::write_json;
use crate::presence::DisplayNames;
use crate::presence::Named;
use crate::presence::Occupancy;

/// Encodes the first frame of a rich socket: the channel's head and era, the node's id, and a session id.
pub fn hello(head: Cursor, era: ChannelEra, node: u64, session: Uuid) -> Bytes {
    #[derive(Serialize)]
    struct Hello {
        r#type: &'static str,
        seq: u64,
        node: u64,
        session: Uuid,
        era: String,
        #[serde(skip_serializing_if = "Option::is_none")]
        pos: Option<String>,
    }
    encode(&Hello {
        r#type: "hello",
        seq: head.pos.seq,
        node,
        session,
        era: era.to_string(),
        pos: head.has_changes.then(|| head.pos.to_string()),
    })
}

/// Encodes the first frame of a multiplexed socket. `level` is the cluster's feature level.
pub fn multiplex_hello(node: u64, session: Uuid, username: &str, level: u32) -> Bytes {
    let username = Value::from(username);
    let features = match level >= MARKS_LEVEL {
        true => r#","features":["read","readiness","parts"]"#,
        false => "",
    };
    format!(
        r#"{{"type":"hello","node":{node},"session":"{session}","username":{username}{features}}}"#
    )
    .into()
}

/// Encodes the confirmation of a join.
pub fn joined(head: Cursor, era: ChannelEra, occupancy: &Occupancy, names: &DisplayNames) -> Bytes {
    #[derive(Serialize)]
    struct Joined<'a> {
        r#type: &'static str,
        seq: u64,
        #[serde(flatten)]
        occupancy: Named<'a, Occupancy>,
        era: String,
        #[serde(skip_serializing_if = "Option::is_none")]
        pos: Option<String>,
    }
    encode(&Joined {
        r#type: "joined",
        seq: head.pos.seq,
        occupancy: occupancy.named(names),
        era: era.to_string(),
        pos: head.has_changes.then(|| head.pos.to_string()),
    })
}

/// Encodes the notice that the socket has left a channel. `problem` is `None` if the client asked to leave.
pub fn left(problem: Option<&Problem>) -> Bytes {
    #[derive(Serialize)]
    struct Left<'a> {
        r#type: &'static str,
        #[serde(flatten)]
        problem: Option<FrameFields<'a>>,
    }
    encode(&Left {
        r#type: "left",
        problem: problem.map(Problem::frame_fields),
    })
}

/// Encodes the acknowledgement that a message is durable on a majority. Only the author sees `hint`.
pub fn ack(nonce: Option<&str>, view: &MessageView<'_>, hint: Option<&str>) -> Bytes {
    let mut out = begin_ack(nonce, view.message.len());
    view.write_fields(&mut out);
    if let Some(hint) = hint {
        out.extend_from_slice(b",\"hint\":");
        write_json(&mut out, hint);
    }
    out.push(b'}');
    out.into()
}

/// Encodes the acknowledgement of a transaction, whose fields `write_fields` adds.
pub fn transaction_ack(nonce: Option<&str>, write_fields: impl FnOnce(&mut Vec<u8>)) -> Bytes {
    let mut out = begin_ack(nonce, 0);
    write_fields(&mut out);
    out.push(b'}');
    out.into()
}

/// Returns the start of an acknowledgement, up to and including a comma.
fn begin_ack(nonce: Option<&str>, text_bytes: usize) -> Vec<u8> {
    let mut out = Vec::with_capacity(256 + text_bytes);
    out.extend_from_slice(b"{\"type\":\"ack\",");
    if let Some(nonce) = nonce {
        out.extend_from_slice(b"\"nonce\":");
        write_json(&mut out, nonce);
        out.push(b',');
    }
    out
}

/// The fields of a change that its acknowledgement repeats.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SentChange {
    pub seq: u64,
    /// The index of an append.
    pub index: Option<u64>,
    pub is_edit: bool,
}

/// Encodes the acknowledgement that a change is durable on a majority.
pub fn change_ack(nonce: Option<&str>, sent: SentChange, changed: &ChangeReceipt) -> Bytes {
    #[derive(Serialize)]
    struct Ack<'a> {
        r#type: &'static str,
        #[serde(skip_serializing_if = "Option::is_none")]
        nonce: Option<&'a str>,
        seq: u64,
        pos: String,
        #[serde(skip_serializing_if = "Option::is_none")]
        index: Option<u64>,
        #[serde(skip_serializing_if = "Option::is_none")]
        edited_at: Option<u64>,
        #[serde(skip_serializing_if = "Option::is_none")]
        message: Option<&'a str>,
        #[serde(skip_serializing_if = "Option::is_none")]
        data: Option<&'a RawValue>,
        #[serde(skip_serializing_if = "std::ops::Not::not")]
        deleted: bool,
    }
    let stored = changed.stored.as_deref();
    encode(&Ack {
        r#type: "ack",
        nonce,
        seq: sent.seq,
        pos: changed.pos.to_string(),
        index: sent.index,
        edited_at: sent.is_edit.then_some(changed.timestamp_ms),
        message: stored.map(|it| it.body.as_str()),
        data: stored.and_then(|it| serde_json::from_str(it.data()?).ok()),
        deleted: stored.is_some_and(|it| it.is_deleted()),
    })
}

/// Encodes a problem as an error frame.
pub fn error(nonce: Option<&str>, problem: &Problem) -> Bytes {
    #[derive(Serialize)]
    struct ErrorFrame<'a> {
        r#type: &'static str,
        #[serde(skip_serializing_if = "Option::is_none")]
        nonce: Option<&'a str>,
        #[serde(flatten)]
        problem: FrameFields<'a>,
    }
    encode(&ErrorFrame {
        r#type: "error",
        nonce,
        problem: problem.frame_fields(),
    })
}

/// Encodes the warning that the token expires soon.
pub fn expiring(in_ms: u64) -> Bytes {
    format!(r#"{{"type":"expiring","in_ms":{in_ms}}}"#).into()
}

/// Encodes the confirmation of a new credential. `until_ms` is its expiry time, or `None` for an API key.
pub fn authenticated(until_ms: Option<u64>) -> Bytes {
    format!(
        r#"{{"type":"authenticated","until":{}}}"#,
        Value::from(until_ms)
    )
    .into()
}

pub fn pong() -> Bytes {
    Bytes::from_static(b"{\"type\":\"pong\"}")
}

/// Encodes the response to a `ping` with `readiness`.
pub fn readiness(is_ready: bool) -> Bytes {
    Bytes::from_static(match is_ready {
        true => b"{\"type\":\"pong\",\"ready\":true}",
        false => b"{\"type\":\"pong\",\"ready\":false}",
    })
}

/// Encodes the confirmation that a read mark is durable on a majority.
pub fn read(channel: Uuid, nonce: Option<&str>, seq: u64) -> Bytes {
    #[derive(Serialize)]
    struct Read<'a> {
        r#type: &'static str,
        channel: Uuid,
        #[serde(skip_serializing_if = "Option::is_none")]
        nonce: Option<&'a str>,
        seq: u64,
    }
    encode(&Read {
        r#type: "read",
        channel,
        nonce,
        seq,
    })
}

pub fn typing(username: &str) -> Bytes {
    #[derive(Serialize)]
    struct Typing<'a> {
        r#type: &'static str,
        username: &'a str,
    }
    encode(&Typing {
        r#type: "typing",
        username,
    })
}

pub(super) fn encode<T: Serialize>(value: &T) -> Bytes {
    let mut out = Vec::with_capacity(128);
    write_json(&mut out, value);
    out.into()
}

#[cfg(test)]
mod tests {
    use super::*;

    const ID: Uuid = Uuid::from_u128(7);

    #[track_caller]
    fn golden(frame: &Bytes, expected: &str) {
        assert_eq!(std::str::from_utf8(frame).unwrap(), expected);
    }

    #[test]
    fn server_frames() {
        golden(
            &hello(Cursor::at(7), ChannelEra::default(), 2, ID),
            "{\"type\":\"hello\",\"seq\":7,\"node\":2,\
             \"session\":\"00000000-0000-0000-0000-000000000007\",\"era\":\"0-0\"}",
        );
        let view = MessageView {
            display_name: None,
            id: ID,
            timestamp_ms: 5,
            username: "ann",
            message: "hi",
            seq: 8,
            reply_to: None,
            agent: None,
            details: None,
        };
        golden(
            &ack(Some("n\"1"), &view, None),
            "{\"type\":\"ack\",\"nonce\":\"n\\\"1\",\
             \"id\":\"00000000-0000-0000-0000-000000000007\",\"timestamp\":5,\
             \"username\":\"ann\",\"message\":\"hi\",\"seq\":8}",
        );
        golden(
            &ack(None, &view, Some("a\"b")),
            "{\"type\":\"ack\",\"id\":\"00000000-0000-0000-0000-000000000007\",\
             \"timestamp\":5,\"username\":\"ann\",\"message\":\"hi\",\"seq\":8,\"hint\":\"a\\\"b\"}",
        );
        golden(
            &error(Some("n"), &Problem::bad_request("No.")),
            "{\"type\":\"error\",\"nonce\":\"n\",\"problem\":\"/problems/bad-request\",\
             \"title\":\"Bad request\",\"status\":400,\"detail\":\"No.\",\"message\":\"No.\"}",
        );
        golden(&typing("ann"), "{\"type\":\"typing\",\"username\":\"ann\"}");
        golden(&readiness(false), r#"{"type":"pong","ready":false}"#);
        golden(
            &read(ID, Some("n"), 4),
            &format!(r#"{{"type":"read","channel":"{ID}","nonce":"n","seq":4}}"#),
        );
        let hello = format!(r#"{{"type":"hello","node":2,"session":"{ID}","username":"ann""#);
        golden(&multiplex_hello(2, ID, "ann", 10), &format!("{hello}}}"));
        golden(
            &multiplex_hello(2, ID, "ann", 11),
            &format!(r#"{hello},"features":["read","readiness","parts"]}}"#),
        );
        golden(&pong(), "{\"type\":\"pong\"}");
    }
}
