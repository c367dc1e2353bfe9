//! The end of a request that the asking node holds. The other one is a [`Reply`](super::Reply).

use std::pin::Pin;
use std::task::{Context, Poll};

use bytes::Bytes;
use tokio::sync::oneshot;

pub(super) type CallResult = Result<Bytes, CallError>;

/// The statuses of an answer; a refusal's body is its text.
pub(super) const OK: u8 = 0;
pub(super) const REFUSED: u8 = 1;
/// There was an answer, but too much waited already to be written to the caller.
pub(super) const LOST: u8 = 2;

/// Why a call brought no answer, and what is known of the request.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum CallError {
    /// Certainly not sent.
    #[error("the link to the node is down")]
    Down,
    /// Not sent: as many bytes, frames or calls wait for this node as may.
    #[error("too much waits for the node already")]
    Full,
    /// It was sent or may have been, and the link broke, or the answer did not fit into the queue back to us; whether
    /// the request was carried out is unknown.
    #[error("the answer was lost on its way")]
    Lost,
    /// It was sent or may have been; whether it was or will be carried out is unknown.
    #[error("no answer came in time")]
    TimedOut,
    /// The answer is a refusal, or the request is larger than
    /// [`BODY_BYTES_MAX`](super::BODY_BYTES_MAX) and was not sent.
    #[error("refused: {0}")]
    Refused(String),
}

/// The answer to come. The request is sent whether or not this is polled. Dropping it withdraws a request that still
/// waits for credit, unless that is control traffic.
#[derive(Debug)]
pub struct Call(CallState);

#[derive(Debug)]
enum CallState {
    Ended(Option<CallResult>),
    Waiting(oneshot::Receiver<CallResult>),
}

impl Call {
    pub(super) fn waiting(answer: oneshot::Receiver<CallResult>) -> Self {
        Self(CallState::Waiting(answer))
    }

    pub(super) fn failed(error: CallError) -> Self {
        Self(CallState::Ended(Some(Err(error))))
    }
}

impl Future for Call {
    type Output = Result<Bytes, CallError>;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        match &mut self.0 {
            CallState::Ended(answer) => {
                Poll::Ready(answer.take().expect("not polled after it has ended"))
            }
            // A sender that was dropped without an answer was lost with its link.
            CallState::Waiting(answer) => Pin::new(answer)
                .poll(context)
                .map(|answer| answer.unwrap_or(Err(CallError::Lost))),
        }
    }
}
