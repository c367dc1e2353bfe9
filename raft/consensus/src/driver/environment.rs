//! The real clock, links and listeners, as the core asks for them.

use std::sync::Arc;
use std::time::Duration;

use accord_transport::NodeId;
use accord_transport::Peer;
use tokio::time::Instant;

use crate::core::Facts;
use crate::core::Presence;
use crate::parts::ReplicaParts;

pub(super) struct Environment {
    parts: Arc<ReplicaParts>,
    /// The other voters. One without a link counts as down for good.
    peers: Vec<Peer>,
    opened: Instant,
}

impl Environment {
    pub(super) fn new(parts: &Arc<ReplicaParts>, voters: &[NodeId]) -> Environment {
        let others = voters.iter().filter(|node| **node != parts.options.node);
        Environment {
            parts: Arc::clone(parts),
            peers: others.filter_map(|node| (parts.peer)(*node)).collect(),
            opened: Instant::now(),
        }
    }

    pub(super) fn peer(&self, node: NodeId) -> Option<&Peer> {
        self.peers.iter().find(|peer| peer.node() == node)
    }
}

impl Facts for Environment {
    fn now(&self) -> Duration {
        self.opened.elapsed()
    }

    fn presence(&self, node: NodeId) -> Presence {
        match self.peer(node) {
            Some(peer) if peer.is_available() => match peer.has_resigned() {
                true => Presence::Slow,
                false => Presence::TakesPart,
            },
            Some(peer) if peer.is_up() => Presence::Unable,
            _ => Presence::Down,
        }
    }

    fn is_congested(&self, node: NodeId) -> bool {
        self.peer(node).is_some_and(Peer::is_congested)
    }

    fn has_listeners(&self) -> bool {
        self.parts.published.is_awaited() || self.parts.commits.has_listeners()
    }
}
