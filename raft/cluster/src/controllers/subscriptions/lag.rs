//! Collects the lag of subscriptions from the queues of all nodes. It wakes no channel.

use std::sync::Arc;
use std::time::Duration;

use accord_machine::directory::SUBSCRIPTIONS_LEVEL;
use accord_machine::directory::subscriptions;
use accord_machine::directory::subscriptions::SubscriptionId;
use accord_machine::directory::subscriptions::Version;
use accord_runtime::pause;
use accord_storage::GroupSet;
use accord_transport::NodeId;
use accord_transport::Rejection;
use futures_util::future::join;
use futures_util::future::join_all;
use tokio::time::Instant;

use super::control;
use crate::api::Lag;
use crate::api::ReadError;
use crate::api::storage_error;
use crate::groups::Groups;
use crate::rpc::Request;
use crate::rpc::format::Bincode;

/// The time that a node gives its queues to catch up with the directory, and the interval at which it looks.
const COMPLETION_WAIT: Duration = Duration::from_secs(1);
const POLL_INTERVAL: Duration = Duration::from_millis(5);
const DEADLINE: Duration = Duration::from_secs(2);

/// Whether the queues are complete, and for each subscription its groups, the time of the oldest event and the last
/// error. Several nodes can queue one channel, so counts could not be added.
type Report = (bool, Vec<(GroupSet, Option<u64>, Option<String>)>);

pub(crate) struct ReadLag;

impl Request for ReadLag {
    const KIND: u8 = 56;
    const LEVEL: u32 = SUBSCRIPTIONS_LEVEL;
    type Body = Bincode<(Version, Vec<SubscriptionId>), 512>;
    type Response = Bincode<Report, { 32 << 20 }>;
}

/// Returns the lag of one scope's subscriptions, in their order.
pub(crate) async fn of(
    groups: &Arc<Groups>,
    ids: Vec<SubscriptionId>,
) -> Result<Vec<Lag>, ReadError> {
    let ctx = &groups.ctx;
    let version = subscriptions::version(&ctx.directory_rows()).map_err(storage_error)?;
    let request = (version, ids);
    let request = &request;
    let ask = |node| async move {
        match ctx.peer(node) {
            Some(peer) if peer.is_up() => ReadLag::call(&peer, request, DEADLINE).await.ok(),
            _ if node == ctx.node() => {
                (serve(Arc::clone(groups), node, request.clone()).await).ok()
            }
            _ => None,
        }
    };
    let failing = join_all(
        request
            .1
            .clone()
            .into_iter()
            .map(|id| control::failing(groups, id)),
    );
    let (reports, failing) = join(join_all(ctx.nodes().into_iter().map(ask)), failing).await;
    let is_complete = reports.iter().all(|it| matches!(it, Some((true, _))));
    let lag_of = |(index, failing): (usize, _)| {
        let (mut all, mut lag) = (GroupSet::default(), Lag::default());
        let parts = reports.iter().flatten().filter_map(|(_, it)| it.get(index));
        for (groups, since_ms, error) in parts {
            all.insert_all(groups);
            lag.since_ms = lag.since_ms.into_iter().chain(*since_ms).min();
            lag.last_error = lag.last_error.or_else(|| error.clone());
        }
        Lag {
            channels: all.len(),
            is_complete,
            failing,
            ..lag
        }
    };
    Ok(failing.into_iter().enumerate().map(lag_of).collect())
}

pub(crate) async fn serve(
    groups: Arc<Groups>,
    _: NodeId,
    (version, ids): (Version, Vec<SubscriptionId>),
) -> Result<Report, Rejection> {
    let (backlog, deadline) = (&groups.backlog, Instant::now() + COMPLETION_WAIT);
    while !backlog.is_complete_for(version) && Instant::now() < deadline {
        pause(POLL_INTERVAL).await;
    }
    let is_complete = backlog.is_complete_for(version);
    Ok((
        is_complete,
        ids.iter().map(|id| backlog.behind(id)).collect(),
    ))
}
