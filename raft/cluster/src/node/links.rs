//! Reacts when the link to a peer comes up or goes down, and when a peer reports a change of its state.

use std::sync::Arc;

use accord_storage::Space;
use accord_transport::NodeId;
use accord_transport::Rejection;

use super::services::Services;
use crate::controllers::recovery::news;
use crate::groups::disk_space;
use crate::health::vitals::report::Report;

/// Handles a peer that has become reachable or can replicate again.
pub(crate) fn on_peer_up(services: &Arc<Services>, node: NodeId) {
    let (ctx, groups) = (&services.ctx, &services.groups);
    news::report(&services.recovery, &services.witness, node);
    if ctx.is_available(node) {
        services.hibernation.returned(node);
    }
    for group in groups.all() {
        groups.elections.node_returned(group, node);
    }
}

/// Handles a peer that has become unreachable.
pub(crate) fn went_down(services: &Arc<Services>, node: NodeId) {
    tracing::warn!(node, "lost a peer");
    services.hibernation.left(node);
    let ctx = &services.ctx;
    let directory = services.groups.directory();
    let has_quorum = directory.open_replica().is_some_and(|replica| {
        let membership = replica.consensus.membership();
        membership.is_quorum(|it| it != node && ctx.is_up(it))
    });
    // The directory may continue without this node.
    if directory
        .status()
        .leader
        .is_none_or(|leader| leader == node)
        || !has_quorum
    {
        ctx.directory_lag.suspect();
    }
    replace_leader(services, node);
}

pub(super) fn serve_space(
    services: &Arc<Services>,
    from: NodeId,
    space: Space,
) -> Result<(), Rejection> {
    if disk_space::receive_report(&services.ctx, from, space) {
        on_peer_up(services, from);
    }
    Ok(())
}

pub(super) fn serve_recovery(
    services: &Arc<Services>,
    from: NodeId,
    recovers: bool,
) -> Result<(), Rejection> {
    let peer = services.ctx.peer(from);
    if peer.is_some_and(|peer| peer.set_recovers(recovers)) && !recovers {
        tracing::info!(
            node = from,
            "a peer has recovered from the loss of its disk"
        );
        on_peer_up(services, from);
    }
    Ok(())
}

pub(super) fn serve_vitals(
    services: &Arc<Services>,
    from: NodeId,
    report: Report,
) -> Result<(), Rejection> {
    let (ctx, has_resigned) = (&services.ctx, report.has_resigned);
    ctx.vitals.post(from, report);
    let had_resigned = ctx
        .peer(from)
        .is_some_and(|it| it.set_resigned(has_resigned));
    if has_resigned && !had_resigned {
        tracing::warn!(node = from, "a slow node has resigned as leader");
        replace_leader(services, from);
    }
    Ok(())
}

/// Starts elections in the open groups that `node` leads.
fn replace_leader(services: &Arc<Services>, node: NodeId) {
    for group in services.groups.all() {
        services.groups.elections.node_failed(group, node);
    }
}
