//! Tracks the unacknowledged sends and changes of one socket.
//!
//! Invariant: responses, including rejections, are returned in the order of the sends. A plain socket has no
//! nonces, so its client relies on that order to match responses to sends.

use std::collections::VecDeque;
use std::future::Future;
use std::pin::Pin;
use std::task::Context;
use std::task::Poll;
use std::task::Waker;
use std::task::ready;

use accord_raft::ChangeReceipt;
use accord_raft::PendingChange;
use accord_raft::Position;
use accord_raft::PostResult;
use futures_util::future::BoxFuture;

use crate::ops::change;
use crate::ops::post::Sent;
use crate::ops::state;
use crate::protocol::frames::SentChange;
use crate::protocol::problem::Problem;
use crate::protocol::problem::RetryAdvice;

/// A queue of unacknowledged sends. `P` is the future for a post's result.
pub struct Unacked<P> {
    sends: VecDeque<PendingSend<P>>,
    /// The total size of the pending message bodies.
    bytes: usize,
}

struct PendingSend<P> {
    nonce: Option<String>,
    bytes: usize,
    state: Progress<P>,
}

enum Progress<P> {
    Refused(Problem),
    Waiting {
        sent: Sent,
        pending: P,
    },
    Changing {
        sent: SentChange,
        pending: PendingChange,
    },
    Transacting(PendingTransaction),
}

type PendingTransaction = BoxFuture<'static, Result<state::Committed, Problem>>;

/// A write that is durable on a majority.
#[derive(Debug, PartialEq, Eq)]
pub enum Written {
    Post(Position, Sent),
    Change(ChangeReceipt, SentChange),
    Transaction(Box<state::Committed>),
}

/// The result of one send.
#[derive(Debug, PartialEq, Eq)]
pub struct Receipt {
    pub nonce: Option<String>,
    pub outcome: Result<Written, Problem>,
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
        self.push(
            nonce,
            sent.text_bytes(),
            Progress::Waiting { sent, pending },
        );
    }

    /// Adds a change whose texts have `bytes` bytes.
    pub fn changing(
        &mut self,
        nonce: Option<String>,
        bytes: usize,
        sent: SentChange,
        pending: PendingChange,
    ) {
        self.push(nonce, bytes, Progress::Changing { sent, pending });
    }

    /// Adds a transaction whose texts have `bytes` bytes.
    pub fn transacting(
        &mut self,
        nonce: Option<String>,
        bytes: usize,
        pending: PendingTransaction,
    ) {
        self.push(nonce, bytes, Progress::Transacting(pending));
    }

    pub fn refused(&mut self, nonce: Option<String>, problem: Problem) {
        self.push(nonce, 0, Progress::Refused(problem));
    }

    fn push(&mut self, nonce: Option<String>, bytes: usize, state: Progress<P>) {
        self.bytes += bytes;
        self.sends.push_back(PendingSend {
            nonce,
            bytes,
            state,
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
        let outcome = match &mut first.state {
            Progress::Refused(problem) => Err(problem.clone()),
            Progress::Waiting { sent, pending } => match ready!(Pin::new(pending).poll(context)) {
                Ok(position) => Ok(Written::Post(position, sent.clone())),
                Err(error) => Err(Problem::of_execute(
                    error,
                    RetryAdvice::of_nonce(first.nonce.as_deref()),
                )),
            },
            Progress::Changing { sent, pending } => ready!(pending.as_mut().poll(context))
                .map(|changed| Written::Change(changed, *sent))
                .map_err(change::problem_of),
            Progress::Transacting(pending) => ready!(pending.as_mut().poll(context))
                .map(|committed| Written::Transaction(Box::new(committed))),
        };
        let nonce = first.nonce.take();
        self.bytes -= first.bytes;
        self.sends.pop_front();
        Poll::Ready(Receipt { nonce, outcome })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use accord_raft::WriteError;
    use accord_raft::names::MessageBody;
    use futures_util::FutureExt as _;
    use futures_util::future::BoxFuture;
    use tokio::sync::oneshot;
    use uuid::Uuid;

    type Pending = BoxFuture<'static, PostResult>;

    fn pending() -> (oneshot::Sender<PostResult>, Pending) {
        let (answer, answered) = oneshot::channel();
        (answer, answered.map(|result| result.unwrap()).boxed())
    }

    fn sent(message: &str) -> Sent {
        Sent {
            message: MessageBody::parse(message, usize::MAX).unwrap(),
            reply_to: None,
            extras: None,
            calls_agent: false,
        }
    }

    const POSITION: Position = Position {
        seq: 1,
        timestamp_ms: 2,
        id: Uuid::from_u128(3),
        repeated: false,
        stored: None,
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
        assert_eq!(answer.outcome, Ok(Written::Post(POSITION, sent("a"))));
        let answer = unacked.try_next().unwrap();
        assert_eq!(answer.nonce.as_deref(), Some("n"));
        assert_eq!(answer.outcome, Err(Problem::bad_request("No.")));
        let answer = unacked.try_next().unwrap();
        let problem = Problem::of_write(WriteError::NoLeader, RetryAdvice::NotIdempotent);
        assert_eq!(answer.outcome, Err(problem));
        assert!(unacked.is_empty() && unacked.try_next().is_none());
    }
}
