//! Passes the leader's append requests to this node's replica, in arrival order.

use std::pin::pin;
use std::sync::Arc;
use std::sync::OnceLock;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering;

use accord_consensus::AppendRequest;
use accord_consensus::FastAppend;
use accord_machine::directory;
use accord_runtime::vital;
use accord_transport::Rejection;
use accord_transport::Reply;
use bytes::Bytes;
use futures_util::FutureExt;
use futures_util::StreamExt;
use futures_util::stream;
use futures_util::stream::FuturesOrdered;
use tokio::sync::mpsc;
use tokio::sync::watch;

use super::Replica;
use super::handle::GroupHandle;
use super::handle::WeakGroupHandle;

/// The maximum number of append requests queued for one group. A leader has at most 32 in flight, and a new
/// leader adds as many again.
const WAITING_MAX: usize = 256;
/// The feature level from which a follower reports the end of its log with a conflict. Without that, the leader
/// searches its old entries, and halts if one of them is damaged.
const HINTS_LEVEL: u32 = 11;

/// An append request from a leader.
pub enum Append {
    /// An `AppendEntries` request from openraft.
    FullRaft(AppendRequest),
    Fast(FastAppend),
}

impl Append {
    /// Returns the index of the last non-blank entry. A new leader starts its term with a blank entry.
    pub(crate) fn last_payload_index(&self) -> Option<u64> {
        match self {
            Append::FullRaft(request) => accord_consensus::last_payload_index(request),
            Append::Fast(request) => request.last_payload_index(),
        }
    }

    /// Returns the payload of the last non-blank entry, unless that is a membership change.
    pub(crate) fn last_payload(&self) -> Option<&[u8]> {
        match self {
            Append::FullRaft(request) => accord_consensus::last_payload(request),
            Append::Fast(request) => request.last_payload(),
        }
    }

    /// Whether the request has no entries: it is a heartbeat or a commit notification.
    pub fn is_empty(&self) -> bool {
        match self {
            Append::FullRaft(request) => request.entries.is_empty(),
            Append::Fast(request) => request.is_empty(),
        }
    }
}

/// The append requests of one group that await a response.
#[derive(Default)]
pub(super) struct Appends {
    /// Created when the first request has to be queued.
    queue: OnceLock<mpsc::Sender<Queued>>,
    waiting: Arc<AtomicUsize>,
}

impl Appends {
    pub(super) fn is_empty(&self) -> bool {
        self.waiting.load(Ordering::Acquire) == 0
    }
}

/// A queued append request. Boxed because the channel allocates slots in blocks of 32.
type Queued = Box<(Append, Reply, AppendGuard)>;

/// Counts an append request as pending until dropped.
struct AppendGuard(Arc<AtomicUsize>);

impl AppendGuard {
    fn new(waiting: &Arc<AtomicUsize>) -> AppendGuard {
        waiting.fetch_add(1, Ordering::AcqRel);
        AppendGuard(Arc::clone(waiting))
    }
}

impl Drop for AppendGuard {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::AcqRel);
    }
}

impl GroupHandle {
    /// Passes an append request to the replica. Requests are processed in call order.
    pub fn append(&self, request: Append, reply: Reply) {
        self.record_contact();
        if !request.is_empty() {
            self.touch();
        }
        let Err(reply) = self.try_append_inline(&request, reply) else {
            return;
        };
        let queue = self.appends.queue.get_or_init(|| {
            let (sender, receiver) = mpsc::channel(WAITING_MAX);
            tokio::spawn(vital::task("appends", serve(self.downgrade(), receiver)));
            sender
        });
        self.mark_wanted();
        let turn = AppendGuard::new(&self.appends.waiting);
        if let Err(error) = queue.try_send(Box::new((request, reply, turn))) {
            let (_, reply, _) = *error.into_inner();
            reply.refuse("too many append requests wait for this group");
        }
    }

    /// Handles a fast-path request inline, without a task. Returns the reply handle if the replica is not
    /// open, earlier requests are queued, or the request needs full Raft.
    fn try_append_inline(&self, request: &Append, reply: Reply) -> Result<(), Reply> {
        let (Append::Fast(request), Some(replica)) = (request, self.replica_slot()) else {
            return Err(reply);
        };
        if !self.appends.is_empty() {
            return Err(reply);
        }
        let taken = replica.consensus.accept(request, reply, self.clone());
        taken.map_err(|(reply, _)| reply)
    }
}

/// Passes a group's queued append requests to its replica in order, and responds to each once it is durable.
///
/// The task holds a group handle only while it opens the replica. Queued requests keep the group awake.
async fn serve(group: WeakGroupHandle, mut requests: mpsc::Receiver<Queued>) {
    let mut next = requests.recv().await;
    while let Some(first) = next {
        let Some(handle) = group.upgrade() else {
            return;
        };
        let (opened, stopping) = (handle.replica().await, handle.ctx.stopping.subscribe());
        drop(handle);
        match opened {
            _ if *stopping.borrow() => return,
            Ok(replica) => pass_on(&group, replica, first, &mut requests, stopping).await,
            Err(error) => first.1.refuse(&error.to_string()),
        }
        next = requests.recv().await;
    }
}

/// Serves requests until the replica is released, the group closes, or the node stops.
async fn pass_on(
    group: &WeakGroupHandle,
    replica: Arc<Replica>,
    first: Queued,
    requests: &mut mpsc::Receiver<Queued>,
    mut stopping: watch::Receiver<bool>,
) {
    let mut released = replica.released();
    let mut ended = pin!(async {
        tokio::select! {
            biased;
            _ = stopping.wait_for(|stopping| *stopping) => {}
            _ = released.wait_for(|released| *released) => {}
        }
    });
    let mut requests =
        stream::iter([first]).chain(stream::poll_fn(|context| requests.poll_recv(context)));
    let mut in_flight = FuturesOrdered::new();
    loop {
        // Requests that wait for a fall back would resume out of order, so only one of them waits at a time.
        let in_flight_max = match replica.consensus.is_on_full_raft() {
            true => WAITING_MAX,
            false => 1,
        };
        tokio::select! {
            biased;
            () = &mut ended => return,
            request = requests.next(), if in_flight.len() < in_flight_max => match request.map(|it| *it) {
                Some((Append::FullRaft(request), reply, turn)) => {
                    let replica = Arc::clone(&replica);
                    let may_hint = group.upgrade().is_some_and(|it| has_hints(&it));
                    let answer = async move { replica.consensus.on_append(request, may_hint).await };
                    in_flight.push_back(async move { (answer.await, reply, turn) }.boxed());
                }
                Some((Append::Fast(request), reply, turn)) => {
                    if replica.consensus.may_return_as_follower(&request) {
                        // openraft must answer the earlier requests before it stops.
                        while let Some(answered) = in_flight.next().await {
                            respond(answered);
                        }
                        replica.consensus.return_as_follower(&request).await;
                    }
                    // An accepted request stops counting as queued, so that later requests can be handled
                    // inline.
                    let hold = group.upgrade();
                    if let Err((reply, _)) = replica.consensus.accept(&request, reply, hold) {
                        let replica = Arc::clone(&replica);
                        let answer = async move { replica.consensus.on_fast_append(&request).await };
                        in_flight.push_back(async move { (answer.await, reply, turn) }.boxed());
                    }
                }
                None => return,
            },
            Some(answered) = in_flight.next(), if !in_flight.is_empty() => respond(answered),
        }
    }
}

fn has_hints(group: &GroupHandle) -> bool {
    directory::level(&group.ctx.directory_rows()).is_ok_and(|level| level >= HINTS_LEVEL)
}

fn respond((answer, reply, _turn): (Result<Bytes, Rejection>, Reply, AppendGuard)) {
    match answer {
        Ok(body) => reply.ok(body),
        Err(why) => reply.refuse(&why.to_string()),
    }
}
