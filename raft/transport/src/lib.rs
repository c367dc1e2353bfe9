//! The links between the nodes of one cluster: requests and answers over long-lived TCP connections.
//!
//! It knows nothing of Raft, of storage, or of what a body means. What it promises:
//!
//! - **One connection per ordered pair.** A dials B for A's requests; B answers on that connection.
//! - **Order within a flow.** Requests of one flow ([`Traffic`]) leave in the order of their calls, and
//!   [`Service::request`] is called in that order, one call at a time per connection. A newer connection of the
//!   same node is served only after the reading of the older one has ended, so the order holds across reconnects.
//! - **Flow control.** Only about two round trips of data are in flight. The rest waits at the sender, where flows
//!   share the link by weight and expired requests are dropped (docs/adr/0034).
//! - **Elections do not wait for data.** Urgent requests (`frame::URGENT`) and their answers need no credit, and
//!   leave before all others that wait.
//! - **Every call ends**, and its error says whether the request can have happened ([`CallError`]).
//! - **Nobody talks to a stranger.** A connection carries requests only after both ends have agreed
//!   on protocol, cluster, node ids, settings and storage identity, and calls only after the user of the
//!   transport has made a first one and is content with its answer ([`Service::introduction`]). A refusal is a
//!   sentence, logged on both ends.
//! - **Nothing grows without bound**: queues, frames, handshakes and log lines have named limits.
//!
//! Layout: `mailbox` is what a connection shares with its users; `link`, `handshake`, `dial` and `accept` do the
//! sockets; the other modules are pure.

mod accept;
mod call;
mod calls;
pub mod codec;
mod credit;
mod dial;
mod disk;
mod fragments;
mod frame;
#[cfg(any(test, feature = "fuzzing"))]
pub mod fuzzing;
mod handshake;
mod hello;
mod link;
mod liveness;
mod mailbox;
mod outgoing;
mod peer;
mod rejection;
mod reply;
mod scheduler;
mod send_queue;
mod stats;
mod stream;
mod window;

#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::io;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use accord_runtime::TcpListener;
use accord_runtime::beat::Beat;
use accord_runtime::beat::WHEEL_SLOT;
use accord_runtime::lock::lock;
use accord_runtime::vital;
use bytes::Bytes;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::Instant;

use accept::Incoming;
use liveness::{CALLERS_SILENCE, LogLimit, Sightings};
use peer::PeerState;
use stats::Counters;

pub use call::{Call, CallError};
pub use disk::{Admitted, Disk};
pub use frame::URGENT;
pub use frame::{BODY_BYTES_MAX, FRAME_BYTES_MAX};
pub use hello::Reason;
pub use liveness::{Reach, Sighting, View};
pub use mailbox::{CALLS_MAX, Unsent};
pub use outgoing::{LinkLoad, QUEUE_BYTES_MAX, QUEUE_FRAMES_MAX};
pub use peer::{BulkTurn, Peer};
pub use rejection::Rejection;
pub use reply::Reply;
pub use scheduler::Traffic;
pub use stats::{Refused, TransportStats};
pub use stream::{Duplex, Encryption, Stream};
pub use window::{Window, WindowLimits};

/// The number of a node, the same in every node's configuration.
pub type NodeId = u64;

/// What one node must know to talk to the others.
#[derive(Clone, Debug)]
pub struct Config {
    /// The cluster's name; both ends of a connection must have the same one (at most 255 bytes).
    pub cluster: String,
    pub node: NodeId,
    pub disk: Disk,
    /// The settings that must agree, as an operator would read them, for example
    /// `replication=3 nodes=1,2,3` (at most 4,096 bytes).
    pub fingerprint: String,
    /// Port 0 picks a free port; see [`Transport::local_addr`].
    pub listen: SocketAddr,
    /// What links are encrypted with, if they are.
    pub encryption: Option<Arc<dyn Encryption>>,
    /// The other nodes. An entry for `node` itself is ignored.
    pub peers: Vec<PeerAddress>,
    pub timing: Timing,
    /// Most bytes that wait for one peer; at most [`QUEUE_BYTES_MAX`].
    pub queue_bytes_max: usize,
    /// The moments at which all links do what they do in time.
    pub beat: Beat,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PeerAddress {
    pub node: NodeId,
    /// `host:port`, resolved anew at each dial.
    pub addr: String,
}

/// Between two pings of a connection. What else a node does from time to time has periods that are
/// multiples of it, so that an idle node wakes up once for all.
pub const PING_EVERY: Duration = WHEEL_SLOT.saturating_mul(5);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Timing {
    /// Each connection carries a ping of the node that accepted it at least this often, all of them at the
    /// same moments; the one that dialled it may be silent ten times as long.
    pub ping_every: Duration,
    /// A connection from which nothing came for so long is closed by the node that dialled it; at least
    /// three `ping_every`.
    pub silent_after: Duration,
    /// Bounds of the pause between two dials; it doubles from one failure to the next, with jitter.
    pub redial_min: Duration,
    pub redial_max: Duration,
    /// Connecting and agreeing must be done within this time, on either side.
    pub handshake_timeout: Duration,
}

impl Default for Timing {
    fn default() -> Self {
        Self {
            ping_every: PING_EVERY,
            silent_after: Duration::from_secs(1),
            redial_min: Duration::from_millis(50),
            redial_max: Duration::from_secs(1),
            handshake_timeout: Duration::from_secs(3),
        }
    }
}

/// What the transport asks of its user.
pub trait Service: Send + Sync + 'static {
    /// A request came. Called in frame order, one call at a time per connection, on the task that
    /// reads the connection: it must only enqueue, never block.
    ///
    /// The body shares its buffer (at most 64 KiB, or the frame itself if larger) with the frames
    /// that came with it: copy what you keep for long.
    fn request(&self, from: NodeId, kind: u8, body: Bytes, reply: Reply);

    /// Is `disk` the one that the cluster knows as `node`'s? Trust on first use belongs here; an
    /// error refuses the connection with that text, on both sides. May block for a disk write: it is
    /// called on a thread made for that, once per handshake, possibly for one node twice at once.
    fn admit(&self, node: NodeId, disk: Disk) -> Result<(), Rejection>;

    /// The first request on each outgoing link, before [`Service::peer_up`] and any other call: its kind and
    /// its body. `None` if there is nothing to say.
    ///
    /// # Errors
    /// Why there is to be no link now.
    fn introduction(&self) -> Result<Option<(u8, Bytes)>, Rejection> {
        Ok(None)
    }

    /// What came of it; an error ends the link. May block as [`Service::admit`] may.
    fn introduced(
        &self,
        _node: NodeId,
        _answer: Result<Bytes, CallError>,
    ) -> Result<(), Rejection> {
        Ok(())
    }

    /// Calls to this node can be made from now on. Must not block.
    fn peer_up(&self, node: NodeId);

    /// The outgoing link was lost or fell silent; every call that was under way has ended with
    /// [`CallError::Lost`]. One call per transition. Must not block.
    fn peer_down(&self, node: NodeId);
}

/// One node's end of all its links. Dropping it stops it too, without waiting.
pub struct Transport {
    shared: Arc<Shared>,
    local_addr: SocketAddr,
    tasks: Mutex<Option<JoinSet<()>>>,
}

impl Transport {
    /// Binds, listens, and dials every peer for ever, with back-off. Must be called on a tokio
    /// runtime.
    ///
    /// # Errors
    /// The address cannot be bound, or the configuration contradicts itself (`InvalidInput`).
    pub async fn start(config: Config, service: Arc<dyn Service>) -> io::Result<Self> {
        check(&config).map_err(|text| io::Error::new(io::ErrorKind::InvalidInput, text))?;
        let listener = TcpListener::bind(config.listen).await?;
        let local_addr = listener.local_addr()?;
        let shared = Arc::new(Shared::new(config, service));
        let mut tasks = JoinSet::new();
        let is_stopped = || {
            let shared = Arc::clone(&shared);
            move || shared.is_stopped()
        };
        let accepting = accept::run(Arc::clone(&shared), listener);
        tasks.spawn(vital::lifelong("peer-accept", accepting, is_stopped()));
        for peer in shared.peers.values() {
            let dialling = dial::run(Arc::clone(&shared), Arc::clone(peer));
            tasks.spawn(vital::lifelong("peer-dial", dialling, is_stopped()));
        }
        Ok(Self {
            shared,
            local_addr,
            tasks: Mutex::new(Some(tasks)),
        })
    }

    pub fn local_addr(&self) -> SocketAddr {
        self.local_addr
    }

    /// A handle for calls to this node; `None` if it is not in the configuration.
    pub fn peer(&self, node: NodeId) -> Option<Peer> {
        self.shared
            .peers
            .get(&node)
            .map(|state| Peer::new(Arc::clone(state)))
    }

    /// Whether this node reaches us, which it may while we cannot reach it. The connection of a frozen node stays
    /// open for a while, so the node must have sent something lately, and since our link to it was lost.
    pub fn is_called_by(&self, node: NodeId) -> bool {
        let timing = &self.shared.config.timing;
        let silence_max = timing.ping_every * CALLERS_SILENCE + timing.silent_after;
        let lost_at = self.shared.peers.get(&node).and_then(|peer| peer.lost_at());
        let incoming = lock(&self.shared.incoming);
        let heard_at = incoming.get(&node).map(|it| it.mailbox.heard_at());
        heard_at.is_some_and(|at| at.elapsed() < silence_max && Some(at) > lost_at)
    }

    /// Which nodes we see now (their outgoing link is up), and which nodes each of them said in its last ping that it
    /// sees. A change is sent to the others at once, not with the next due ping.
    pub fn alive(&self) -> View {
        let sightings = self.shared.peers.values().filter_map(|peer| {
            let (node, sees) = (peer.node, peer.sees());
            peer.is_up().then_some(Sighting { node, sees })
        });
        View {
            node: self.shared.config.node,
            sightings: sightings.collect(),
        }
    }

    /// Changes whenever [`Transport::alive`] would answer something new.
    pub fn alive_changes(&self) -> watch::Receiver<u64> {
        self.shared.alive_changes.subscribe()
    }

    /// Closes every connection, also those that are being introduced, so that all nodes are judged again.
    pub fn reconnect(&self) {
        self.shared.reconnections.fetch_add(1, Ordering::SeqCst);
        self.shared.each_mailbox(|mailbox| mailbox.close());
    }

    pub fn stats(&self) -> TransportStats {
        self.shared.counters.read()
    }

    /// Closes every link and waits until no task of the transport runs. Calls under way end with
    /// [`CallError::Lost`], later ones with [`CallError::Down`]. Can be called again.
    pub async fn stop(&self) {
        self.shared.stop();
        let tasks = lock(&self.tasks).take();
        if let Some(mut tasks) = tasks {
            while tasks.join_next().await.is_some() {}
        }
    }
}

impl Drop for Transport {
    fn drop(&mut self) {
        self.shared.stop();
    }
}

/// What all tasks of one transport share.
struct Shared {
    config: Config,
    service: Arc<dyn Service>,
    peers: BTreeMap<NodeId, Arc<PeerState>>,
    /// The connection that serves each dialling node; a newer one replaces it.
    incoming: Mutex<BTreeMap<NodeId, Incoming>>,
    /// What our pings say.
    sightings: Sightings,
    alive_changes: watch::Sender<u64>,
    counters: Counters,
    warnings: Mutex<LogLimit>,
    stopped: watch::Sender<bool>,
    /// Counts the calls of [`Transport::reconnect`].
    reconnections: AtomicU64,
}

impl Shared {
    fn new(config: Config, service: Arc<dyn Service>) -> Self {
        let others = config.peers.iter().filter(|peer| peer.node != config.node);
        let peers = others
            .map(|peer| (peer.node, Arc::new(PeerState::new(peer, config.node))))
            .collect();
        Self {
            config,
            service,
            peers,
            incoming: Mutex::default(),
            sightings: Sightings::default(),
            alive_changes: watch::Sender::new(0),
            counters: Counters::default(),
            warnings: Mutex::default(),
            stopped: watch::Sender::new(false),
            reconnections: AtomicU64::new(0),
        }
    }

    fn is_stopped(&self) -> bool {
        *self.stopped.borrow()
    }

    async fn until_stopped(&self) {
        // The sender lives as long as `self`; were it gone, that would be the end too.
        let _ = self.stopped.subscribe().wait_for(|stopped| *stopped).await;
    }

    /// The flag first, then the mailboxes: a task that registers a mailbox later looks at the flag after that.
    fn stop(&self) {
        self.stopped.send_replace(true);
        self.each_mailbox(|mailbox| mailbox.close());
    }

    /// The set of nodes that we see has changed: send it on every link now. The set is read while it is being
    /// replaced, under a lock, so that of two changes at once none is undone.
    fn sightings_changed(&self) {
        let up = self
            .peers
            .values()
            .filter(|peer| peer.is_up())
            .map(|peer| peer.node);
        self.sightings.set(up);
        self.each_mailbox(|mailbox| mailbox.nudge());
        self.alive_changed();
    }

    fn alive_changed(&self) {
        self.alive_changes.send_modify(|version| *version += 1);
    }

    fn each_mailbox(&self, act: impl Fn(&mailbox::Mailbox)) {
        self.peers
            .values()
            .filter_map(|peer| peer.mailbox())
            .for_each(|mailbox| act(&mailbox));
        lock(&self.incoming)
            .values()
            .for_each(|incoming| act(&incoming.mailbox));
    }

    /// Should this be logged, or was it said just now?
    fn may_warn(&self, text: &str) -> bool {
        lock(&self.warnings).allows(text, Instant::now())
    }
}

/// Most nodes of one cluster: bounds a ping (8 KiB) and the tasks of one transport.
pub const NODES_MAX: usize = 1_024;

/// # Errors
/// Which setting cannot be used, in a sentence.
fn check(config: &Config) -> Result<(), Rejection> {
    let timing = &config.timing;
    if config.cluster.len() > hello::CLUSTER_BYTES_MAX {
        return Err(format!(
            "the cluster's name is longer than {} bytes",
            hello::CLUSTER_BYTES_MAX
        )
        .into());
    }
    if config.fingerprint.len() > hello::FINGERPRINT_BYTES_MAX {
        return Err(format!(
            "the fingerprint is longer than {} bytes",
            hello::FINGERPRINT_BYTES_MAX
        )
        .into());
    }
    if config.peers.len() > NODES_MAX {
        return Err(format!("a cluster has at most {NODES_MAX} nodes").into());
    }
    let mut nodes: Vec<NodeId> = config.peers.iter().map(|peer| peer.node).collect();
    nodes.sort_unstable();
    if let Some(twice) = nodes.windows(2).find(|pair| pair[0] == pair[1]) {
        return Err(format!("node {} is named twice among the peers", twice[0]).into());
    }
    if timing.ping_every.is_zero() || timing.silent_after < timing.ping_every * 3 {
        return Err("silent_after must be at least three times ping_every".into());
    }
    if timing.redial_min.is_zero() || timing.redial_max < timing.redial_min {
        return Err("redial_max must be at least redial_min, and that more than nothing".into());
    }
    Ok(())
}
