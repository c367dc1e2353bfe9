//! The requests that nodes send to each other.
//!
//! A request is a type that implements [`Request`]. Declare it beside its sender and its handler, and add one line to
//! the table in `node/peers.rs`. This folder declares only the requests whose senders are in several folders.

pub mod agenda;
pub mod feed;
pub mod format;
pub mod handlers;
pub mod messages;
pub mod positions;
pub mod query;
pub mod replica;

use std::time::Duration;

use accord_transport::CallError;
use accord_transport::Peer;
use accord_transport::Rejection;
use accord_transport::Traffic;
use futures_util::FutureExt;

use format::Format;

/// The timeout for a request made on behalf of a client.
pub const CLIENT_DEADLINE: Duration = Duration::from_secs(5);
/// The refusal of an unknown kind. Released versions send the same text, so it is part of the protocol.
pub(crate) const NO_SUCH_REQUEST: &str = "this node knows no such request";

pub type Body<R> = <<R as Request>::Body as Format>::Value;
pub type Response<R> = <<R as Request>::Response as Format>::Value;

/// One kind of peer request. Its number and its formats are part of the protocol, so they never change.
pub trait Request: Sized + 'static {
    /// The byte in the frame header: the next free number, with [`accord_transport::URGENT`] if the request must
    /// overtake queued ones.
    const KIND: u8;
    /// The feature level from which every node handles the request. Below it, the sender must expect
    /// [`Error::Unsupported`].
    const LEVEL: u32;
    /// Whether the sender must have introduced itself.
    const NEEDS_INTRODUCTION: bool = true;

    type Body: Format;
    type Response: Format;

    /// Queues the request at once. Dropping the future ignores the response.
    fn call(
        peer: &Peer,
        body: &Body<Self>,
        deadline: Duration,
    ) -> impl Future<Output = Result<Response<Self>, Error>> + Send + use<Self> {
        let response = peer.call(Self::KIND, Self::Body::encode(body), deadline);
        response.map(|response| match response {
            Ok(bytes) => Self::Response::decode(bytes).map_err(Error::Malformed),
            Err(CallError::Refused(why)) if why == NO_SUCH_REQUEST => {
                Err(Error::Unsupported(Self::LEVEL))
            }
            Err(error) => Err(Error::Call(error)),
        })
    }

    /// Queues the request if the link is up and has room, and ignores the response.
    fn notify(peer: &Peer, traffic: Traffic, body: &Body<Self>, deadline: Duration) {
        let body = [Self::Body::encode(body)];
        drop(peer.call_then(traffic, Self::KIND, &body, deadline, drop));
    }
}

#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error(transparent)]
    Call(#[from] CallError),
    #[error("the node runs a version before feature level {0}, which does not know this request")]
    Unsupported(u32),
    #[error("the response is malformed: {0}")]
    Malformed(Rejection),
}

impl Error {
    /// Whether the peer refused the request with this text.
    pub fn is_refusal(&self, text: &str) -> bool {
        matches!(self, Error::Call(CallError::Refused(why)) if why == text)
    }
}
