//! Queries the log positions of local and remote replicas without opening them.

use std::sync::Arc;
use std::time::Duration;

use accord_machine::DIRECTORY;
use accord_machine::directory::deletion;
use accord_machine::directory::moves;
use accord_storage::GroupId;
use accord_storage::LogId;
use accord_storage::ReplicaPosition;
use accord_transport::NodeId;

use crate::api::ReadError;
use crate::api::storage_error;
use crate::context::Context;
use crate::health::recovery::Recovery;
use crate::rpc::positions::PositionReport;
use crate::rpc::positions::fetch;

/// The timeout for a peer to report the position of one group.
const END_DEADLINE: Duration = Duration::from_secs(2);

/// Returns the log positions of this node's replicas, in the order of `groups`.
pub async fn own(
    ctx: &Arc<Context>,
    recovery: &Arc<Recovery>,
    groups: Vec<GroupId>,
) -> Result<(Vec<GroupId>, Vec<PositionReport>), ReadError> {
    let (ctx, recovery) = (Arc::clone(ctx), Arc::clone(recovery));
    let read = move || {
        let reported = groups.iter().map(|group| {
            // Read the flag first, so that a replica reported as recovered has its position from after the
            // recovery.
            let is_recovering = recovery.may_have_lost_state(*group);
            let (position, is_recovering) = match ctx.store.position(*group) {
                Err(_) if ctx.store.is_damaged(*group) => (ReplicaPosition::default(), true),
                read => (read.map_err(storage_error)?, is_recovering),
            };
            let is_recovering = match is_released(&ctx, *group) {
                Err(_) if ctx.store.is_damaged(DIRECTORY) => true,
                is_released => is_recovering || is_released?,
            };
            Ok(PositionReport {
                position,
                is_recovering,
            })
        });
        let reported: Result<Vec<_>, ReadError> = reported.collect();
        Ok((groups, reported?))
    };
    let result = accord_runtime::blocking(read).await;
    result.unwrap_or(Err(ReadError::Stopping))
}

/// Whether the local replica belongs to a deleted channel, was released, or is being copied. It may look like an earlier
/// state of itself, so it must neither count toward a majority nor be read.
pub(crate) fn is_released(ctx: &Context, group: GroupId) -> Result<bool, ReadError> {
    let rows = ctx.directory_rows();
    let is_deleted = deletion::is_group_deleted(&rows, group.0).map_err(storage_error)?;
    let moved = moves::changed_placement(&rows, group.0).map_err(storage_error)?;
    Ok(is_deleted || moved.is_some_and(|it| !it.voters.contains(&ctx.node())))
}

/// Returns the id of a peer's last log entry in a group, or `None` if the log is empty or the request fails.
pub(crate) async fn end_of_log(ctx: &Context, node: NodeId, group: GroupId) -> Option<LogId> {
    let reported = fetch(&ctx.peer(node)?, &[group], END_DEADLINE).await;
    reported.ok()?.first()?.position.last
}
