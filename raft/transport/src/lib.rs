//! Request/response transport between the nodes of a cluster, over long-lived TCP connections.
//!
//! The crate is independent of Raft and storage, and treats bodies as opaque. It guarantees:
//!
//! - **One connection per ordered pair.** A dials B to send A's requests; B responds on that connection.
//! - **Order within a flow.** Requests of one flow ([`Traffic`]) are sent in call order, and
//!   [`Service::request`] receives them in that order, one at a time per connection. A node's new connection
//!   is served only after reading from its old one has stopped, so the order holds across reconnects.
//! - **Flow control.** Only about two round trips of data are in flight. The rest waits at the sender, where
//!   flows share the link by weight and expired requests are dropped (docs/adr/0034).
//! - **Elections do not wait for data.** Urgent requests (`frame::URGENT`) and their responses need no credit
//!   and skip the queue.
//! - **Every call completes**, and its error indicates whether the request may have run ([`CallError`]).
//! - **Peers are verified.** A connection carries requests only after the handshake has checked the protocol,
//!   cluster, node ids, settings and disk identity. Calls are possible only after the service has accepted
//!   the response to its [`Service::introduction`]. Both ends log the reason for a refusal.
//! - **Bounded resources.** Queues, frames, handshakes and log lines have named limits.
//!
//! Layout: `mailbox` holds the state that a connection shares with its callers; `link`, `handshake`, `dial`
//! and `accept` do the socket I/O; the other modules are pure.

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
use std::sync::{Arc, Mutex, PoisonError, RwLock, RwLockReadGuard};
use std::time::Duration;

use accord_runtime::Boxed;
use accord_runtime::TcpListener;
use accord_runtime::beat::Beat;
use accord_runtime::beat::WHEEL_SLOT;
use accord_runtime::boxed;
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

pub use call::{CallError, ResponseFuture};
pub use disk::{Admitted, Disk};
pub use frame::URGENT;
pub use frame::{BODY_BYTES_MAX, FRAME_BYTES_MAX};
pub use hello::{Reason, Refusal};
pub use liveness::{Reach, Sighting, View};
pub use mailbox::{CALLS_MAX, Unsent};
pub use outgoing::{LinkLoad, QUEUE_BYTES_MAX, QUEUE_FRAMES_MAX};
pub use peer::{BulkPermit, Peer};
pub use rejection::Rejection;
pub use reply::Reply;
pub use scheduler::Traffic;
pub use stats::{Refused, TransportStats};
pub use stream::{Duplex, Encryption, Stream};
pub use window::{Window, WindowLimits};

pub use accord_types::NodeId;

/// The transport configuration of one node.
#[derive(Clone, Debug)]
pub struct Config {
    /// The cluster's name; both ends of a connection must have the same one (at most 255 bytes).
    pub cluster: String,
    pub node: NodeId,
    pub disk: Disk,
    /// The settings that must match on all nodes, in readable form, for example `replication=3 nodes=1,2,3`
    /// (at most 4,096 bytes). See also [`Service::check_settings`] and [`Transport::set_fingerprint`].
    pub fingerprint: String,
    /// Port 0 picks a free port; see [`Transport::local_addr`].
    pub listen: SocketAddr,
    /// The encryption for links; `None` for plaintext.
    pub encryption: Option<Arc<dyn Encryption>>,
    /// The other nodes at startup. See [`Transport::set_peers`].
    pub peers: Vec<PeerAddress>,
    pub timing: Timing,
    /// The maximum number of bytes queued for one peer; at most [`QUEUE_BYTES_MAX`].
    pub queue_bytes_max: usize,
    /// The shared schedule for the periodic work of all links.
    pub beat: Beat,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PeerAddress {
    pub node: NodeId,
    /// `host:port`, resolved on every dial.
    pub addr: String,
}

/// The default ping interval. A node's other periodic work uses multiples of it, so that an idle node handles
/// everything in one wake-up.
pub const PING_EVERY: Duration = WHEEL_SLOT.saturating_mul(5);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Timing {
    /// The maximum interval between pings from the accepting node. All connections ping on the same beat. The
    /// dialling node may stay silent ten times as long.
    pub ping_every: Duration,
    /// The time without input after which the dialling node closes a connection; at least three times
    /// `ping_every`.
    pub silent_after: Duration,
    /// The bounds of the dial backoff, which doubles after each failure, with jitter.
    pub redial_min: Duration,
    pub redial_max: Duration,
    /// The time limit for connecting and completing the handshake, on either side.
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

/// A service's verdict on a peer's fingerprint.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Settings {
    /// The peer's fingerprint must equal this node's.
    MustBeEqual,
    Compatible,
}

/// The callbacks that the user of the transport implements.
pub trait Service: Send + Sync + 'static {
    /// Handles a request. Called in frame order, one at a time per connection, on the task that reads the
    /// connection: it must only enqueue, never block.
    ///
    /// The body shares its buffer (at most 64 KiB, or the frame itself if larger) with neighbouring frames.
    /// Copy any data that you keep for long.
    fn request(&self, from: NodeId, kind: u8, body: Bytes, reply: Reply);

    /// Checks the fingerprint in a peer's handshake. It may add an unknown peer with [`Transport::set_peers`].
    /// Must not block.
    ///
    /// # Errors
    /// Rejects the connection, and both nodes log the text.
    fn check_settings(&self, _node: NodeId, _fingerprint: &str) -> Result<Settings, Refusal> {
        Ok(Settings::MustBeEqual)
    }

    /// Reports that a peer refused this node's connection. Must not block.
    fn refused_by(&self, _node: NodeId, _reason: Reason) {}

    /// Reports that a peer dialled this node, and then refused it. Must not block.
    fn refused_by_dialler(&self, _node: NodeId, _reason: Reason) {}

    /// Checks that `disk` is the one on record for `node`, trusting it on first use. An error rejects the
    /// connection, and both nodes log its text.
    ///
    /// Runs once per handshake on a blocking thread, so it may write to disk. Two calls for the same node may
    /// run concurrently.
    fn admit(&self, node: NodeId, disk: Disk) -> Result<(), Rejection>;

    /// Whether a dialled node is told that [`Service::admit`] has refused its disk. It may then rejoin by itself, after
    /// which its former disk is refused for good.
    fn can_spare_disk(&self, _node: NodeId) -> Boxed<'static, bool> {
        boxed(std::future::ready(true))
    }

    /// Returns the kind and body of the first request on each outgoing link, or `None` to skip it. The
    /// request precedes [`Service::peer_up`] and all other calls.
    ///
    /// # Errors
    /// If the link must not come up now.
    fn introduction(&self) -> Result<Option<(u8, Bytes)>, Rejection> {
        Ok(None)
    }

    /// Validates the response to the introduction. An error closes the link. May block, like
    /// [`Service::admit`].
    fn introduced(
        &self,
        _node: NodeId,
        _answer: Result<Bytes, CallError>,
    ) -> Result<(), Rejection> {
        Ok(())
    }

    /// Reports that the outgoing link to `node` is ready for calls. Must not block.
    fn peer_up(&self, node: NodeId);

    /// Reports that the outgoing link broke or timed out. All pending calls have already failed with
    /// [`CallError::Lost`]. Called once per transition. Must not block.
    fn peer_down(&self, node: NodeId);
}

/// A node's links to all of its peers. Dropping it stops the transport without waiting for its tasks.
pub struct Transport {
    shared: Arc<Shared>,
    local_addr: SocketAddr,
    tasks: Mutex<Option<JoinSet<()>>>,
}

impl Transport {
    /// Binds the listener and starts dialling every peer, retrying with backoff until stopped. Must be called
    /// on a Tokio runtime.
    ///
    /// # Errors
    /// If the address cannot be bound, or the configuration is invalid (`InvalidInput`).
    pub async fn start(config: Config, service: Arc<dyn Service>) -> io::Result<Self> {
        check(&config).map_err(|text| io::Error::new(io::ErrorKind::InvalidInput, text))?;
        let listener = TcpListener::bind(config.listen).await?;
        let local_addr = listener.local_addr()?;
        let shared = Arc::new(Shared::new(config, service));
        let mut tasks = JoinSet::new();
        let accepting = accept::run(Arc::clone(&shared), listener);
        let state = Arc::clone(&shared);
        tasks.spawn(accord_runtime::boxed(vital::lifelong(
            "peer-accept",
            accepting,
            move || state.is_stopped(),
        )));
        let transport = Self {
            shared,
            local_addr,
            tasks: Mutex::new(Some(tasks)),
        };
        transport.set_peers(&transport.shared.config.peers);
        Ok(transport)
    }

    /// Replaces the set of peers. A node with several entries is dialled at each address in turn, and an entry
    /// for this node is ignored. The links of nodes without an entry close; all other links stay up. Must be
    /// called on a Tokio runtime.
    pub fn set_peers(&self, entries: &[PeerAddress]) {
        let shared = &self.shared;
        let mut addresses: BTreeMap<NodeId, Vec<String>> = BTreeMap::new();
        for entry in entries.iter().filter(|it| it.node != shared.config.node) {
            let known = addresses.entry(entry.node).or_default();
            if !known.contains(&entry.addr) {
                known.push(entry.addr.clone());
            }
        }
        let mut tasks = lock(&self.tasks);
        let Some(tasks) = tasks.as_mut() else {
            return;
        };
        while tasks.try_join_next().is_some() {}
        let mut peers = shared.peers.write().unwrap_or_else(PoisonError::into_inner);
        let mut dropped = peers.clone();
        dropped.retain(|node, _| !addresses.contains_key(node));
        peers.retain(|node, _| addresses.contains_key(node));
        for (node, addresses) in addresses {
            if let Some(peer) = peers.get(&node) {
                peer.set_addresses(addresses);
                continue;
            }
            let peer = Arc::new(PeerState::new(node, addresses, shared.config.node));
            peers.insert(node, Arc::clone(&peer));
            let dialling = dial::run(Arc::clone(shared), Arc::clone(&peer));
            let shared = Arc::clone(shared);
            let may_end = move || shared.is_stopped() || peer.is_dropped();
            tasks.spawn(accord_runtime::boxed(vital::lifelong(
                "peer-dial",
                dialling,
                may_end,
            )));
        }
        drop(peers);
        for (node, peer) in dropped {
            peer.drop_link();
            if let Some(incoming) = lock(&shared.incoming).get(&node) {
                incoming.mailbox.close();
            }
        }
    }

    /// Replaces the fingerprint that later handshakes send.
    pub fn set_fingerprint(&self, fingerprint: &str) {
        let fingerprint = hello::truncate_utf8(fingerprint, hello::FINGERPRINT_BYTES_MAX);
        fingerprint.clone_into(&mut lock(&self.shared.fingerprint));
    }

    pub fn local_addr(&self) -> SocketAddr {
        self.local_addr
    }

    /// Returns a handle for calls to `node`, or `None` if it is not a peer.
    pub fn peer(&self, node: NodeId) -> Option<Peer> {
        self.shared.peer(node).map(Peer::new)
    }

    /// Returns whether `node` can reach this node, even if the outgoing link is down. A frozen node's
    /// connection stays open for a while, so this requires recent input that arrived after the outgoing link
    /// was lost.
    pub fn has_incoming_link(&self, node: NodeId) -> bool {
        let timing = &self.shared.config.timing;
        let silence_max = timing.ping_every * CALLERS_SILENCE + timing.silent_after;
        let lost_at = self.shared.peer(node).and_then(|peer| peer.lost_at());
        let incoming = lock(&self.shared.incoming);
        let heard_at = incoming.get(&node).map(|it| it.mailbox.heard_at());
        heard_at.is_some_and(|at| at.elapsed() < silence_max && Some(at) > lost_at)
    }

    /// Returns the peers whose outgoing link is up, each with the nodes that it listed in its last ping.
    /// Changes are sent to peers immediately, without waiting for the next scheduled ping.
    pub fn alive(&self) -> View {
        let peers = self.shared.peers();
        let sightings = peers.values().filter_map(|peer| {
            let (node, sees) = (peer.node, peer.sees());
            peer.is_up().then_some(Sighting { node, sees })
        });
        View {
            node: self.shared.config.node,
            sightings: sightings.collect(),
        }
    }

    /// Returns a receiver that is notified whenever the result of [`Transport::alive`] changes.
    pub fn alive_changes(&self) -> watch::Receiver<u64> {
        self.shared.alive_changes.subscribe()
    }

    /// Closes every connection, including those in their introduction, so that all peers are validated again.
    pub fn reconnect(&self) {
        self.shared.reconnections.fetch_add(1, Ordering::SeqCst);
        self.shared.each_mailbox(|mailbox| mailbox.close());
    }

    pub fn stats(&self) -> TransportStats {
        self.shared.counters.read()
    }

    /// Closes every link and waits for all transport tasks to exit. Pending calls fail with
    /// [`CallError::Lost`], later ones with [`CallError::Down`]. Idempotent.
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

/// The state shared by all tasks of a transport.
struct Shared {
    config: Config,
    service: Arc<dyn Service>,
    fingerprint: Mutex<String>,
    peers: RwLock<BTreeMap<NodeId, Arc<PeerState>>>,
    /// The current incoming connection of each peer. A newer one replaces it.
    incoming: Mutex<BTreeMap<NodeId, Incoming>>,
    /// The nodes that this node lists in its pings.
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
        Self {
            fingerprint: Mutex::new(config.fingerprint.clone()),
            config,
            service,
            peers: RwLock::default(),
            incoming: Mutex::default(),
            sightings: Sightings::default(),
            alive_changes: watch::Sender::new(0),
            counters: Counters::default(),
            warnings: Mutex::default(),
            stopped: watch::Sender::new(false),
            reconnections: AtomicU64::new(0),
        }
    }

    fn peers(&self) -> RwLockReadGuard<'_, BTreeMap<NodeId, Arc<PeerState>>> {
        self.peers.read().unwrap_or_else(PoisonError::into_inner)
    }

    fn peer(&self, node: NodeId) -> Option<Arc<PeerState>> {
        self.peers().get(&node).cloned()
    }

    fn is_stopped(&self) -> bool {
        *self.stopped.borrow()
    }

    async fn until_stopped(&self) {
        // The sender lives as long as `self`, so this cannot fail.
        let _ = self.stopped.subscribe().wait_for(|stopped| *stopped).await;
    }

    /// Sets the stop flag, then closes the mailboxes. A task that registers a mailbox later checks the flag
    /// afterwards, so no mailbox stays open.
    fn stop(&self) {
        self.stopped.send_replace(true);
        self.each_mailbox(|mailbox| mailbox.close());
    }

    /// Recomputes the set of connected peers and sends it on every link. The lazy iterator runs under the
    /// set's lock, so concurrent updates cannot overwrite each other.
    fn sightings_changed(&self) {
        let peers = self.peers();
        let up = peers.values().filter(|peer| peer.is_up());
        self.sightings.set(up.map(|peer| peer.node));
        drop(peers);
        self.each_mailbox(|mailbox| mailbox.wake_link());
        self.alive_changed();
    }

    fn alive_changed(&self) {
        self.alive_changes.send_modify(|version| *version += 1);
    }

    fn each_mailbox(&self, act: impl Fn(&mailbox::Mailbox)) {
        self.peers()
            .values()
            .filter_map(|peer| peer.mailbox())
            .for_each(|mailbox| act(&mailbox));
        lock(&self.incoming)
            .values()
            .for_each(|incoming| act(&incoming.mailbox));
    }

    /// Rate-limits warnings: returns false if `text` was logged recently.
    fn should_warn(&self, text: &str) -> bool {
        lock(&self.warnings).allows(text, Instant::now())
    }
}

/// The maximum cluster size, which bounds a ping (8 KiB) and the number of transport tasks.
pub const NODES_MAX: usize = 1_024;

/// Validates the configuration. The error names the invalid setting.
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
    if timing.ping_every.is_zero() || timing.silent_after < timing.ping_every * 3 {
        return Err("silent_after must be at least three times ping_every".into());
    }
    if timing.redial_min.is_zero() || timing.redial_max < timing.redial_min {
        return Err("redial_min must be positive and at most redial_max".into());
    }
    Ok(())
}
