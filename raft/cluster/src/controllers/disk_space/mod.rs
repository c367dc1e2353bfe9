//! Reports this node's disk space to its peers.

pub(crate) mod sockets;

use std::sync::Arc;
use std::time::Duration;

use accord_storage::Space;
use accord_transport::NodeId;
use accord_transport::PING_EVERY;

use crate::api::ReadError;
use crate::context::Context;
use crate::controllers::hibernation::Hibernation;
use crate::controllers::runner::Controller;
use crate::controllers::runner::Next;
use crate::groups::Groups;
use crate::groups::disk_space::ReportSpace;
use crate::groups::disk_space::update_exclusion;
use crate::rpc::Request;

/// The interval between disk space checks, and between reports while space is low.
const CHECK_INTERVAL: Duration = PING_EVERY.saturating_mul(2);
/// The timeout for sending a report.
const REPORT_DEADLINE: Duration = Duration::from_secs(1);

pub(crate) struct DiskSpace<F> {
    groups: Arc<Groups>,
    hibernation: Arc<Hibernation>,
    came_back: F,
    before: Space,
}

impl<F: Fn(NodeId)> DiskSpace<F> {
    /// `came_back` is called for a peer that participates again, as after a reconnect.
    pub(crate) fn new(groups: Arc<Groups>, hibernation: Arc<Hibernation>, came_back: F) -> Self {
        DiskSpace {
            groups,
            hibernation,
            came_back,
            before: Space::Ample,
        }
    }
}

impl<F: Fn(NodeId) + Send + 'static> Controller for DiskSpace<F> {
    const NAME: &'static str = "disk-space";

    async fn step(&mut self) -> Result<Next, ReadError> {
        let ctx = &self.groups.ctx;
        let space = ctx.store.space();
        let before = std::mem::replace(&mut self.before, space);
        if space.min(before) < Space::Ample {
            broadcast(ctx, space);
        }
        ctx.known_space.own.send_replace(space);
        for node in ctx.nodes() {
            // The peer's report may have expired, or the peer may be needed because other nodes are down.
            if update_exclusion(ctx, node) {
                (self.came_back)(node);
            }
        }
        match (before <= Space::Scarce, space <= Space::Scarce) {
            (false, true) => sockets::start_feeds(&self.groups),
            // This node may have missed the entries of any peer.
            (true, false) => {
                for peer in ctx.peers() {
                    self.hibernation.returned(peer.node());
                }
            }
            _ => {}
        }
        Ok(Next::Beat(CHECK_INTERVAL))
    }
}

fn broadcast(ctx: &Context, space: Space) {
    for node in ctx.nodes() {
        if let Some(peer) = ctx.peer(node).filter(|peer| peer.is_up()) {
            // Ignore the response: a report of low disk space is repeated, and expires automatically.
            drop(ReportSpace::call(&peer, &space, REPORT_DEADLINE));
        }
    }
}
