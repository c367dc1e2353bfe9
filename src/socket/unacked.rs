//! Tracks the unacknowledged sends of one socket.
//!
//! Invariant: responses, including rejections, are returned in the order of the sends. A plain socket has no
//! nonces, so its client relies on that order to match responses to sends.

use std::collections::VecDeque;
use std::future::Future;
use std::pin::Pin;
use std::task::Context;
use std::task::Poll;
use std::task::Waker;

use accord_raft::Position;
use accord_raft::PostResult;
use accord_raft::WriteError;
use accord_raft::names::MessageBody;
use uuid::Uuid;

use crate::protocol::problem::Problem;
use crate::protocol::problem::RetryAdvice;

/// A queue of unacknowledged sends. `P` is the future for a post's result.
#[derive(Debug)]
pub struct Unacked<P> {
    sends: VecDeque<PendingSend<P>>,
    /// The total size of the pending message bodies.
    bytes: usize,
}

#[derive(Debug)]
struct PendingSend<P> {
    nonce: Option<String>,
    state: Progress<P>,
}

#[derive(Debug)]
enum Progress<P> {
    Refused(Problem),
    Waiting { sent: Sent, pending: P },
}

/// The fields of a pending message that its acknowledgement echoes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Sent {
    pub message: MessageBody,
    pub reply_to: Option<Uuid>,
}

/// The result of one send.
#[derive(Debug, PartialEq, Eq)]
pub struct Receipt {
    pub nonce: Option<String>,
    pub outcome: Result<(Position, Sent), Problem>,
}

impl<P> Unacked<P>
where
    P: Future<Output = PostResult> + Unpin,
{
    pub fn new() -> Unacked<P> {
        Unacked {
            sends: VecDeque::new(),
            bytes: 0,
        }
    }

    pub fn len(&self) -> usize {
        self.sends.len()
    }

    pub fn bytes(&self) -> usize {
        self.bytes
    }

    pub fn is_empty(&self) -> bool {
        self.sends.is_empty()
    }

    pub fn waiting(&mut self, nonce: Option<String>, sent: Sent, pending: P) {
        self.bytes += sent.message.as_str().len();
        self.sends.push_back(PendingSend {
            nonce,
            state: Progress::Waiting { sent, pending },
        });
    }

    pub fn refused(&mut self, nonce: Option<String>, problem: Problem) {
        self.sends.push_back(PendingSend {
            nonce,
            state: Progress::Refused(problem),
        });
    }

    /// Waits for the result of the oldest send. Never completes if the queue is empty. This method is cancel
    /// safe.
    pub async fn next(&mut self) -> Receipt {
        std::future::poll_fn(|context| self.poll_next(context)).await
    }

    /// Returns the result of the oldest send if it is ready. Does not register the task for a wakeup.
    pub fn try_next(&mut self) -> Option<Receipt> {
        match self.poll_next(&mut Context::from_waker(Waker::noop())) {
            Poll::Ready(answer) => Some(answer),
            Poll::Pending => None,
        }
    }

    pub fn poll_next(&mut self, context: &mut Context<'_>) -> Poll<Receipt> {
        let Some(first) = self.sends.front_mut() else {
            return Poll::Pending;
        };
        let result = match &mut first.state {
            Progress::Refused(_) => None,
            Progress::Waiting { pending, .. } => match Pin::new(pending).poll(context) {
                Poll::Ready(result) => Some(result),
                Poll::Pending => return Poll::Pending,
            },
        };
        let Some(PendingSend { nonce, state }) = self.sends.pop_front() else {
            return Poll::Pending;
        };
        if let Progress::Waiting { sent, .. } = &state {
            self.bytes -= sent.message.as_str().len();
        }
        let outcome = match (state, result) {
            (Progress::Refused(problem), _) => Err(problem),
            (Progress::Waiting { sent, .. }, Some(Ok(position))) => Ok((position, sent)),
            (Progress::Waiting { .. }, failed) => {
                let error = failed.and_then(Result::err);
                let error = error.unwrap_or(WriteError::OutcomeUnknown.into());
                Err(Problem::of_execute(
                    error,
                    RetryAdvice::of_nonce(nonce.as_deref()),
                ))
            }
        };
        Poll::Ready(Receipt { nonce, outcome })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures_util::FutureExt as _;
    use futures_util::future::BoxFuture;
    use tokio::sync::oneshot;

    type Pending = BoxFuture<'static, PostResult>;

    fn pending() -> (oneshot::Sender<PostResult>, Pending) {
        let (answer, answered) = oneshot::channel();
        (answer, answered.map(|result| result.unwrap()).boxed())
    }

    fn sent(message: &str) -> Sent {
        Sent {
            message: MessageBody::parse(message, usize::MAX).unwrap(),
            reply_to: None,
        }
    }

    const POSITION: Position = Position {
        seq: 1,
        timestamp_ms: 2,
        id: Uuid::from_u128(3),
        repeated: false,
    };

    #[tokio::test]
    async fn answers_keep_the_order_of_sends() {
        let mut unacked: Unacked<Pending> = Unacked::new();
        let (one, first) = pending();
        let (two, second) = pending();
        unacked.waiting(None, sent("a"), first);
        unacked.refused(Some("n".to_owned()), Problem::bad_request("No."));
        unacked.waiting(None, sent("b"), second);
        two.send(Err(WriteError::NoLeader.into())).unwrap();
        assert_eq!(unacked.try_next(), None);
        one.send(Ok(POSITION)).unwrap();
        let answer = unacked.next().await;
        assert_eq!(answer.outcome, Ok((POSITION, sent("a"))));
        let answer = unacked.try_next().unwrap();
        assert_eq!(answer.nonce.as_deref(), Some("n"));
        assert_eq!(answer.outcome, Err(Problem::bad_request("No.")));
        let answer = unacked.try_next().unwrap();
        let problem = Problem::of_write(WriteError::NoLeader, RetryAdvice::NotIdempotent);
        assert_eq!(answer.outcome, Err(problem));
        assert!(unacked.is_empty() && unacked.try_next().is_none());
    }
}
