//! Chooses a complete replica for each of many channels, so that a read of its stored rows wakes none (docs/adr/0056).
//!
//! Every acknowledged entry is in the logs of a majority. A replica therefore has them all if no log of some majority
//! ends after its applied entry. If no replica passes this test, the channel is being written, is moving, or has
//! entries that a crash left unapplied. The chosen replica then catches up as for any linearizable read.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use accord_consensus::SnapshotRows;
use accord_consensus::quorum;
use accord_machine::directory::PEOPLE_LEVEL;
use accord_machine::directory::moves;
use accord_storage::GroupId;
use accord_storage::ReplicaPosition;
use accord_transport::NodeId;
use accord_transport::Rejection;
use bincode::Decode;
use bincode::Encode;
use futures_util::StreamExt as _;
use futures_util::future::join_all;
use futures_util::stream;

use super::Groups;
use super::positions;
use crate::api::Channel;
use crate::api::Consistency;
use crate::api::ReadError;
use crate::api::storage_error;
use crate::fair::Permit;
use crate::rpc::Request;
use crate::rpc::positions::POSITIONS_MAX;
use crate::rpc::positions::PositionReport;
use crate::rpc::positions::Positions;

/// The maximum number of channels for which sources are chosen at a time.
pub(crate) const CHOICES_MAX: usize = POSITIONS_MAX / 2;
/// The timeout for a peer's positions. The other replicas then stand in for its own.
const DEADLINE: Duration = Duration::from_secs(1);
/// The number of replicas that catch up at a time, and the time that they have in all.
const CATCH_UPS_MAX: usize = 32;
const CATCH_UP_DEADLINE: Duration = Duration::from_secs(2);
/// Enough for two damaged replicas of three.
const DAMAGE_REPEATS_MAX: usize = 2;

/// The replica from which a channel is read.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub struct Source {
    pub group: u64,
    pub channel: [u8; 16],
    must_catch_up: bool,
}

/// Like [`Positions`], but a replica with known damage reports no applied entry, so that any other one is preferred.
pub struct Survey;

impl Request for Survey {
    const KIND: u8 = 63;
    const LEVEL: u32 = PEOPLE_LEVEL;
    type Body = <Positions as Request>::Body;
    type Response = <Positions as Request>::Response;
}

pub async fn serve(
    groups: Arc<Groups>,
    _: NodeId,
    ids: Vec<u64>,
) -> Result<Vec<PositionReport>, Rejection> {
    own_reports(&groups, &ids).await.map_err(Rejection::of)
}

/// Returns the channels that each node reads. It omits those with too few reachable replicas for `consistency`.
///
/// It takes at most [`CHOICES_MAX`] channels. A `turn` in the pool `scans` ends once the local replicas are read.
pub async fn choose(
    groups: &Arc<Groups>,
    channels: &[&Channel],
    consistency: Consistency,
    mut turn: Option<Permit>,
) -> Result<BTreeMap<NodeId, Vec<Source>>, ReadError> {
    let (rows, own) = (groups.ctx.directory_rows(), groups.ctx.node());
    let (mut asked, mut placements) = (BTreeMap::<NodeId, Vec<u64>>::new(), Vec::new());
    for channel in channels {
        let placement = moves::placement(&rows, channel).map_err(storage_error)?;
        for node in &placement.voters {
            asked.entry(*node).or_default().push(channel.group);
        }
        placements.push(placement);
    }
    let ask = |(node, ids)| survey(groups, node, ids, turn.take_if(|_| node == own));
    let surveys: Vec<_> = asked.into_iter().map(ask).collect();
    drop(turn);
    let mut reports = BTreeMap::<GroupId, Vec<_>>::new();
    for (group, report) in join_all(surveys).await.into_iter().flatten() {
        reports.entry(group).or_default().push(report);
    }
    let mut chosen = BTreeMap::<NodeId, Vec<Source>>::new();
    for (channel, placement) in channels.iter().zip(placements) {
        let reports = reports.remove(&GroupId(channel.group)).unwrap_or_default();
        let majority = quorum(placement.voters.len());
        let is_stale = consistency == Consistency::Stale;
        let found = best(&reports, majority, own);
        if let Some((node, is_complete)) = found.filter(|_| is_stale || reports.len() >= majority) {
            chosen.entry(node).or_default().push(Source {
                group: channel.group,
                channel: channel.id,
                must_catch_up: !is_stale && (!is_complete || placement.moving.is_some()),
            });
        }
    }
    Ok(chosen)
}

/// Makes these local replicas complete, and returns those that are.
pub async fn prepare(groups: &Arc<Groups>, sources: Vec<Source>) -> Vec<Source> {
    let (behind, mut ready): (Vec<_>, Vec<_>) =
        sources.into_iter().partition(|it| it.must_catch_up);
    let catch_up = |source: Source| async move {
        let group = groups.get(GroupId(source.group));
        group.load_record();
        (group.can_serve_locally() && group.is_caught_up().await.is_ok()).then_some(source)
    };
    let results = stream::iter(behind)
        .map(catch_up)
        .buffer_unordered(CATCH_UPS_MAX);
    let results = results.take_until(accord_runtime::pause(CATCH_UP_DEADLINE));
    ready.extend(results.collect::<Vec<_>>().await.into_iter().flatten());
    ready
}

/// Runs a read that chooses its sources, and repeats it if it has found damage, which the next choice avoids.
pub(crate) async fn around_damage<T, F>(read: impl Fn() -> F) -> Result<T, ReadError>
where
    F: Future<Output = Result<T, ReadError>>,
{
    let mut repeats = 0;
    loop {
        match read().await {
            Err(ReadError::Damaged) if repeats < DAMAGE_REPEATS_MAX => repeats += 1,
            result => return result,
        }
    }
}

/// Returns a snapshot of a local replica, which may be closed. It fails with `NoLeader` unless the replica is
/// [whole](super::stored).
pub fn rows(groups: &Groups, group: u64) -> Result<SnapshotRows, ReadError> {
    let snapshot = groups.whole_replica(GroupId(group))?;
    snapshot.map(SnapshotRows::new).ok_or(ReadError::NoLeader)
}

/// Returns the positions of those of a node's replicas that count toward a majority.
async fn survey(
    groups: &Groups,
    node: NodeId,
    ids: Vec<u64>,
    _turn: Option<Permit>,
) -> Vec<(GroupId, (NodeId, ReplicaPosition))> {
    let reports = if node == groups.ctx.node() {
        own_reports(groups, &ids).await.ok()
    } else if let Some(peer) = groups.ctx.peer(node).filter(|peer| peer.is_up()) {
        Survey::call(&peer, &ids, DEADLINE).await.ok()
    } else {
        None
    };
    let reports = ids.into_iter().zip(reports.unwrap_or_default());
    let intact = reports.filter(|(_, report)| !report.is_recovering);
    intact
        .map(|(id, report)| (GroupId(id), (node, report.position)))
        .collect()
}

async fn own_reports(groups: &Groups, ids: &[u64]) -> Result<Vec<PositionReport>, ReadError> {
    let ids = ids.iter().copied().map(GroupId).collect();
    let (ids, mut reports) = positions::own(&groups.ctx, &groups.recovery, ids).await?;
    for (id, report) in ids.into_iter().zip(&mut reports) {
        if groups.ctx.store.is_damaged(id) {
            report.position.applied = None;
        }
    }
    Ok(reports)
}

/// Returns the most advanced replica, if possible that of the node `own`, and whether it is complete.
fn best(
    reports: &[(NodeId, ReplicaPosition)],
    majority: usize,
    own: NodeId,
) -> Option<(NodeId, bool)> {
    let (node, position) = (reports.iter()).max_by_key(|(node, it)| (it.applied, *node == own))?;
    let covered = reports.iter().filter(|(_, it)| it.last <= position.applied);
    Some((*node, covered.count() >= majority))
}

#[cfg(test)]
mod tests {
    use accord_storage::LogId;

    use super::*;

    /// Each of three replicas that has responded is its node, its last index and its applied index. Node 1 chooses.
    fn check(replicas: &[(NodeId, u64, u64)], expected: Option<(NodeId, bool)>) {
        let id = |index| Some(LogId { term: 1, index });
        let report = |&(node, last, applied)| {
            let (last, applied) = (id(last), id(applied));
            (node, ReplicaPosition { last, applied })
        };
        let reports: Vec<_> = replicas.iter().map(report).collect();
        assert_eq!(best(&reports, 2, 1), expected, "{replicas:?}");
    }

    #[test]
    fn a_replica_is_complete_if_it_has_applied_the_logs_of_a_majority() {
        check(&[(1, 5, 5), (2, 5, 5), (3, 5, 5)], Some((1, true)));
        check(&[(1, 3, 3), (2, 5, 5), (3, 5, 4)], Some((2, true)));
        check(&[(1, 5, 5), (2, 6, 5), (3, 5, 5)], Some((1, true)));
        check(&[(1, 5, 5), (2, 6, 5)], Some((1, false)));
        check(&[(1, 5, 5)], Some((1, false)));
        check(&[], None);
    }
}
