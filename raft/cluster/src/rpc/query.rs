//! Sends a [`Query`] to a peer that has a replica. A peer of an earlier version rejects the request, and then
//! gets the equivalent one of [`crate::rpc::messages`]. While such a peer runs, no channel has changes.

use accord_machine::Committed;
use accord_transport::CallError;
use accord_transport::Peer;
use accord_transport::codec;
use accord_transport::codec::Malformed;
use bincode::Decode;
use bincode::Encode;
use bytes::Bytes;

use crate::api::Consistency;
use crate::api::Messages;
use crate::api::Query;
use crate::api::Range;
use crate::api::ReadError;
use crate::rpc::kind;
use crate::rpc::messages;
use crate::rpc::messages::ReadRequest;
use crate::rpc::messages::WireError;
use crate::witness::NO_SUCH_REQUEST;

/// The decoding limit for a request: the words of a search, and a name.
const REQUEST_BYTES_MAX: usize = 8 * 1024;
/// The decoding limit for a response: one page, plus the memory of its messages.
const RESPONSE_BYTES_MAX: usize = 16 * 1024 * 1024;

#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub(crate) struct QueryRequest {
    pub(crate) group: u64,
    pub(crate) is_linearizable: bool,
    pub(crate) query: Query,
    /// The user whose reactions are marked.
    pub(crate) reader: Option<String>,
}

impl QueryRequest {
    pub(crate) fn consistency(&self) -> Consistency {
        match self.is_linearizable {
            true => Consistency::Linearizable,
            false => Consistency::Stale,
        }
    }

    pub(crate) fn encode(&self) -> Bytes {
        codec::encode(self).into()
    }

    pub(crate) fn decode(body: &[u8]) -> Result<Self, Malformed> {
        codec::decode::<_, REQUEST_BYTES_MAX>(body)
    }

    /// # Errors
    /// The peer's error, or `NoLeader` if the call fails.
    pub(crate) async fn send(&self, peer: &Peer) -> Result<Messages, ReadError> {
        match peer
            .call(kind::QUERY, self.encode(), kind::CLIENT_DEADLINE)
            .await
        {
            Ok(response) => decode_response(&response),
            Err(error) if is_unknown_request(&error) => self.send_to_earlier_version(peer).await,
            Err(error) => Err(call_failed(peer, &error)),
        }
    }

    async fn send_to_earlier_version(&self, peer: &Peer) -> Result<Messages, ReadError> {
        let of_range = |range| ReadRequest::messages(self.group, range, self.consistency());
        let request = match self.query {
            Query::Extent => ReadRequest::head(self.group, self.consistency()),
            Query::Range(range) => of_range(range),
            Query::Replay(replay) => of_range(Range::After {
                seq: replay.after.seq,
                limit: replay.limit,
            }),
            Query::Replies { .. }
            | Query::Search { .. }
            | Query::State { .. }
            | Query::ReplayAfterSnapshot { .. } => return Err(ReadError::NoLeader),
        };
        let response = peer
            .call(kind::READ, request.encode(), kind::CLIENT_DEADLINE)
            .await;
        let mut found =
            messages::decode_response(&response.map_err(|error| call_failed(peer, &error))?)?;
        if let Query::Replay(replay) = self.query {
            let mut bytes = 0;
            let fitting = found.messages.into_iter().take_while(|message| {
                let fits = bytes < replay.bytes_max;
                bytes += message.text_bytes();
                fits
            });
            let page = Committed::of_messages(replay.after, fitting.collect());
            (found.messages, found.next) = (page.messages, Some(page.through));
        }
        Ok(found)
    }
}

pub(crate) fn is_unknown_request(error: &CallError) -> bool {
    matches!(error, CallError::Refused(why) if why == NO_SUCH_REQUEST)
}

fn call_failed(peer: &Peer, error: &CallError) -> ReadError {
    tracing::debug!(node = peer.node(), %error, "a read did not reach another node");
    ReadError::NoLeader
}

pub(crate) fn encode_response<T: Encode>(result: Result<T, ReadError>) -> Bytes {
    codec::encode(&result.map_err(WireError::from)).into()
}

/// # Errors
/// The error that the peer returned, or `NoLeader` if the response is malformed.
pub(crate) fn decode_response<T: Decode<()>>(body: &[u8]) -> Result<T, ReadError> {
    let result = codec::decode::<Result<T, WireError>, RESPONSE_BYTES_MAX>(body);
    Ok(result.map_err(|_| ReadError::NoLeader)??)
}
