//! Reports to the other nodes how much disk space this node has.

use std::sync::Arc;
use std::time::Duration;

use accord_storage::Space;
use accord_transport::NodeId;
use accord_transport::PING_EVERY;
use bytes::Bytes;

use super::encode;
use super::judge;
use super::sockets;
use crate::context::Context;
use crate::groups::Groups;
use crate::kind;

/// How often a node looks how much space it has, and says so while it is short of it.
const LOOK_EVERY: Duration = PING_EVERY.saturating_mul(2);
/// How long sending a report may take.
const REPORT_DEADLINE: Duration = Duration::from_secs(1);

/// Runs until the node stops. `came_back`: a node takes part again, as if its link had just come up; `returned`: this
/// node has disk space again, and may have missed what that node has.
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
            // The node's report may have expired, or it may be needed now that others are away.
            if judge(ctx, node) {
                came_back(node);
            }
        }
        match (before <= Space::Scarce, space <= Space::Scarce) {
            (false, true) => sockets::follow_elsewhere(&groups),
            (true, false) => {
                for node in ctx.nodes() {
                    returned(node);
                }
            }
            _ => {}
        }
        before = space;
        tokio::time::sleep_until(ctx.next_beat(LOOK_EVERY)).await;
    }
}

fn broadcast(ctx: &Context, space: Space) {
    for node in ctx.nodes() {
        if let Some(peer) = ctx.peer(node).filter(|peer| peer.is_up()) {
            // The answer is not awaited: a report of low disk space is repeated, and expires by itself.
            let body = Bytes::copy_from_slice(&[encode(space)]);
            drop(peer.call(kind::DISK_SPACE, body, REPORT_DEADLINE));
        }
    }
}
