//! The handle for calls to a peer, and the peer state that persists across connections.

use std::fmt;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError, RwLock};
use std::time::Duration;

use accord_runtime::clock;
use accord_runtime::lock::lock;
use bytes::Bytes;
use tokio::sync::{Notify, OwnedMutexGuard, Semaphore, SemaphorePermit};
use tokio::time::Instant;

use super::call::{CallError, ResponseFuture};
use super::liveness::{Reach, WayBack};
use super::mailbox::{Mailbox, Unsent, Waiter};
use super::{LinkLoad, NodeId, Traffic};

/// The size bounds of a catch-up chunk: large enough to be worth a request, small enough to hold in memory.
const BULK_BYTES_MIN: usize = 64 << 10;
const BULK_BYTES_MAX: usize = 1 << 20;
/// The interval between checks for catch-up capacity. It is far shorter than the time to send one window.
const BULK_POLL: Duration = Duration::from_millis(5);
/// The maximum number of unanswered snapshot chunks to one peer, which keeps each in memory until it is written. They
/// make 8 MiB, which is enough for 80 MB/s at a round trip of 100 ms.
const SNAPSHOT_CHUNKS_MAX: usize = 16;

/// A permit to queue one catch-up chunk on a link. Hold it until the chunk is queued.
#[derive(Debug)]
pub struct BulkPermit {
    /// The maximum size of the chunk.
    pub bytes: usize,
    _turn: OwnedMutexGuard<()>,
}

/// A handle for calls to one other node; cheap to clone, valid across reconnects.
#[derive(Clone)]
pub struct Peer(Arc<PeerState>);

impl Peer {
    pub(super) fn new(state: Arc<PeerState>) -> Self {
        Self(state)
    }

    /// Creates a test peer that accepts every request and never responds.
    #[cfg(any(test, feature = "fuzzing"))]
    pub fn silent(node: NodeId) -> Self {
        let state = PeerState::new(node, Vec::new(), 0);
        state.went_up(Arc::new(Mailbox::new(true, super::QUEUE_BYTES_MAX)));
        Self(Arc::new(state))
    }

    /// Takes a test peer's link down.
    #[cfg(any(test, feature = "fuzzing"))]
    pub fn lose(&self) {
        if let Some(mailbox) = self.0.mailbox() {
            mailbox.shut_down();
        }
        self.0.went_down("a test".into());
    }

    /// Brings a test peer's link back up.
    #[cfg(any(test, feature = "fuzzing"))]
    pub fn find(&self) {
        self.0
            .went_up(Arc::new(Mailbox::new(true, super::QUEUE_BYTES_MAX)));
    }

    pub fn node(&self) -> NodeId {
        self.0.node
    }

    /// Returns whether the link is ready for calls.
    pub fn is_up(&self) -> bool {
        self.0.is_up()
    }

    /// Returns whether the peer can take part in channels: it is up, is not recovering from disk loss
    /// (docs/adr/0012), and its disk is not full.
    pub fn is_available(&self) -> bool {
        let is_out = |flag: &AtomicBool| flag.load(Ordering::Acquire);
        self.is_up() && !is_out(&self.0.recovers) && !is_out(&self.0.is_full)
    }

    /// Returns whether the peer is recovering from disk loss.
    pub fn recovers(&self) -> bool {
        self.0.recovers.load(Ordering::Acquire)
    }

    /// Records whether the peer is recovering, and returns the previous value.
    pub fn set_recovers(&self, recovers: bool) -> bool {
        self.0.recovers.swap(recovers, Ordering::AcqRel)
    }

    /// Records whether the peer's disk is too full for channel entries, and returns the previous value.
    pub fn set_full(&self, is_full: bool) -> bool {
        self.0.is_full.swap(is_full, Ordering::AcqRel)
    }

    /// Returns whether the peer has resigned: it is much slower than other nodes, which lead in its place.
    pub fn has_resigned(&self) -> bool {
        self.0.has_resigned.load(Ordering::Acquire)
    }

    /// Records whether the peer has resigned, and returns the previous value.
    pub fn set_resigned(&self, has_resigned: bool) -> bool {
        self.0.has_resigned.swap(has_resigned, Ordering::AcqRel)
    }

    /// Returns whether about a second of live data is queued for the link.
    pub fn is_congested(&self) -> bool {
        self.0.mailbox().is_some_and(|it| it.is_congested())
    }

    /// Waits until the link has capacity for catch-up, or is down. Permits are granted in FIFO order, and
    /// keep callers from reading the log faster than the link can send it.
    pub async fn acquire_bulk_permit(&self) -> BulkPermit {
        let turn = Arc::clone(&self.0.bulk_lock).lock_owned().await;
        loop {
            let mailbox = self.0.mailbox();
            if let Some(bytes) = mailbox.map_or(Some(0), |it| it.bulk_allowance()) {
                let bytes = bytes.clamp(BULK_BYTES_MIN, BULK_BYTES_MAX);
                return BulkPermit { bytes, _turn: turn };
            }
            accord_runtime::pause(BULK_POLL).await;
        }
    }

    /// Waits until this node may send another snapshot chunk to the peer. Hold the permit until the response arrives.
    /// Permits are granted in FIFO order.
    ///
    /// # Panics
    /// Never, because nothing closes the semaphore.
    pub async fn acquire_snapshot_permit(&self) -> SemaphorePermit<'_> {
        let permit = self.0.snapshot_chunks.acquire().await;
        permit.expect("nothing closes the semaphore")
    }

    /// Returns the link's load since the previous call, or `None` while it is down.
    pub fn take_load(&self) -> Option<LinkLoad> {
        Some(self.0.mailbox()?.take_load())
    }

    /// Queues a control request of at most [`BODY_BYTES_MAX`](super::BODY_BYTES_MAX) bytes. The call times
    /// out at most 20 ms after `deadline`, and its request is dropped if it still waits for credit.
    pub fn call(&self, kind: u8, body: Bytes, deadline: Duration) -> ResponseFuture {
        self.call_parts(
            Traffic::Control,
            kind,
            std::slice::from_ref(&body),
            deadline,
        )
    }

    /// Like [`Peer::call`], but for any traffic class. The body is given in parts, to avoid concatenating
    /// them.
    pub fn call_parts(
        &self,
        traffic: Traffic,
        kind: u8,
        parts: &[Bytes],
        deadline: Duration,
    ) -> ResponseFuture {
        let mailbox = self
            .0
            .mailbox
            .read()
            .unwrap_or_else(PoisonError::into_inner);
        match &*mailbox {
            Some(mailbox) => mailbox.call(traffic, kind, parts, deadline),
            None => ResponseFuture::failed(CallError::Down),
        }
    }

    /// Like [`Peer::call_parts`], but passes the result to the callback `then`. The callback runs on the link
    /// task, so it must be quick.
    ///
    /// # Errors
    /// If the request cannot be queued. `then` has not been called.
    pub fn call_then(
        &self,
        traffic: Traffic,
        kind: u8,
        parts: &[Bytes],
        deadline: Duration,
        then: impl FnOnce(Result<Bytes, CallError>) + Send + 'static,
    ) -> Result<(), Unsent> {
        let then = Waiter::Callback(Box::new(then));
        let mailbox = self
            .0
            .mailbox
            .read()
            .unwrap_or_else(PoisonError::into_inner);
        match &*mailbox {
            Some(mailbox) => mailbox.enqueue(traffic, kind, parts, deadline, then),
            None => Err(Unsent::new(CallError::Down, then)),
        }
    }

    /// Returns whether the peer can call this node. Meaningful only while the link is up.
    pub fn reach(&self) -> Reach {
        lock(&self.0.way_back).reach(Instant::now())
    }

    /// Returns the Unix time in milliseconds at which the link was lost or dialling began, or `None` while
    /// the link is up.
    pub fn away_since_ms(&self) -> Option<u64> {
        let since_ms = self.0.away_since_ms.load(Ordering::Acquire);
        (!self.is_up()).then_some(since_ms)
    }

    /// Returns the error from the last dial or lost link, or `None` while the link is up.
    pub fn last_error(&self) -> Option<String> {
        lock(&self.0.last_error).clone()
    }
}

impl fmt::Debug for Peer {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "Peer({})", self.0.node)
    }
}

pub(super) struct PeerState {
    pub(super) node: NodeId,
    /// The id of the local node.
    this_node: NodeId,
    /// The addresses to try, in order.
    addresses: Mutex<Vec<String>>,
    /// Whether the node is no longer a peer.
    is_dropped: AtomicBool,
    /// Interrupts the dial backoff when the peer connects to this node.
    pub(super) redial: Notify,
    /// The mailbox of the outgoing connection, while it is up.
    mailbox: RwLock<Option<Arc<Mailbox>>>,
    /// The nodes that the peer listed in its last ping on this connection.
    sees: Mutex<Option<Arc<[NodeId]>>>,
    /// Tracks, from those pings, whether the peer can reach this node.
    way_back: Mutex<WayBack>,
    last_error: Mutex<Option<String>>,
    /// See [`Peer::away_since_ms`].
    away_since_ms: AtomicU64,
    /// Whether the peer reports that it is recovering from disk loss.
    recovers: AtomicBool,
    /// Whether the peer reports that its disk is too full for channel entries.
    is_full: AtomicBool,
    has_resigned: AtomicBool,
    bulk_lock: Arc<tokio::sync::Mutex<()>>,
    snapshot_chunks: Semaphore,
    /// The time at which the outgoing link was last lost.
    lost_at: Mutex<Option<Instant>>,
}

impl PeerState {
    pub(super) fn new(node: NodeId, addresses: Vec<String>, this_node: NodeId) -> Self {
        Self {
            node,
            this_node,
            addresses: Mutex::new(addresses),
            is_dropped: AtomicBool::new(false),
            redial: Notify::new(),
            mailbox: RwLock::default(),
            sees: Mutex::default(),
            way_back: Mutex::new(WayBack::new(Instant::now())),
            last_error: Mutex::default(),
            away_since_ms: AtomicU64::new(clock::now_ms()),
            recovers: AtomicBool::new(false),
            is_full: AtomicBool::new(false),
            has_resigned: AtomicBool::new(false),
            bulk_lock: Arc::default(),
            snapshot_chunks: Semaphore::new(SNAPSHOT_CHUNKS_MAX),
            lost_at: Mutex::default(),
        }
    }

    pub(super) fn addresses(&self) -> Vec<String> {
        lock(&self.addresses).clone()
    }

    pub(super) fn set_addresses(&self, addresses: Vec<String>) {
        let mut known = lock(&self.addresses);
        if *known != addresses {
            *known = addresses;
            self.redial.notify_one();
        }
    }

    /// Closes the outgoing link permanently. The dialling task checks the flag after a link has come up, so no
    /// link stays open.
    pub(super) fn drop_link(&self) {
        self.is_dropped.store(true, Ordering::SeqCst);
        if let Some(mailbox) = self.mailbox() {
            mailbox.close();
        }
    }

    pub(super) fn is_dropped(&self) -> bool {
        self.is_dropped.load(Ordering::SeqCst)
    }

    pub(super) fn is_up(&self) -> bool {
        self.mailbox().is_some_and(|mailbox| mailbox.is_open())
    }

    pub(super) fn mailbox(&self) -> Option<Arc<Mailbox>> {
        self.mailbox
            .read()
            .unwrap_or_else(PoisonError::into_inner)
            .clone()
    }

    pub(super) fn went_up(&self, mailbox: Arc<Mailbox>) {
        *lock(&self.last_error) = None;
        *lock(&self.way_back) = WayBack::new(Instant::now());
        *self.mailbox.write().unwrap_or_else(PoisonError::into_inner) = Some(mailbox);
    }

    pub(super) fn went_down(&self, last_error: String) {
        *self.mailbox.write().unwrap_or_else(PoisonError::into_inner) = None;
        *lock(&self.sees) = None;
        *lock(&self.lost_at) = Some(Instant::now());
        self.away_since_ms.store(clock::now_ms(), Ordering::Release);
        self.failed(last_error);
    }

    pub(super) fn lost_at(&self) -> Option<Instant> {
        *lock(&self.lost_at)
    }

    pub(super) fn failed(&self, last_error: String) {
        *lock(&self.last_error) = Some(last_error);
    }

    pub(super) fn sees(&self) -> Option<Arc<[NodeId]>> {
        lock(&self.sees).clone()
    }

    /// Records the node list from a ping. Returns whether it changed.
    pub(super) fn said(&self, sees: Arc<[NodeId]>) -> bool {
        lock(&self.way_back).said(sees.contains(&self.this_node), Instant::now());
        let mut known = lock(&self.sees);
        let is_news = known.as_ref() != Some(&sees);
        *known = Some(sees);
        is_news
    }
}

#[cfg(test)]
mod tests {
    use std::pin::pin;
    use std::task::{Context, Waker};

    use super::*;

    #[tokio::test]
    async fn all_handles_of_a_peer_share_one_limit_on_snapshot_chunks() {
        let peer = Peer::silent(2);
        let (other, mut permits) = (peer.clone(), Vec::new());
        for _ in 0..SNAPSHOT_CHUNKS_MAX {
            permits.push(peer.acquire_snapshot_permit().await);
        }
        let mut next = pin!(other.acquire_snapshot_permit());
        let context = &mut Context::from_waker(Waker::noop());
        assert!(next.as_mut().poll(context).is_pending());
        drop(permits.pop());
        assert!(next.as_mut().poll(context).is_ready());
    }
}
