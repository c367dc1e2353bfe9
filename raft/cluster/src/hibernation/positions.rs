//! How far nodes are in groups, open or not: nothing is opened to find out.

use std::sync::Arc;
use std::time::Duration;

use accord_storage::GroupId;
use accord_storage::LogId;
use accord_transport::NodeId;
use accord_transport::Peer;
use bytes::Bytes;

use super::wire;
use super::wire::PositionReport;
use crate::api::ReadError;
use crate::context::Context;
use crate::group::storage_error;
use crate::kind;
use crate::recovery::state::Recovery;

/// How long another node may take to look up one group.
const END_DEADLINE: Duration = Duration::from_secs(2);

/// Where this node's replicas stand, in the order of the groups.
pub(crate) async fn own(
    ctx: &Arc<Context>,
    recovery: &Arc<Recovery>,
    groups: Vec<GroupId>,
) -> Result<(Vec<GroupId>, Vec<PositionReport>), ReadError> {
    let (ctx, recovery) = (Arc::clone(ctx), Arc::clone(recovery));
    let look = move || {
        let reported = groups.iter().map(|group| {
            // First: what it has when it has recovered is what counts.
            let is_recovering = recovery.may_have_forgotten(*group);
            let position = ctx.store.position(*group).map_err(storage_error)?;
            Ok(PositionReport {
                position,
                is_recovering,
            })
        });
        let reported: Result<Vec<_>, ReadError> = reported.collect();
        Ok((groups, reported?))
    };
    let looked = accord_runtime::blocking(look).await;
    looked.unwrap_or(Err(ReadError::Stopping))
}

/// Asks another node how far it is in some groups. The answers are in their order.
///
/// # Errors
/// `NoLeader` if it does not answer in time, `Storage` if the answer is malformed.
pub(crate) async fn ask(
    peer: &Peer,
    groups: &[GroupId],
    deadline: Duration,
) -> Result<Vec<PositionReport>, ReadError> {
    let question = wire::encode_groups(groups.iter().copied());
    let answer = peer.call(kind::POSITIONS, question, deadline).await;
    let answer = answer.map_err(|_| ReadError::NoLeader)?;
    wire::decode_positions(&answer).map_err(storage_error)
}

/// Where another node's log of a group ends. `None` if it is empty, or if it does not say.
pub(crate) async fn end_of_log(ctx: &Context, node: NodeId, group: GroupId) -> Option<LogId> {
    let reported = ask(&ctx.peer(node)?, &[group], END_DEADLINE).await;
    reported.ok()?.first()?.position.last
}

/// Answers another node's question how far this one is in some groups.
///
/// # Errors
/// If the request is malformed, or the groups cannot be read.
pub(crate) async fn answer(
    ctx: &Arc<Context>,
    recovery: &Arc<Recovery>,
    body: &[u8],
) -> Result<Bytes, ReadError> {
    let groups = wire::decode_groups(body).map_err(storage_error)?;
    let (_, positions) = own(ctx, recovery, groups).await?;
    Ok(wire::encode_positions(&positions))
}
