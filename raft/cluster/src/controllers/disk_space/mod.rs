//! The task that reports this node's disk space to its peers.

pub(crate) mod sockets;

use std::sync::Arc;
use std::time::Duration;

use accord_storage::Space;
use accord_transport::NodeId;
use accord_transport::PING_EVERY;

use crate::context::Context;
use crate::groups::Groups;
use crate::groups::disk_space::ReportSpace;
use crate::groups::disk_space::update_exclusion;
use crate::rpc::Request;

/// The interval between disk space checks, and between reports while space is low.
const CHECK_INTERVAL: Duration = PING_EVERY.saturating_mul(2);
/// The timeout for sending a report.
const REPORT_DEADLINE: Duration = Duration::from_secs(1);

/// Runs until the node stops.
///
/// Calls `came_back` for a peer that participates again, as after a reconnect. Calls `returned` for each node
/// when this node regains disk space, because it may have missed that node's entries.
pub(crate) async fn run(
    groups: Arc<Groups>,
    came_back: impl Fn(NodeId) + Send,
    returned: impl Fn(NodeId) + Send,
) {
    let ctx = &groups.ctx;
    let mut before = Space::Ample;
    while !ctx.is_stopping() {
        let space = ctx.store.space();
        if space.min(before) < Space::Ample {
            broadcast(ctx, space);
        }
        ctx.known_space.own.send_replace(space);
        for node in ctx.nodes() {
            // The peer's report may have expired, or the peer may be needed because other nodes are down.
            if update_exclusion(ctx, node) {
                came_back(node);
            }
        }
        match (before <= Space::Scarce, space <= Space::Scarce) {
            (false, true) => sockets::start_feeds(&groups),
            (true, false) => {
                for node in ctx.nodes() {
                    returned(node);
                }
            }
            _ => {}
        }
        before = space;
        tokio::time::sleep_until(ctx.next_beat(CHECK_INTERVAL)).await;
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
