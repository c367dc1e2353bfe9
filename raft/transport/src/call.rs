//! The caller's side of a request. The server's side is a [`Reply`](super::Reply).

use std::pin::Pin;
use std::task::{Context, Poll};

use bytes::Bytes;
use tokio::sync::oneshot;

pub(super) type CallResult = Result<Bytes, CallError>;

/// Response statuses. The body of a `REFUSED` response is the error text.
pub(super) const OK: u8 = 0;
pub(super) const REFUSED: u8 = 1;
/// The response was dropped because the send queue was full, or because it waited there too long.
pub(super) const LOST: u8 = 2;

/// The reason that a call failed, which also indicates whether the request may have run.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum CallError {
    /// The request was not sent: the link is down.
    #[error("the link to the node is down")]
    Down,
    /// The request was not sent: the peer's queue is at its limit of bytes, frames or calls.
    #[error("the send queue for the node is full")]
    Full,
    /// The link broke, or the peer dropped the response from its send queue. The request may have run.
    #[error("the response was lost")]
    Lost,
    /// The deadline passed. The request may have run, or may still run.
    #[error("the request timed out")]
    TimedOut,
    /// The peer rejected the request, or the request exceeds [`BODY_BYTES_MAX`](super::BODY_BYTES_MAX) and
    /// was not sent.
    #[error("refused: {0}")]
    Refused(String),
}

/// A future for the response to a request. The request is sent even if the future is never polled. Dropping
/// the future cancels a request that still waits for credit, except for control traffic.
#[derive(Debug)]
pub struct ResponseFuture(ResponseState);

#[derive(Debug)]
enum ResponseState {
    Ended(Option<CallResult>),
    Waiting(oneshot::Receiver<CallResult>),
}

impl ResponseFuture {
    pub(super) fn waiting(answer: oneshot::Receiver<CallResult>) -> Self {
        Self(ResponseState::Waiting(answer))
    }

    pub(super) fn failed(error: CallError) -> Self {
        Self(ResponseState::Ended(Some(Err(error))))
    }
}

impl Future for ResponseFuture {
    type Output = Result<Bytes, CallError>;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        match &mut self.0 {
            ResponseState::Ended(answer) => Poll::Ready(
                answer
                    .take()
                    .expect("the future is not polled after completion"),
            ),
            // The sender is dropped without a result only when its link is lost.
            ResponseState::Waiting(answer) => Pin::new(answer)
                .poll(context)
                .map(|answer| answer.unwrap_or(Err(CallError::Lost))),
        }
    }
}
