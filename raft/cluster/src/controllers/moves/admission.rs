//! Admits a new replica on this node, before the group's leader adds it as a learner.

use std::sync::Arc;

use accord_consensus::completion;
use accord_machine::directory::moves;
use accord_machine::directory::moves::Placement;
use accord_storage as storage;
use accord_storage::GroupId;
use accord_transport::NodeId;
use accord_transport::Rejection;

use super::wire::Admit;
use crate::groups::Groups;
use crate::groups::holding;
use crate::groups::recovery::promise::DISK_LOST;

/// The last admitted group. It is written only for its fsync.
const ADMITTED_FACT: &str = "last admission";

/// Returns once this node durably holds the group. It then keeps the replica until the directory shows a later epoch.
///
/// # Errors
/// If the request is outdated, or the replica cannot accept entries yet.
pub(crate) async fn admit(
    groups: Arc<Groups>,
    leader: NodeId,
    request: Admit,
) -> Result<(), Rejection> {
    let (ctx, id) = (&groups.ctx, GroupId(request.group));
    let placement = || moves::changed_placement(&ctx.directory_rows(), id.0).map_err(Rejection::of);
    if placement()?.is_none_or(|known| known.epoch < request.epoch) {
        groups
            .directory()
            .is_caught_up()
            .await
            .map_err(Rejection::of)?;
    }
    let group = groups.get(id);
    // A release checks the placement under the same lock.
    let _exclusive = group.lock_replica().await;
    let is_current = |it: Placement| it.epoch == request.epoch && it.target().contains(&ctx.node());
    if !placement()?.is_some_and(is_current) {
        return Err("the move has ended or changed".into());
    }
    if group.replica_status().lacks_state() {
        return Err(DISK_LOST.into());
    }
    let store = ctx.store.clone();
    if group.open_replica().is_some() || holding::has_replica(&store, id).map_err(Rejection::of)? {
        // The replica has lost nothing. The fsync keeps a crash from restoring a placement without this node.
        let synced =
            accord_runtime::blocking(move || store.set_fact(ADMITTED_FACT, &id.0.to_le_bytes()));
        return synced.await.map_err(Rejection::of)?.map_err(Rejection::of);
    }
    #[cfg(feature = "sim")]
    if crate::planted_membership::is_planted(crate::planted_membership::Bug::SecondBootstrap) {
        return Ok(());
    }
    holding::set_admission_index(&store, id, request.index);
    // This vote rejects every earlier leader, even if this node has lost its votes with a disk.
    let vote = storage::Vote {
        term: request.term,
        node: leader,
        committed: true,
    };
    let (done, durable) = completion();
    store.admit(id, vote, done);
    durable.wait().await.map_err(Rejection::of)
}
