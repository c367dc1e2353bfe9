//! What every part of a node may hold: its options, its store, its links, its clocks, and whether it stops.

use std::sync::Arc;
use std::sync::OnceLock;
use std::time::Duration;

use accord_consensus::UnopenedRows;
use accord_machine::Committed;
use accord_machine::DIRECTORY;
use accord_runtime::beat::Beat;
use accord_storage::GroupId;
use accord_storage::Store;
use accord_storage::vital;
use accord_transport::NodeId;
use accord_transport::Peer;
use accord_transport::Transport;
use tokio::sync::watch;
use tokio::time::Instant;

use crate::api::Delivery;
use crate::api::NodeOptions;
use crate::clocks::Clocks;
use crate::disk_space::known::KnownSpace;
use crate::leadership::half_linked::HalfLinked;
use crate::vitals::board::Board;

pub(crate) struct Context {
    pub(crate) options: NodeOptions,
    pub(crate) store: Store,
    pub(crate) delivery: Arc<dyn Delivery>,
    pub(crate) clocks: Arc<Clocks>,
    pub(crate) known_space: KnownSpace,
    pub(crate) half_linked: HalfLinked,
    pub(crate) vitals: Board,
    pub(crate) stopping: watch::Sender<bool>,
    pub(crate) draining: watch::Sender<bool>,
    transport: OnceLock<Transport>,
    started: Instant,
    /// What periodic work goes by.
    beat: Beat,
}

impl Context {
    pub(crate) fn new(
        options: NodeOptions,
        store: Store,
        delivery: Arc<dyn Delivery>,
    ) -> Arc<Context> {
        Arc::new(Context {
            clocks: Arc::new(Clocks::new(options.node)),
            options,
            store,
            delivery,
            known_space: KnownSpace::default(),
            half_linked: HalfLinked::default(),
            vitals: Board::default(),
            stopping: watch::Sender::new(false),
            draining: watch::Sender::new(false),
            transport: OnceLock::new(),
            started: Instant::now(),
            beat: Beat::of_runtime().unwrap_or_else(|| Beat::new(Instant::now())),
        })
    }

    /// Called once, when the links have been started.
    pub(crate) fn set_transport(&self, transport: Transport) {
        assert!(
            self.transport.set(transport).is_ok(),
            "a node has one transport"
        );
    }

    pub(crate) fn transport(&self) -> Option<&Transport> {
        self.transport.get()
    }

    /// Single rows of the directory as this node has applied it, whether or not its replica is open.
    pub(crate) fn directory_rows(&self) -> UnopenedRows {
        UnopenedRows::new(self.store.clone(), DIRECTORY)
    }

    pub(crate) fn node(&self) -> NodeId {
        self.options.node
    }

    /// All nodes, in the order of the configuration.
    pub(crate) fn nodes(&self) -> Vec<NodeId> {
        self.options
            .members
            .iter()
            .map(|member| member.node)
            .collect()
    }

    pub(crate) fn peer(&self, node: NodeId) -> Option<Peer> {
        self.transport()?.peer(node)
    }

    /// All other nodes.
    pub(crate) fn peers(&self) -> Vec<Peer> {
        let nodes = self.nodes().into_iter();
        nodes.filter_map(|node| self.peer(node)).collect()
    }

    pub(crate) fn is_up(&self, node: NodeId) -> bool {
        node == self.node() || self.peer(node).is_some_and(|peer| peer.is_up())
    }

    /// Whether a node can be reached that has its memory: one that recovers from the loss of its disk counts
    /// as gone for all channels, and catches up by itself.
    pub(crate) fn is_whole(&self, node: NodeId) -> bool {
        node == self.node() || self.peer(node).is_some_and(|peer| peer.is_whole())
    }

    /// Whether a node can be reached that does its part in the group.
    pub(crate) fn takes_part(&self, group: GroupId, node: NodeId) -> bool {
        match group == DIRECTORY {
            true => self.is_up(node),
            false => self.is_whole(node),
        }
    }

    /// Whether a node is slow, and its followers are to replace it as if it were dead. It still takes entries.
    pub(crate) fn has_resigned(&self, node: NodeId) -> bool {
        match node == self.node() {
            true => self.vitals.has_resigned(),
            false => self.peer(node).is_some_and(|peer| peer.has_resigned()),
        }
    }

    /// Whether a node counts as the group's leader, or as a candidate.
    pub(crate) fn may_lead(&self, group: GroupId, node: NodeId) -> bool {
        self.takes_part(group, node) && !self.has_resigned(node)
    }

    /// The other nodes among a group's replicas that should be asked for its data: a slow one only if there is no other.
    pub(crate) fn readable(&self, group: GroupId, replicas: &[NodeId]) -> Vec<NodeId> {
        let mut nodes = replicas.to_vec();
        nodes.retain(|node| *node != self.node() && self.takes_part(group, *node));
        if nodes.iter().any(|node| !self.has_resigned(*node)) {
            nodes.retain(|node| !self.has_resigned(*node));
        }
        nodes
    }

    pub(crate) fn is_stopping(&self) -> bool {
        *self.stopping.borrow()
    }

    /// Whether this node takes no new work any more.
    pub(crate) fn is_draining(&self) -> bool {
        self.is_stopping() || *self.draining.borrow()
    }

    /// Milliseconds since the node started, by a clock that never jumps.
    pub(crate) fn now_ms(&self) -> u64 {
        u64::try_from(self.started.elapsed().as_millis()).unwrap_or(u64::MAX)
    }

    pub(crate) fn beat(&self) -> Beat {
        self.beat
    }

    /// When periodic work that has just been done is to be done again: after about `length`, and at least
    /// half of it.
    pub(crate) fn next_beat(&self, length: Duration) -> Instant {
        self.beat.next(length, Instant::now() + length / 2)
    }

    /// Hands messages to this node's clients that did not come by a replica here.
    pub(crate) fn deliver(&self, channel: GroupId, batch: Committed) {
        self.delivery.committed(channel, &Arc::new(batch));
        self.delivery.announce(channel);
    }

    /// Runs a task without which the node is none, until the node stops.
    pub(crate) fn lifelong(
        self: &Arc<Self>,
        name: &'static str,
        task: impl Future<Output = ()> + Send + 'static,
    ) {
        let ctx = Arc::clone(self);
        tokio::spawn(vital::lifelong(name, task, move || ctx.is_stopping()));
    }
}
