//! Opens a replica that has lost its state, and waits until it has every entry that it may have acknowledged.

use std::sync::Arc;
use std::time::Duration;

use accord_runtime::pause;
use accord_transport::NodeId;
use tokio::time::timeout;

use crate::api::Consistency;
use crate::api::ReadError;
use crate::context::Context;
use crate::groups::group::Group;
use crate::groups::group::GroupHandle;
use crate::groups::group::Replica;
use crate::groups::recovery::promise::INQUIRY_DEADLINE;
use crate::groups::recovery::promise::others;
use crate::groups::recovery::rules;
use crate::health::recovery::Recovery;
use crate::rpc::replica::FallBack;
use crate::rpc::replica::Status;

/// Bounds of the timeout for one catch-up attempt, which doubles on each retry. The first timeout is short: a
/// woken leader makes contact sooner than that, and otherwise another node must be tried. Later timeouts
/// leave time to fetch a large backlog.
const CATCH_UP_MIN: Duration = Duration::from_secs(1);
const CATCH_UP_MAX: Duration = Duration::from_secs(5);
/// The maximum number of consecutive attempts for one group, about twelve seconds in total. The group then
/// moves to the back of the queue.
const TRIES_MAX: usize = 4;
/// The delay before retrying a step that depends on another node.
const RETRY_DELAY: Duration = Duration::from_millis(200);

/// Opens the replica, running the inquiry first if needed, and catches it up with a leader.
///
/// # Errors
/// `Recovering` if the other replicas are not ready. The call can be retried, and keeps the saved vote
/// and the fetched entries.
pub(crate) async fn catch_up(
    recovery: &Recovery,
    group: &GroupHandle,
    source: Option<NodeId>,
) -> Result<Arc<Replica>, ReadError> {
    let replica = match group.open_replica_once().await {
        Ok(replica) => replica,
        Err(ReadError::Stopping) => return Err(ReadError::Stopping),
        Err(error) => {
            if error != ReadError::Recovering && recovery.should_log() {
                tracing::warn!(group = group.id.0, %error, "a group cannot recover yet");
            }
            wait_to_retry(&group.ctx).await?;
            return Err(ReadError::Recovering);
        }
    };
    if source == Some(group.ctx.node()) {
        // The group continues from this replica, so it has nothing to wait for.
        become_voter(group, &replica);
    }
    let mut confirmed = 0;
    let mut tries = 0;
    let mut within = CATCH_UP_MIN;
    if replica.consensus.leadership().confirmed().is_none() {
        wake_leader(group, source).await;
    }
    while confirmed < rules::CONFIRMATIONS {
        let caught_up = group.caught_up(Consistency::Linearizable);
        let error = match timeout(within, caught_up).await {
            Ok(Ok(_)) => {
                confirmed += 1;
                continue;
            }
            Ok(Err(ReadError::Stopping)) => return Err(ReadError::Stopping),
            // The channel was deleted, which the next attempt finds out.
            Ok(Err(ReadError::NotFound)) => return Err(ReadError::Recovering),
            Ok(Err(error)) => error,
            Err(_) => ReadError::NoLeader,
        };
        tries += 1;
        within = (within * 2).min(CATCH_UP_MAX);
        if recovery.should_log() {
            tracing::warn!(group = group.id.0, %error, "a group is still catching up");
        }
        if tries == TRIES_MAX {
            return Err(ReadError::Recovering);
        }
        wake_leader(group, source).await;
        wait_to_retry(&group.ctx).await?;
    }
    Ok(replica)
}

pub(crate) fn become_voter(group: &Group, replica: &Replica) {
    group.set_recovered();
    replica.consensus.allow_elections();
    group.check_leader();
}

pub(super) async fn wait_to_retry(ctx: &Context) -> Result<(), ReadError> {
    pause(RETRY_DELAY).await;
    match ctx.is_stopping() {
        true => Err(ReadError::Stopping),
        false => Ok(()),
    }
}

/// Asks the leader to catch this replica up. A leader that is hibernating or on the fast path does so
/// only on request.
async fn wake_leader(group: &Group, source: Option<NodeId>) {
    let mut asked = others(group, source);
    asked.retain(|node| group.ctx.is_up(*node) && !group.ctx.has_halted(group.id, *node));
    if let Some(leader) = find_leader(group, &asked).await {
        asked = vec![leader];
    }
    // If no peer knows a leader, send the request to all of them, so that they elect one.
    for node in asked {
        // The request itself wakes the group, so the response is ignored.
        drop(group.ask::<FallBack>(node, INQUIRY_DEADLINE));
    }
}

/// Returns the peer that leads the group, according to the peer with the highest term.
async fn find_leader(group: &Group, others: &[NodeId]) -> Option<NodeId> {
    let calls = others.iter().filter_map(|node| {
        let call = group.ask::<Status>(*node, INQUIRY_DEADLINE)?;
        Some(async move { call.await.ok() })
    });
    let answers = futures_util::future::join_all(calls).await;
    let answers = answers.into_iter().flatten().map(|answer| answer.status());
    let newest = answers.max_by_key(|status| (status.term, status.leader.is_some()))?;
    newest.leader.filter(|leader| others.contains(leader))
}
