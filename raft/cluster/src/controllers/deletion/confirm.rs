//! Decides when a deletion may be acknowledged.
//!
//! A node *confirms* a deletion once its replicas of the deleted channels have stopped for good. If the nodes
//! that have not confirmed are no majority of any of those channels, none of them can commit a write or serve
//! a linearizable read again.

use std::sync::Arc;
use std::time::Duration;

use accord_consensus::quorum;
use accord_machine::directory::CHANGES_LEVEL;
use accord_machine::directory::Object;
use accord_machine::directory::deletion;
use accord_machine::directory::deletion::Holders;
use accord_transport::NodeId;
use accord_transport::Rejection;
use futures_util::future::join_all;

use super::blocking;
use crate::api::ReadError;
use crate::api::storage_error;
use crate::context::Context;
use crate::groups::Groups;
use crate::rpc::Request;
use crate::rpc::format::Empty;

/// The time that a peer has to confirm. It bounds the delay that one slow node adds to a deletion.
const PEER_DEADLINE: Duration = Duration::from_secs(3);

/// Waits until the receiver has caught up with the directory, and has stopped the groups of all deleted channels.
pub(crate) struct ConfirmDeletions;

impl Request for ConfirmDeletions {
    const KIND: u8 = 35;
    const LEVEL: u32 = CHANGES_LEVEL;
    type Body = Empty;
    type Response = Empty;
}

pub(crate) async fn serve(groups: Arc<Groups>, _: NodeId, (): ()) -> Result<(), Rejection> {
    locally(&groups).await.map_err(Rejection::of)
}

/// Waits until this node has stopped the groups of all deletions that were committed before the call.
///
/// # Errors
/// `NoLeader` on timeout. See also [`ReadError`].
async fn locally(groups: &Groups) -> Result<(), ReadError> {
    groups.directory().is_caught_up().await?;
    let timeout = groups.ctx.options.timing.request_timeout;
    let stopped = tokio::time::timeout(timeout, groups.wait_for_deletions());
    stopped.await.unwrap_or(Err(ReadError::NoLeader))
}

/// Asks every node to confirm a committed deletion, and returns whether enough have. It waits for all
/// reachable nodes, so that each of them answers "not found" afterwards.
///
/// # Errors
/// If this node cannot confirm the deletion itself.
pub(crate) async fn everywhere(groups: &Groups, object: Object) -> Result<bool, ReadError> {
    let (here, silent) = tokio::join!(locally(groups), ask_peers(&groups.ctx, PEER_DEADLINE));
    here?;
    if silent.is_empty() {
        return Ok(true);
    }
    let rows = groups.opened_directory().await.rows.clone();
    let holders = blocking(move || deletion::holders(&rows, object).map_err(storage_error));
    Ok(!may_have_quorum(&holders.await?, &silent))
}

/// Asks every peer to catch up with the directory and its deletions. Returns those that did not confirm.
pub(crate) async fn ask_peers(ctx: &Context, deadline: Duration) -> Vec<NodeId> {
    let calls = ctx.peers().into_iter().map(|peer| async move {
        let call = ConfirmDeletions::call(&peer, &(), deadline);
        call.await.is_err().then(|| peer.node())
    });
    join_all(calls).await.into_iter().flatten().collect()
}

/// Whether `nodes` may be a majority of the replicas of one of the channels. The answer is exact for a single
/// channel.
fn may_have_quorum(holders: &Holders, nodes: &[NodeId]) -> bool {
    let held = nodes.iter().filter(|node| holders.nodes.contains(node));
    let smallest = holders.replicas_min.map(quorum);
    smallest.is_some_and(|quorum| held.count() >= quorum)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_possible_majority_of_silent_replicas_blocks_the_acknowledgement() {
        let check = |nodes: &[NodeId], replicas_min, silent: &[NodeId]| {
            let nodes = nodes.iter().copied().collect();
            may_have_quorum(
                &Holders {
                    nodes,
                    replicas_min,
                },
                silent,
            )
        };
        assert!(!check(&[], None, &[1, 2]), "a server without channels");
        assert!(!check(&[1, 2, 3], Some(3), &[3, 4]));
        assert!(check(&[1, 2, 3], Some(3), &[2, 3]));
        assert!(!check(&[1, 2], Some(2), &[2]));
        assert!(check(&[1, 2, 3], Some(1), &[3]));
    }
}
