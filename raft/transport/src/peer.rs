//! One other node: a handle for calls, and the state behind it that outlives connections.

use std::fmt;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError, RwLock};
use std::time::Duration;

use accord_runtime::clock;
use accord_runtime::lock::lock;
use bytes::Bytes;
use tokio::sync::{Notify, OwnedMutexGuard};
use tokio::time::Instant;

use super::call::{Call, CallError};
use super::liveness::{Reach, WayBack};
use super::mailbox::{Mailbox, Unsent, Waiter};
use super::{LinkLoad, NodeId, PeerAddress, Traffic};

/// Bounds of one piece of catch-up: large enough to be worth a request, small enough to hold in memory.
const BULK_BYTES_MIN: usize = 64 << 10;
const BULK_BYTES_MAX: usize = 1 << 20;
/// Between two checks whether the link has room for catch-up: far less than a window takes.
const BULK_POLL: Duration = Duration::from_millis(5);

/// The turn to queue one piece of catch-up on a link. Hold it until the piece is queued.
#[derive(Debug)]
pub struct BulkTurn {
    /// The size that the piece should have at most.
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

    /// A node that takes whatever it is asked and answers nothing.
    #[cfg(any(test, feature = "fuzzing"))]
    pub fn silent(node: NodeId) -> Self {
        let addr = String::new();
        let state = PeerState::new(&PeerAddress { node, addr }, 0);
        state.went_up(Arc::new(Mailbox::new(true, super::QUEUE_BYTES_MAX)));
        Self(Arc::new(state))
    }

    /// Ends the link to a node that was silent.
    #[cfg(any(test, feature = "fuzzing"))]
    pub fn lose(&self) {
        if let Some(mailbox) = self.0.mailbox() {
            mailbox.shut();
        }
        self.0.went_down("a test".into());
    }

    /// Reaches a node again that was lost.
    #[cfg(any(test, feature = "fuzzing"))]
    pub fn find(&self) {
        self.0
            .went_up(Arc::new(Mailbox::new(true, super::QUEUE_BYTES_MAX)));
    }

    pub fn node(&self) -> NodeId {
        self.0.node
    }

    /// Can calls be made now?
    pub fn is_up(&self) -> bool {
        self.0.is_up()
    }

    /// Is it up, and does it have its memory, and disk space for more? One that recovers from the loss of its disk
    /// takes part in no channel (docs/adr/0012), nor does one whose disk is full.
    pub fn is_whole(&self) -> bool {
        let is_out = |flag: &AtomicBool| flag.load(Ordering::Acquire);
        self.is_up() && !is_out(&self.0.recovers) && !is_out(&self.0.is_full)
    }

    /// Whether it recovers from the loss of its disk.
    pub fn recovers(&self) -> bool {
        self.0.recovers.load(Ordering::Acquire)
    }

    /// Notes whether it recovers; what was noted before.
    pub fn set_recovers(&self, recovers: bool) -> bool {
        self.0.recovers.swap(recovers, Ordering::AcqRel)
    }

    /// Notes whether its disk is too full for entries of channels; what was noted before.
    pub fn set_full(&self, is_full: bool) -> bool {
        self.0.is_full.swap(is_full, Ordering::AcqRel)
    }

    /// Whether it has declared itself much slower than its peers, so that they lead in its place.
    pub fn has_resigned(&self) -> bool {
        self.0.has_resigned.load(Ordering::Acquire)
    }

    /// Records whether it has resigned, and returns the previous value.
    pub fn set_resigned(&self, has_resigned: bool) -> bool {
        self.0.has_resigned.swap(has_resigned, Ordering::AcqRel)
    }

    /// Whether about a second of live data waits for the link.
    pub fn is_congested(&self) -> bool {
        self.0.mailbox().is_some_and(|it| it.is_congested())
    }

    /// Waits until the link has room for catch-up, or is down. Callers get their turns in order, so that data is
    /// read from the log no faster than the link takes it.
    pub async fn bulk_turn(&self) -> BulkTurn {
        let turn = Arc::clone(&self.0.bulk_turns).lock_owned().await;
        loop {
            let mailbox = self.0.mailbox();
            if let Some(bytes) = mailbox.map_or(Some(0), |it| it.bulk_allowance()) {
                let bytes = bytes.clamp(BULK_BYTES_MIN, BULK_BYTES_MAX);
                return BulkTurn { bytes, _turn: turn };
            }
            accord_runtime::pause(BULK_POLL).await;
        }
    }

    /// The use of the link since the last call; `None` while it is down.
    pub fn take_load(&self) -> Option<LinkLoad> {
        Some(self.0.mailbox()?.take_load())
    }

    /// Queues a control request. The call ends at most 20 ms after `deadline`; a request that has not left by then
    /// is dropped. A body has at most [`BODY_BYTES_MAX`](super::BODY_BYTES_MAX) bytes.
    pub fn call(&self, kind: u8, body: Bytes, deadline: Duration) -> Call {
        self.call_parts(
            Traffic::Control,
            kind,
            std::slice::from_ref(&body),
            deadline,
        )
    }

    /// As [`Peer::call`], for any traffic. The parts of the body are not copied together.
    pub fn call_parts(
        &self,
        traffic: Traffic,
        kind: u8,
        parts: &[Bytes],
        deadline: Duration,
    ) -> Call {
        let mailbox = self
            .0
            .mailbox
            .read()
            .unwrap_or_else(PoisonError::into_inner);
        match &*mailbox {
            Some(mailbox) => mailbox.call(traffic, kind, parts, deadline),
            None => Call::failed(CallError::Down),
        }
    }

    /// As [`Peer::call_parts`], without a task that waits: `then` is called with what it comes to, by the
    /// task that reads the answers of that node, so it must not take long.
    ///
    /// # Errors
    /// If it cannot be sent; `then` has not been called.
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

    /// Can it call this node? Only of interest while it is up.
    pub fn reach(&self) -> Reach {
        lock(&self.0.way_back).reach(Instant::now())
    }

    /// When the link to it was lost, or this node began to dial it, in Unix milliseconds; `None` while it is up.
    pub fn away_since_ms(&self) -> Option<u64> {
        let since_ms = self.0.away_since_ms.load(Ordering::Acquire);
        (!self.is_up()).then_some(since_ms)
    }

    /// Why the last dial failed, or the last link was lost; `None` while the link is up.
    pub fn trouble(&self) -> Option<String> {
        lock(&self.0.trouble).clone()
    }
}

impl fmt::Debug for Peer {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "Peer({})", self.0.node)
    }
}

pub(super) struct PeerState {
    pub(super) node: NodeId,
    /// Who dials it.
    this_node: NodeId,
    pub(super) addr: String,
    /// Cuts the dialling task's pause short: the other node has just made contact.
    pub(super) redial: Notify,
    /// Of the outgoing connection, while it is up.
    mailbox: RwLock<Option<Arc<Mailbox>>>,
    /// What the node said that it sees, on this connection.
    sees: Mutex<Option<Arc<[NodeId]>>>,
    /// What that means for its calls to this node.
    way_back: Mutex<WayBack>,
    trouble: Mutex<Option<String>>,
    /// See [`Peer::away_since_ms`].
    away_since_ms: AtomicU64,
    /// It has lost its disk and not recovered, by its own report.
    recovers: AtomicBool,
    /// It takes no entries of channels, by its own report.
    is_full: AtomicBool,
    has_resigned: AtomicBool,
    bulk_turns: Arc<tokio::sync::Mutex<()>>,
    /// When the last link to it was lost.
    lost_at: Mutex<Option<Instant>>,
}

impl PeerState {
    pub(super) fn new(peer: &PeerAddress, this_node: NodeId) -> Self {
        Self {
            node: peer.node,
            this_node,
            addr: peer.addr.clone(),
            redial: Notify::new(),
            mailbox: RwLock::default(),
            sees: Mutex::default(),
            way_back: Mutex::new(WayBack::new(Instant::now())),
            trouble: Mutex::default(),
            away_since_ms: AtomicU64::new(clock::now_ms()),
            recovers: AtomicBool::new(false),
            is_full: AtomicBool::new(false),
            has_resigned: AtomicBool::new(false),
            bulk_turns: Arc::default(),
            lost_at: Mutex::default(),
        }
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
        *lock(&self.trouble) = None;
        *lock(&self.way_back) = WayBack::new(Instant::now());
        *self.mailbox.write().unwrap_or_else(PoisonError::into_inner) = Some(mailbox);
    }

    pub(super) fn went_down(&self, trouble: String) {
        *self.mailbox.write().unwrap_or_else(PoisonError::into_inner) = None;
        *lock(&self.sees) = None;
        *lock(&self.lost_at) = Some(Instant::now());
        self.away_since_ms.store(clock::now_ms(), Ordering::Release);
        self.failed(trouble);
    }

    pub(super) fn lost_at(&self) -> Option<Instant> {
        *lock(&self.lost_at)
    }

    pub(super) fn failed(&self, trouble: String) {
        *lock(&self.trouble) = Some(trouble);
    }

    pub(super) fn sees(&self) -> Option<Arc<[NodeId]>> {
        lock(&self.sees).clone()
    }

    /// True if that is news.
    pub(super) fn said(&self, sees: Arc<[NodeId]>) -> bool {
        lock(&self.way_back).said(sees.contains(&self.this_node), Instant::now());
        let mut known = lock(&self.sees);
        let is_news = known.as_ref() != Some(&sees);
        *known = Some(sees);
        is_news
    }
}
