//! The `agent_delta` frame, which carries a chunk of an uncommitted reply.
//!
//! A delta is broadcast to all nodes as an ephemeral event, and each node forwards it to its rich sockets and
//! event streams. The receiving node treats it as untrusted input.

use bytes::Bytes;
use serde::Deserialize;
use serde::Serialize;
use uuid::Uuid;

use super::partial::Piece;

/// The prefix of every delta frame. Checking it avoids parsing other events.
const PREFIX: &[u8] = b"{\"type\":\"agent_delta\",";

/// A chunk of an agent's reply, or the marker that ends an attempt.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Delta {
    /// The id of the command, which becomes the reply's `reply_to`.
    pub job: Uuid,
    pub agent: String,
    /// The attempt number, starting at 1. A higher number restarts the text.
    pub attempt: u32,
    /// The offset of `text` in the reply, in UTF-16 code units.
    pub offset: u64,
    pub text: String,
    /// Set on the last delta of an attempt.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ended: Option<Ended>,
}

/// The reason why an attempt's deltas ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Ended {
    /// The reply was committed.
    Done,
    /// The job will be retried.
    Retry,
    /// The job was cancelled, or its node lost leadership of the channel.
    Stopped,
}

impl Delta {
    pub fn of(job: Uuid, agent: &str, attempt: u32, piece: Piece) -> Delta {
        Delta {
            job,
            agent: agent.to_owned(),
            attempt,
            offset: piece.offset,
            text: piece.text,
            ended: None,
        }
    }

    pub fn end(job: Uuid, agent: &str, attempt: u32, offset: u64, ended: Ended) -> Delta {
        Delta {
            job,
            agent: agent.to_owned(),
            attempt,
            offset,
            text: String::new(),
            ended: Some(ended),
        }
    }

    pub fn frame(&self) -> Bytes {
        #[derive(Serialize)]
        struct Frame<'a> {
            r#type: &'static str,
            #[serde(flatten)]
            delta: &'a Delta,
        }
        let frame = Frame {
            r#type: "agent_delta",
            delta: self,
        };
        serde_json::to_vec(&frame)
            .expect("strings and numbers always serialize")
            .into()
    }

    /// Parses an event as a delta. Returns `None` for other events.
    pub fn parse(event: &[u8]) -> Option<Delta> {
        if !event.starts_with(PREFIX) {
            return None;
        }
        serde_json::from_slice(event).ok()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::agents::partial::DELTA_BYTES_MAX;
    use proptest::prelude::*;

    fn delta(text: &str, ended: Option<Ended>) -> Delta {
        Delta {
            job: Uuid::from_u128(7),
            agent: "ask".to_owned(),
            attempt: 2,
            offset: 5,
            text: text.to_owned(),
            ended,
        }
    }

    #[test]
    fn golden() {
        let text = |delta: Delta| String::from_utf8(delta.frame().to_vec()).unwrap();
        assert_eq!(
            text(delta("a\"b", None)),
            "{\"type\":\"agent_delta\",\"job\":\"00000000-0000-0000-0000-000000000007\",\
             \"agent\":\"ask\",\"attempt\":2,\"offset\":5,\"text\":\"a\\\"b\"}"
        );
        assert!(
            text(delta("", Some(Ended::Retry))).ends_with(",\"text\":\"\",\"ended\":\"retry\"}")
        );
    }

    #[test]
    fn the_largest_one_is_passed_on() {
        let mut largest = delta(&"\"".repeat(DELTA_BYTES_MAX / 2), None);
        largest.agent = "x".repeat(32);
        largest.offset = u64::MAX;
        assert!(largest.frame().len() <= crate::delivery::EVENT_BYTES_MAX);
    }

    #[test]
    fn other_events_are_none() {
        for other in [
            "",
            "{}",
            "{\"type\":\"typing\"}",
            "{\"type\":\"agent_delta\",",
            "\u{0}",
        ] {
            assert_eq!(Delta::parse(other.as_bytes()), None, "{other}");
        }
    }

    proptest! {
        #[test]
        fn what_was_written_comes_back(text in any::<String>(), ended in any::<bool>()) {
            let delta = delta(&text, ended.then_some(Ended::Done));
            prop_assert_eq!(Delta::parse(&delta.frame()), Some(delta));
        }
    }
}
