//! The wire format of reads between nodes if one of them predates positions. See [`crate::rpc::query`].

use accord_machine::Message;
use accord_machine::Text;
use accord_machine::directory::FIRST_LEVEL;
use accord_transport::Rejection;
use accord_transport::codec;
use bincode::Decode;
use bincode::Encode;
use bytes::Bytes;

use super::Request;
use super::format::Bincode;
use super::format::Format;
use crate::api::Consistency;
use crate::api::Messages;
use crate::api::Range;
use crate::api::ReadError;

/// The decoding limit for a response: one page of messages, plus a generous allowance for names.
const RESPONSE_BYTES_MAX: usize = 8 * 1024 * 1024;
const REQUEST_BYTES_MAX: usize = 1_024;

/// The predecessor of [`QueryMessages`](super::query::QueryMessages).
pub struct ReadMessages;

impl Request for ReadMessages {
    const KIND: u8 = 10;
    const LEVEL: u32 = FIRST_LEVEL;
    type Body = Bincode<ReadRequest, REQUEST_BYTES_MAX>;
    type Response = PlainMessages;
}

/// Messages without their changes.
pub struct PlainMessages;

impl Format for PlainMessages {
    type Value = Result<Messages, ReadError>;

    fn encode(result: &Self::Value) -> Bytes {
        let response = match result {
            Ok(found) => ReadResponse::Messages {
                head: found.head,
                messages: found.messages.iter().map(wire_message).collect(),
            },
            Err(error) => ReadResponse::Error(error.clone().into()),
        };
        codec::encode(&response).into()
    }

    fn decode(bytes: Bytes) -> Result<Self::Value, Rejection> {
        let response = Bincode::<ReadResponse, RESPONSE_BYTES_MAX>::decode(bytes)?;
        Ok(match response {
            ReadResponse::Messages { head, messages } => Ok(Messages::of_posts(
                messages.into_iter().map(message).collect(),
                head,
            )),
            ReadResponse::Error(error) => Err(error.into()),
        })
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, Decode)]
pub struct ReadRequest {
    pub group: u64,
    linearizable: bool,
    range_kind: RangeKind,
    seq: u64,
    limit: u32,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, Decode)]
enum RangeKind {
    Latest,
    Before,
    After,
    /// Only the head, without messages.
    Head,
}

impl ReadRequest {
    pub fn messages(group: u64, range: Range, consistency: Consistency) -> Self {
        let (range_kind, seq, limit) = match range {
            Range::Latest { limit } => (RangeKind::Latest, 0, limit),
            Range::Before { seq, limit } => (RangeKind::Before, seq, limit),
            Range::After { seq, limit } => (RangeKind::After, seq, limit),
        };
        ReadRequest {
            group,
            linearizable: consistency == Consistency::Linearizable,
            range_kind,
            seq,
            limit: u32::try_from(limit).unwrap_or(u32::MAX),
        }
    }

    pub fn head(group: u64, consistency: Consistency) -> Self {
        ReadRequest {
            group,
            linearizable: consistency == Consistency::Linearizable,
            range_kind: RangeKind::Head,
            seq: 0,
            limit: 0,
        }
    }

    pub fn consistency(&self) -> Consistency {
        if self.linearizable {
            Consistency::Linearizable
        } else {
            Consistency::Stale
        }
    }

    /// Returns the requested range, or `None` if only the head is requested.
    pub fn range(&self) -> Option<Range> {
        let limit = self.limit as usize;
        match self.range_kind {
            RangeKind::Latest => Some(Range::Latest { limit }),
            RangeKind::Before => Some(Range::Before {
                seq: self.seq,
                limit,
            }),
            RangeKind::After => Some(Range::After {
                seq: self.seq,
                limit,
            }),
            RangeKind::Head => None,
        }
    }
}

#[derive(Encode, Decode)]
enum ReadResponse {
    Messages {
        head: u64,
        messages: Vec<WireMessage>,
    },
    Error(WireError),
}

#[derive(Encode, Decode)]
struct WireMessage {
    seq: u64,
    id: [u8; 16],
    timestamp_ms: u64,
    username: String,
    body: String,
    reply_to: Option<[u8; 16]>,
    agent: Option<String>,
}

/// The text of the storage error that stands for [`ReadError::Damaged`], so that released nodes can decode it.
const DAMAGED: &str = "the replica is damaged";

#[derive(Encode, Decode)]
pub(crate) enum WireError {
    NotFound,
    NoLeader,
    Busy,
    Stopping,
    Storage(String),
    Recovering,
    Trimmed { oldest: u64 },
}

impl From<ReadError> for WireError {
    fn from(error: ReadError) -> Self {
        match error {
            ReadError::NotFound => WireError::NotFound,
            ReadError::NoLeader => WireError::NoLeader,
            ReadError::Busy => WireError::Busy,
            ReadError::Stopping => WireError::Stopping,
            ReadError::Storage(text) => WireError::Storage(text),
            ReadError::Damaged => WireError::Storage(DAMAGED.to_owned()),
            ReadError::Recovering => WireError::Recovering,
            ReadError::Trimmed { oldest } => WireError::Trimmed { oldest },
        }
    }
}

impl From<WireError> for ReadError {
    fn from(error: WireError) -> Self {
        match error {
            WireError::NotFound => ReadError::NotFound,
            WireError::NoLeader => ReadError::NoLeader,
            WireError::Busy => ReadError::Busy,
            WireError::Stopping => ReadError::Stopping,
            WireError::Storage(text) if text == DAMAGED => ReadError::Damaged,
            WireError::Storage(text) => ReadError::Storage(text),
            WireError::Recovering => ReadError::Recovering,
            WireError::Trimmed { oldest } => ReadError::Trimmed { oldest },
        }
    }
}

fn wire_message(message: &Message) -> WireMessage {
    WireMessage {
        seq: message.seq,
        id: message.id,
        timestamp_ms: message.timestamp_ms,
        username: message.username.as_str().to_owned(),
        body: message.body.as_str().to_owned(),
        reply_to: message.reply_to,
        agent: message
            .agent
            .as_ref()
            .map(|agent| agent.as_str().to_owned()),
    }
}

fn message(wire: WireMessage) -> Message {
    let text = |string: String| Text::from_utf8(string.into()).expect("a string is UTF-8");
    Message {
        seq: wire.seq,
        id: wire.id,
        timestamp_ms: wire.timestamp_ms,
        username: text(wire.username),
        body: text(wire.body),
        reply_to: wire.reply_to,
        agent: wire.agent.map(text),
        details: None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn requests_and_answers_survive_the_wire() {
        let request =
            ReadRequest::messages(7, Range::Before { seq: 9, limit: 50 }, Consistency::Stale);
        type Body = <ReadMessages as Request>::Body;
        assert_eq!(Body::decode(Body::encode(&request)), Ok(request));
        let round_trip = |result| {
            <PlainMessages as Format>::decode(<PlainMessages as Format>::encode(&result)).unwrap()
        };
        assert_eq!(request.range(), Some(Range::Before { seq: 9, limit: 50 }));
        let found = Messages::of_posts(
            vec![message(WireMessage {
                seq: 3,
                id: [1; 16],
                timestamp_ms: 5,
                username: "ü".into(),
                body: "b".into(),
                reply_to: Some([2; 16]),
                agent: Some("ask".into()),
            })],
            3,
        );
        let back = round_trip(Ok(found.clone())).unwrap();
        assert_eq!((back.head, back.messages), (found.head, found.messages));
        assert_eq!(
            round_trip(Err(ReadError::Busy)).unwrap_err(),
            ReadError::Busy
        );
    }
}
