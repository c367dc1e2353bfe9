//! What leaders append to this node's replica, in the order in which it comes.

use std::sync::Arc;
use std::sync::OnceLock;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering;

use accord_consensus::AppendRequest;
use accord_consensus::FastAppend;
use accord_storage::vital;
use accord_transport::Reply;
use futures_util::FutureExt;
use futures_util::StreamExt;
use futures_util::stream::FuturesOrdered;
use tokio::sync::mpsc;

use super::handle::GroupHandle;
use super::handle::WeakGroupHandle;

/// Append requests that may wait for a group to open or to take them. The leader has at most 32
/// under way, and a new leader as many again.
const WAITING_MAX: usize = 256;

/// What a leader sends a follower.
pub(crate) enum Append {
    /// openraft's request.
    FullRaft(AppendRequest),
    Fast(FastAppend),
}

impl Append {
    /// The index of its last entry that is not blank. A new leader starts its term with a blank entry.
    pub(crate) fn last_payload_index(&self) -> Option<u64> {
        match self {
            Append::FullRaft(request) => accord_consensus::last_payload_index(request),
            Append::Fast(request) => request.last_payload_index(),
        }
    }

    /// It says nothing but that there is a leader, or what is committed.
    pub(crate) fn is_empty(&self) -> bool {
        match self {
            Append::FullRaft(request) => request.entries.is_empty(),
            Append::Fast(request) => request.is_empty(),
        }
    }
}

/// Those that are not answered yet.
#[derive(Default)]
pub(super) struct Appends {
    /// Made when one has to wait for the first time.
    queue: OnceLock<mpsc::Sender<Queued>>,
    waiting: Arc<AtomicUsize>,
}

impl Appends {
    pub(super) fn is_empty(&self) -> bool {
        self.waiting.load(Ordering::Acquire) == 0
    }
}

/// An append request that waits. A queue has places for 32 as soon as it has one, hence the box.
type Queued = Box<(Append, Reply, AppendGuard)>;

/// An append request's place among those that are not answered yet; given back when dropped.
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
    /// Hands an append request to the replica, in order of calls.
    pub(crate) fn append(&self, request: Append, reply: Reply) {
        self.note_contact();
        if !request.is_empty() {
            self.touch();
        }
        let Err(reply) = self.append_at_once(&request, reply) else {
            return;
        };
        let queue = self.appends.queue.get_or_init(|| {
            let (sender, receiver) = mpsc::channel(WAITING_MAX);
            tokio::spawn(vital::task("appends", serve(self.downgrade(), receiver)));
            sender
        });
        self.want();
        let turn = AppendGuard::new(&self.appends.waiting);
        if let Err(error) = queue.try_send(Box::new((request, reply, turn))) {
            let (_, reply, _) = *error.into_inner();
            reply.refuse("too many append requests wait for this group");
        }
    }

    /// Takes what a fast-path leader sends without a task, as nearly all of it comes: unless the replica is
    /// yet to be opened, or earlier requests wait.
    fn append_at_once(&self, request: &Append, reply: Reply) -> Result<(), Reply> {
        let (Append::Fast(request), Some(replica)) = (request, self.replica.get()) else {
            return Err(reply);
        };
        if !self.appends.is_empty() {
            return Err(reply);
        }
        let taken = replica.consensus.accept(request, reply, self.clone());
        taken.map_err(|(reply, _)| reply)
    }
}

/// Gives a group's append requests to its replica in order, answering each when it is on the disk.
///
/// It holds the group only while it opens it: what waits keeps it awake.
async fn serve(group: WeakGroupHandle, mut requests: mpsc::Receiver<Queued>) {
    let (replica, mut stopping) = loop {
        let Some(group) = group.upgrade() else {
            return;
        };
        let error = match group.replica().await {
            Ok(replica) => break (replica, group.ctx.stopping.subscribe()),
            Err(_) if group.ctx.is_stopping() => return,
            Err(error) => error,
        };
        drop(group);
        let Some(request) = requests.recv().await else {
            return;
        };
        let (_, reply, _turn) = *request;
        reply.refuse(&error.to_string());
    };
    let mut under_way = FuturesOrdered::new();
    loop {
        tokio::select! {
            biased;
            _ = stopping.wait_for(|stopping| *stopping) => return,
            request = requests.recv(), if under_way.len() < WAITING_MAX => match request.map(|it| *it) {
                Some((Append::FullRaft(request), reply, turn)) => {
                    let replica = Arc::clone(&replica);
                    let answer = async move { replica.consensus.on_append(request).await };
                    under_way.push_back(async move { (answer.await, reply, turn) }.boxed());
                }
                Some((Append::Fast(request), reply, turn)) => {
                    // Its turn ends when it is taken: what comes next need not stand in line then.
                    let hold = group.upgrade();
                    if let Err((reply, _)) = replica.consensus.accept(&request, reply, hold) {
                        let replica = Arc::clone(&replica);
                        let answer = async move { replica.consensus.on_fast_append(&request).await };
                        under_way.push_back(async move { (answer.await, reply, turn) }.boxed());
                    }
                }
                None => return,
            },
            Some((answer, reply, _turn)) = under_way.next(), if !under_way.is_empty() => match answer {
                Ok(body) => reply.ok(body),
                Err(why) => reply.refuse(&why.to_string()),
            },
        }
    }
}
