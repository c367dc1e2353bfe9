//! The frames that a node sends, apart from those of messages, agents and presence, which all sockets share.

use accord_raft::ChannelEra;
use bytes::Bytes;
use serde::Serialize;
use serde_json::Value;
use uuid::Uuid;

use super::problem::FrameFields;
use super::problem::Problem;
use crate::delivery::encode::MessageView;
use crate::delivery::encode::write_json;
use crate::presence::Occupancy;

/// The first frame of a rich socket: the channel's head and era, which node it is on, and its name in logs.
pub fn hello(seq: u64, era: ChannelEra, node: u64, session: Uuid) -> Bytes {
    #[derive(Serialize)]
    struct Hello {
        r#type: &'static str,
        seq: u64,
        node: u64,
        session: Uuid,
        era: String,
    }
    encode(&Hello {
        r#type: "hello",
        seq,
        node,
        session,
        era: era.to_string(),
    })
}

/// The first frame of a socket of many channels.
pub fn multiplex_hello(node: u64, session: Uuid, username: &str) -> Bytes {
    let username = Value::from(username);
    format!(r#"{{"type":"hello","node":{node},"session":"{session}","username":{username}}}"#)
        .into()
}

/// A channel is joined; `seq` is its head.
pub fn joined(seq: u64, era: ChannelEra, occupancy: Occupancy) -> Bytes {
    #[derive(Serialize)]
    struct Joined {
        r#type: &'static str,
        seq: u64,
        #[serde(flatten)]
        occupancy: Occupancy,
        era: String,
    }
    encode(&Joined {
        r#type: "joined",
        seq,
        occupancy,
        era: era.to_string(),
    })
}

/// A channel is left: because of a problem, or because the client asked for it.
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

/// The message is durable on a majority. `hint` is for its author alone.
pub fn ack(nonce: Option<&str>, view: &MessageView<'_>, hint: Option<&str>) -> Bytes {
    let mut out = Vec::with_capacity(256 + view.message.len());
    out.extend_from_slice(b"{\"type\":\"ack\",");
    if let Some(nonce) = nonce {
        out.extend_from_slice(b"\"nonce\":");
        write_json(&mut out, nonce);
        out.push(b',');
    }
    view.write_fields(&mut out);
    if let Some(hint) = hint {
        out.extend_from_slice(b",\"hint\":");
        write_json(&mut out, hint);
    }
    out.push(b'}');
    out.into()
}

/// The frame was refused.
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

/// The token ends soon.
pub fn expiring(in_ms: u64) -> Bytes {
    format!(r#"{{"type":"expiring","in_ms":{in_ms}}}"#).into()
}

/// The new token counts, until then; a key has no end.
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

fn encode<T: Serialize>(value: &T) -> Bytes {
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
            &hello(7, ChannelEra::default(), 2, ID),
            "{\"type\":\"hello\",\"seq\":7,\"node\":2,\
             \"session\":\"00000000-0000-0000-0000-000000000007\",\"era\":\"0-0\"}",
        );
        let view = MessageView {
            id: ID,
            timestamp_ms: 5,
            username: "ann",
            message: "hi",
            seq: 8,
            reply_to: None,
            agent: None,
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
        golden(&pong(), "{\"type\":\"pong\"}");
    }
}
