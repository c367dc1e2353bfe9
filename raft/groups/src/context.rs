//! The state that all components of a node share: options, store, transport, clocks and shutdown signals.

use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering;
use std::time::Duration;

use accord_consensus::UnopenedRows;
use accord_machine::Committed;
use accord_machine::DIRECTORY;
use accord_machine::directory::roster::NodeState;
use accord_runtime::beat::Beat;
use accord_storage::GroupId;
use accord_storage::Store;
use accord_transport::NodeId;
use accord_transport::Peer;
use accord_transport::Transport;
use tokio::sync::watch;
use tokio::time::Instant;

use crate::api::Delivery;
use crate::api::NodeOptions;
use crate::health::clocks::Clocks;
use crate::health::directory_lag::DirectoryLag;
use crate::health::disk_space::SpaceReports;
use crate::health::half_linked::HalfLinked;
use crate::health::halted::HaltedReplicas;
use crate::health::vitals::ReportTable;
use crate::roster::LocalRoster;

pub struct Context {
    pub options: NodeOptions,
    pub store: Store,
    pub delivery: Arc<dyn Delivery>,
    pub clocks: Arc<Clocks>,
    pub known_space: SpaceReports,
    pub directory_lag: DirectoryLag,
    pub half_linked: HalfLinked,
    pub halted: HaltedReplicas,
    pub vitals: ReportTable,
    pub stopping: watch::Sender<bool>,
    /// Also set when the node stops. Every write reads it, so it has no lock.
    draining: AtomicBool,
    pub roster: LocalRoster,
    started: Instant,
    /// The schedule that aligns periodic work.
    beat: Beat,
}

impl Context {
    pub fn new(
        options: NodeOptions,
        store: Store,
        roster: LocalRoster,
        delivery: Arc<dyn Delivery>,
    ) -> Arc<Context> {
        Arc::new(Context {
            clocks: Arc::new(Clocks::new(options.node)),
            options,
            store,
            delivery,
            known_space: SpaceReports::default(),
            directory_lag: DirectoryLag::default(),
            half_linked: HalfLinked::default(),
            halted: HaltedReplicas::default(),
            vitals: ReportTable::default(),
            stopping: watch::Sender::new(false),
            draining: AtomicBool::new(false),
            roster,
            started: Instant::now(),
            beat: Beat::process_wide().unwrap_or_else(|| Beat::new(Instant::now())),
        })
    }

    pub fn transport(&self) -> Option<&Transport> {
        self.roster.transport()
    }

    /// Returns a reader for the locally applied directory rows. It works even if the directory's replica is
    /// not open.
    pub fn directory_rows(&self) -> UnopenedRows {
        const { assert!(DIRECTORY.0 == accord_storage::CACHED_GROUP.0) };
        UnopenedRows::new(self.store.clone(), DIRECTORY)
    }

    pub fn node(&self) -> NodeId {
        self.options.node
    }

    /// Returns all nodes that may vote, sorted by id. A joining node is not among them, so that a node that never
    /// starts blocks nothing.
    pub fn nodes(&self) -> Vec<NodeId> {
        self.roster
            .view()
            .nodes(|state| state != NodeState::Joining)
    }

    /// Returns the number of replicas that each channel should have.
    pub fn replication(&self) -> usize {
        self.roster.view().replication as usize
    }

    pub fn peer(&self, node: NodeId) -> Option<Peer> {
        self.transport()?.peer(node)
    }

    /// Returns the other nodes among [`Context::nodes`].
    pub fn peers(&self) -> Vec<Peer> {
        let nodes = self.nodes().into_iter();
        nodes.filter_map(|node| self.peer(node)).collect()
    }

    pub fn is_up(&self, node: NodeId) -> bool {
        node == self.node() || self.peer(node).is_some_and(|peer| peer.is_up())
    }

    /// Whether a node is reachable and not recovering. A node that is recovering from the loss of its disk
    /// counts as down for all channels, and drives its own catch-up.
    pub fn is_available(&self, node: NodeId) -> bool {
        node == self.node() || self.peer(node).is_some_and(|peer| peer.is_available())
    }

    /// Whether a node is reachable and able to replicate the group.
    pub fn takes_part(&self, group: GroupId, node: NodeId) -> bool {
        let is_reachable = match group == DIRECTORY {
            true => self.is_up(node),
            false => self.is_available(node),
        };
        is_reachable && !self.has_halted(group, node)
    }

    /// Whether damage has stopped a node's replica. The group treats that node as if it were down.
    pub fn has_halted(&self, group: GroupId, node: NodeId) -> bool {
        match node == self.node() {
            true => self.store.is_halted(group),
            false => self.halted.contains(group, node),
        }
    }

    /// Whether a node has resigned because it is slow. Its followers replace it as if it were dead, but it
    /// still accepts entries.
    pub fn has_resigned(&self, node: NodeId) -> bool {
        match node == self.node() {
            true => self.vitals.has_resigned(),
            false => self.peer(node).is_some_and(|peer| peer.has_resigned()),
        }
    }

    /// Whether a node is eligible as the group's leader or as a candidate.
    pub fn may_lead(&self, group: GroupId, node: NodeId) -> bool {
        self.takes_part(group, node) && !self.has_resigned(node)
    }

    /// Returns the peers among `replicas` to read from. Slow nodes are included only if there are no others.
    pub fn readable(&self, group: GroupId, replicas: &[NodeId]) -> Vec<NodeId> {
        let mut nodes = replicas.to_vec();
        nodes.retain(|node| *node != self.node() && self.takes_part(group, *node));
        if nodes.iter().any(|node| !self.has_resigned(*node)) {
            nodes.retain(|node| !self.has_resigned(*node));
        }
        nodes
    }

    pub fn is_stopping(&self) -> bool {
        *self.stopping.borrow()
    }

    /// Whether this node has stopped accepting new work.
    pub fn is_draining(&self) -> bool {
        self.draining.load(Ordering::Acquire)
    }

    pub fn set_draining(&self) {
        self.draining.store(true, Ordering::Release);
    }

    pub fn set_stopping(&self) {
        self.set_draining();
        self.stopping.send_replace(true);
    }

    /// Returns the milliseconds since the node started, by the monotonic clock.
    pub fn now_ms(&self) -> u64 {
        u64::try_from(self.started.elapsed().as_millis()).unwrap_or(u64::MAX)
    }

    pub fn beat(&self) -> Beat {
        self.beat
    }

    /// Returns the next run time of periodic work that has just run: in about `length`, and in at least half
    /// of it.
    pub fn next_beat(&self, length: Duration) -> Instant {
        self.beat.next(length, Instant::now() + length / 2)
    }

    /// Delivers messages from a remote replica to this node's clients.
    pub fn deliver(&self, channel: GroupId, batch: Committed) {
        self.delivery.committed(channel, &Arc::new(batch));
        self.delivery.announce(channel);
    }

    /// Runs `work` until the node stops.
    pub async fn until_stopping<T>(&self, work: impl Future<Output = T>) {
        let mut stopping = self.stopping.subscribe();
        tokio::select! {
            biased;
            _ = stopping.wait_for(|stopping| *stopping) => {}
            _ = work => {}
        }
    }
}

/// Reads a fact that holds one integer.
///
/// # Errors
/// If the store cannot be read.
pub fn stored_number(store: &Store, name: &str) -> Result<Option<u64>, accord_storage::Error> {
    let bytes = store.fact(name)?.and_then(|bytes| bytes.try_into().ok());
    Ok(bytes.map(u64::from_le_bytes))
}
