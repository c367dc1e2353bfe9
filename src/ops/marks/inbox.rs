//! The responses to one socket's read marks.

use std::sync::Arc;
use std::sync::Mutex;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;
use std::task::Context;
use std::task::Poll;

use accord_raft::lock;
use futures_util::task::AtomicWaker;
use uuid::Uuid;

use crate::access::rights::Scope;
use crate::ops::me::Mailbox;
use crate::protocol::problem::Problem;

/// The maximum number of a socket's marks whose check waits for other nodes.
const CHECKS_MAX: usize = 16;

/// The response to a mark.
#[derive(Debug)]
pub struct Reply {
    pub channel: Uuid,
    pub nonce: Option<String>,
    /// The durable mark, or a problem with the scope for the audit log.
    pub outcome: Result<u64, Box<(Problem, Scope)>>,
}

/// Holds at most one reply for each mark in the merger or in a check. A socket that cannot write reads no more marks.
#[derive(Debug, Default)]
pub struct Inbox {
    replies: Mutex<Vec<Reply>>,
    waker: AtomicWaker,
    checks: AtomicUsize,
    /// The mailbox of a socket with `me=true`.
    pub(super) mailbox: Option<Arc<Mailbox>>,
}

impl Inbox {
    pub fn new(mailbox: Option<Arc<Mailbox>>) -> Arc<Inbox> {
        Arc::new(Inbox {
            mailbox,
            ..Inbox::default()
        })
    }

    pub fn poll(&self, context: &Context<'_>) -> Poll<Vec<Reply>> {
        self.waker.register(context.waker());
        let replies = std::mem::take(&mut *lock(&self.replies));
        match replies.is_empty() {
            true => Poll::Pending,
            false => Poll::Ready(replies),
        }
    }

    pub(super) fn push(&self, reply: Reply) {
        lock(&self.replies).push(reply);
        self.waker.wake();
    }

    /// Counts a check until [`Inbox::end_check`]. Returns false at the limit.
    pub(super) fn begin_check(&self) -> bool {
        let more = |checks: usize| (checks < CHECKS_MAX).then_some(checks + 1);
        self.checks.fetch_update(Relaxed, Relaxed, more).is_ok()
    }

    pub(super) fn end_check(&self) {
        self.checks.fetch_sub(1, Relaxed);
    }
}
