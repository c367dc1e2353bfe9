//! Queries the log positions of local and remote replicas without opening them.

use std::sync::Arc;
use std::time::Duration;

use accord_machine::DIRECTORY;
use accord_storage::GroupId;
use accord_storage::LogId;
use accord_transport::NodeId;

use crate::api::ReadError;
use crate::api::storage_error;
use crate::context::Context;
use crate::groups::stored;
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
            let read = || ctx.store.position(*group);
            let (position, is_whole) = stored::checked(&ctx, &recovery, *group, read);
            let position = match position {
                Err(_) if ctx.store.is_damaged(*group) => None,
                read => Some(read.map_err(storage_error)?),
            };
            let is_whole = match is_whole {
                Err(_) if ctx.store.is_damaged(DIRECTORY) => false,
                is_whole => is_whole?,
            };
            Ok(PositionReport {
                position: position.unwrap_or_default(),
                is_recovering: !is_whole || position.is_none(),
            })
        });
        let reported: Result<Vec<_>, ReadError> = reported.collect();
        Ok((groups, reported?))
    };
    let result = accord_runtime::blocking(read).await;
    result.unwrap_or(Err(ReadError::Stopping))
}

/// Returns the id of a peer's last log entry in a group, or `None` if the log is empty or the request fails.
pub(crate) async fn end_of_log(ctx: &Context, node: NodeId, group: GroupId) -> Option<LogId> {
    let reported = fetch(&ctx.peer(node)?, &[group], END_DEADLINE).await;
    reported.ok()?.first()?.position.last
}
