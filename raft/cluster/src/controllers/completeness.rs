//! Finds out which replicas of many groups are complete, without waking any.
//!
//! A replica is *complete* if it can vote and accept entries, and its log has every entry that a replica had when the
//! survey began. Known damage does not count, until it halts the replica.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use accord_machine::DIRECTORY;
use accord_machine::directory::moves;
use accord_runtime::pause;
use accord_storage::GroupId;
use accord_storage::LogId;
use accord_transport::NodeId;
use bincode::Decode;
use bincode::Encode;
use futures_util::future::join_all;

use crate::api::ReadError;
use crate::api::storage_error;
use crate::context::Context;
use crate::groups::disk_space;
use crate::groups::positions;
use crate::health::recovery::Recovery;
use crate::rpc;
use crate::rpc::positions::POSITIONS_MAX;
use crate::rpc::positions::PositionReport;

/// The maximum number of groups in a survey.
pub(crate) const PAGE: usize = POSITIONS_MAX;
/// The timeout for the positions of a page.
const DEADLINE: Duration = Duration::from_secs(10);
/// The pause before each request for positions. A follower of a busy group is always a little behind, so it gets a
/// second to reach the end that the first responses have shown.
const PAUSES_MS: [u64; 4] = [0, 50, 250, 700];

/// The reason why a replica is not complete. Peers exchange it, so the order is fixed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub(crate) enum Gap {
    Down,
    Silent,
    Restarting,
    DiskFull,
    Recovering,
    /// Damage has stopped the replica, and another one has all its entries.
    Halted,
    /// Damage has stopped the replica, and it may have entries that no other has.
    HaltedAhead,
    /// The node has no link to the other complete replicas.
    Unlinked,
    Behind,
}

/// A group with its voters.
pub(crate) type Placed = (GroupId, Vec<NodeId>);

pub(crate) struct Surveyed {
    pub(crate) id: GroupId,
    /// The end of the longest log when the survey began.
    pub(crate) last: Option<LogId>,
    /// The voters. A complete one has no gap.
    pub(crate) replicas: BTreeMap<NodeId, Option<Gap>>,
}

/// Returns a channel's voters according to the local directory, or `None` if it has no such channel. Blocks.
///
/// # Errors
/// `Damaged` if damage to the directory hides the voters.
pub(crate) fn voters(ctx: &Context, id: GroupId) -> Result<Option<Vec<NodeId>>, ReadError> {
    match moves::placed_channel(&ctx.directory_rows(), id.0) {
        Ok(found) => Ok(found.map(|(_, placement)| placement.voters)),
        Err(error) if !ctx.store.is_damaged(DIRECTORY) => Err(storage_error(error)),
        Err(_) if ctx.nodes().len() <= ctx.replication() => Ok(Some(ctx.nodes())),
        Err(_) => Err(ReadError::Damaged),
    }
}

/// Returns those of the channels `ids` that have `node` as a voter, and whether damage has hidden the voters of any.
///
/// # Errors
/// Fails if the directory cannot be read for another reason, or the node is stopping.
pub(crate) async fn placed_on(
    ctx: &Arc<Context>,
    node: NodeId,
    ids: Vec<GroupId>,
) -> Result<(Vec<Placed>, bool), ReadError> {
    let ctx = Arc::clone(ctx);
    let scan = move || {
        let (mut placed, mut has_hidden) = (Vec::new(), false);
        for id in ids {
            match voters(&ctx, id) {
                Err(ReadError::Damaged) => has_hidden = true,
                voters => placed.extend(voters?.filter(|it| it.contains(&node)).map(|it| (id, it))),
            }
        }
        Ok((placed, has_hidden))
    };
    let scanned = accord_runtime::blocking(scan).await;
    scanned.unwrap_or(Err(ReadError::Stopping))
}

/// Surveys at most [`PAGE`] groups.
pub(crate) async fn survey(
    ctx: &Arc<Context>,
    recovery: &Arc<Recovery>,
    placed: Vec<Placed>,
) -> Vec<Surveyed> {
    assert!(placed.len() <= PAGE, "a survey fits into one request");
    let begin = |(id, voters): Placed| {
        let gap = |node| (node, known_gap(ctx, id, node).or(Some(Gap::Behind)));
        let (last, replicas) = (None, voters.into_iter().map(gap).collect());
        Surveyed { id, last, replicas }
    };
    let mut surveyed: Vec<Surveyed> = placed.into_iter().map(begin).collect();
    for pause_ms in PAUSES_MS {
        let mut asked = BTreeMap::<NodeId, Vec<usize>>::new();
        for (place, group) in surveyed.iter().enumerate() {
            let halted = group.with(Gap::HaltedAhead).filter(|_| pause_ms == 0);
            for node in group.with(Gap::Behind).chain(halted) {
                asked.entry(node).or_default().push(place);
            }
        }
        if pause_ms > 0 && !asked.is_empty() {
            pause(Duration::from_millis(pause_ms)).await;
        }
        let requests = asked.iter().map(|(node, places)| {
            let ids = places.iter().map(|place| surveyed[*place].id).collect();
            fetch(ctx, recovery, *node, ids)
        });
        let responses = join_all(requests).await;
        let mut reports = Vec::new();
        for ((node, places), response) in asked.into_iter().zip(responses) {
            let mut response = response.into_iter();
            reports.extend(places.into_iter().map(|it| (it, node, response.next())));
        }
        for (place, node, report) in reports.iter().filter(|_| pause_ms == 0) {
            let group = &mut surveyed[*place];
            let is_running = group.replicas[node] == Some(Gap::Behind);
            let intact = report.filter(|it| is_running && !it.is_recovering);
            group.last = intact.and_then(|it| it.position.last).max(group.last);
        }
        for (place, node, report) in reports {
            let Surveyed { last, replicas, .. } = &mut surveyed[place];
            replicas
                .entry(node)
                .and_modify(|gap| *gap = judge(*gap, report, *last));
        }
    }
    surveyed
}

impl Surveyed {
    pub(crate) fn with(&self, gap: Gap) -> impl Iterator<Item = NodeId> {
        let replicas = self.replicas.iter();
        replicas.filter_map(move |(node, it)| (*it == Some(gap)).then_some(*node))
    }
}

/// Returns the gap that needs no request.
fn known_gap(ctx: &Context, id: GroupId, node: NodeId) -> Option<Gap> {
    if !ctx.is_up(node) {
        Some(Gap::Down)
    } else if ctx.has_halted(id, node) {
        Some(Gap::HaltedAhead)
    } else if id != DIRECTORY && disk_space::is_full(ctx, node) {
        Some(Gap::DiskFull)
    } else {
        (!ctx.takes_part(id, node)).then_some(Gap::Recovering)
    }
}

/// Returns the gap of a replica that was asked for its position, because it was `assumed` to have that one.
fn judge(assumed: Option<Gap>, report: Option<PositionReport>, last: Option<LogId>) -> Option<Gap> {
    // Each replica writes the first entry by itself when it opens (docs/adr/0018).
    let needed = last.filter(|last| last.index > 0);
    match (assumed, report) {
        (Some(Gap::HaltedAhead), Some(it)) if !it.is_recovering && it.position.last <= last => {
            Some(Gap::Halted)
        }
        (Some(Gap::HaltedAhead), _) => assumed,
        (_, None) => Some(Gap::Silent),
        (_, Some(it)) if it.is_recovering => Some(Gap::Recovering),
        (_, Some(it)) => (it.position.last < needed).then_some(Gap::Behind),
    }
}

/// Returns a node's positions, or none if it fails.
async fn fetch(
    ctx: &Arc<Context>,
    recovery: &Arc<Recovery>,
    node: NodeId,
    ids: Vec<GroupId>,
) -> Vec<PositionReport> {
    let reports = match ctx.peer(node) {
        _ if node == ctx.node() => positions::own(ctx, recovery, ids).await.map(|it| it.1),
        Some(peer) => rpc::positions::fetch(&peer, &ids, DEADLINE).await,
        None => Err(ReadError::NoLeader),
    };
    reports.unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_replica_is_complete_if_it_has_the_last_entry_or_can_write_it_by_itself() {
        let id = |term, index| Some(LogId { term, index });
        let gap = |own, is_recovering, last| {
            let mut report = PositionReport::default();
            (report.position.last, report.is_recovering) = (own, is_recovering);
            judge(Some(Gap::Behind), Some(report), last)
        };
        assert_eq!(gap(id(2, 9), false, id(2, 8)), None);
        assert_eq!(gap(None, false, id(0, 0)), None);
        assert_eq!(gap(None, false, id(1, 1)), Some(Gap::Behind));
        assert_eq!(gap(id(1, 9), false, id(2, 8)), Some(Gap::Behind));
        assert_eq!(gap(id(2, 8), true, id(2, 8)), Some(Gap::Recovering));
        assert_eq!(judge(Some(Gap::Behind), None, None), Some(Gap::Silent));
    }

    #[test]
    fn a_halted_replica_may_have_the_only_copy_of_an_entry() {
        let mut report = PositionReport::default();
        report.position.last = Some(LogId { term: 2, index: 9 });
        let gap = |report, index| {
            judge(
                Some(Gap::HaltedAhead),
                report,
                Some(LogId { term: 2, index }),
            )
        };
        assert_eq!(gap(Some(report), 9), Some(Gap::Halted));
        assert_eq!(gap(Some(report), 8), Some(Gap::HaltedAhead));
        assert_eq!(gap(None, 9), Some(Gap::HaltedAhead));
    }
}
