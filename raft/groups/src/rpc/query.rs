//! Sends a [`Query`] to a peer that has a replica. A peer of an earlier version rejects the request, and then
//! gets the equivalent one of [`crate::rpc::messages`]. While such a peer runs, no channel has changes.

use std::marker::PhantomData;

use accord_machine::Committed;
use accord_machine::directory::CHANGES_LEVEL;
use accord_transport::Peer;
use accord_transport::Rejection;
use accord_transport::codec;
use bincode::Decode;
use bincode::Encode;
use bytes::Bytes;

use super::CLIENT_DEADLINE;
use super::Request;
use super::format::Bincode;
use super::format::Format;
use super::messages::ReadMessages;
use crate::api::Consistency;
use crate::api::Messages;
use crate::api::Query;
use crate::api::Range;
use crate::api::ReadError;
use crate::rpc;
use crate::rpc::messages::ReadRequest;
use crate::rpc::messages::WireError;

/// The decoding limit for a request: the words of a search, and a name.
const REQUEST_BYTES_MAX: usize = 8 * 1024;
/// The decoding limit for a response: one page, plus the memory of its messages.
const RESPONSE_BYTES_MAX: usize = 16 * 1024 * 1024;

/// Reads a channel's messages or state, for a node without a replica.
pub struct QueryMessages;

impl Request for QueryMessages {
    const KIND: u8 = 32;
    const LEVEL: u32 = CHANGES_LEVEL;
    type Body = Bincode<QueryRequest, REQUEST_BYTES_MAX>;
    type Response = ReadResult<Messages>;
}

/// The result of a read, with at most one page of messages.
pub struct ReadResult<T>(PhantomData<T>);

impl<T: Encode + Decode<()> + Send + 'static> Format for ReadResult<T> {
    type Value = Result<T, ReadError>;

    fn encode(result: &Self::Value) -> Bytes {
        let result = result
            .as_ref()
            .map_err(|error| WireError::from(error.clone()));
        codec::encode(&result).into()
    }

    fn decode(bytes: Bytes) -> Result<Self::Value, Rejection> {
        let result = Bincode::<Result<T, WireError>, RESPONSE_BYTES_MAX>::decode(bytes)?;
        Ok(result.map_err(ReadError::from))
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct QueryRequest {
    pub group: u64,
    pub is_linearizable: bool,
    pub query: Query,
    /// The user whose reactions are marked.
    pub reader: Option<String>,
}

impl QueryRequest {
    pub fn consistency(&self) -> Consistency {
        match self.is_linearizable {
            true => Consistency::Linearizable,
            false => Consistency::Stale,
        }
    }

    /// # Errors
    /// The peer's error, or `NoLeader` if the call fails.
    pub async fn send(&self, peer: &Peer) -> Result<Messages, ReadError> {
        match QueryMessages::call(peer, self, CLIENT_DEADLINE).await {
            Ok(result) => result,
            Err(rpc::Error::Unsupported(_)) => self.send_to_earlier_version(peer).await,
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
            | Query::RepliesBefore { .. }
            | Query::Search { .. }
            | Query::Reactions { .. }
            | Query::Timeline { .. }
            | Query::State { .. }
            | Query::ReplayAfterSnapshot { .. } => return Err(ReadError::NoLeader),
        };
        let response = ReadMessages::call(peer, &request, CLIENT_DEADLINE).await;
        let mut found = response.map_err(|error| call_failed(peer, &error))??;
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

fn call_failed(peer: &Peer, error: &rpc::Error) -> ReadError {
    tracing::debug!(node = peer.node(), %error, "a read did not reach another node");
    ReadError::NoLeader
}
