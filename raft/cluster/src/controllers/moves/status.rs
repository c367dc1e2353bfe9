//! The state of the moves, for operators.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::Mutex;

use accord_machine::MachineError;
use accord_machine::directory;
use accord_machine::directory::moves;
use accord_machine::directory::planner::Planner;
use accord_machine::directory::roster::NodeState;
use accord_machine::directory::roster::Roster;
use accord_runtime::lock::lock;

use super::wire::Report;
use crate::api::MoveStatus;
use crate::api::format;
use crate::groups::group::Replica;

/// The coordinator's latest report, as this node knows it.
#[derive(Default)]
pub(crate) struct Board(Mutex<Arc<Report>>);

impl Board {
    pub(super) fn set(&self, report: Report) {
        *lock(&self.0) = Arc::new(report);
    }

    pub(crate) fn report(&self) -> Arc<Report> {
        Arc::clone(&lock(&self.0))
    }

    /// Describes the moves that make no progress.
    pub(crate) fn problems(&self) -> Vec<String> {
        let report = self.report();
        let stuck: Vec<&String> = report
            .moves
            .values()
            .filter_map(|it| it.stuck.as_ref())
            .collect();
        let count = format::channels_have(stuck.len() as u64);
        let stuck = stuck
            .first()
            .map(|reason| format!("{count} a stuck move: {reason}"));
        stuck.into_iter().chain(report.waiting.clone()).collect()
    }

    /// Lists the moves in progress, oldest first.
    ///
    /// # Errors
    /// If the directory cannot be read.
    pub(crate) fn list(&self, directory: &Replica) -> Result<Vec<MoveStatus>, MachineError> {
        let (report, mut list) = (self.report(), Vec::new());
        for (group, placement) in moves::in_progress(&directory.rows)? {
            let progress = report.moves.get(&group).cloned().unwrap_or_default();
            list.extend(
                directory::channel_of_group(&directory.rows, group)?.map(|channel| MoveStatus {
                    channel,
                    to: placement.target().to_vec(),
                    from: placement.voters,
                    bytes_left: progress.bytes_left,
                    stuck: progress.stuck,
                }),
            );
        }
        Ok(list)
    }
}

/// Estimates the moves that have not finished under `roster`. The result is 0 only once the cluster has settled: a
/// plan counts as at least one, and so does each node that has yet to start or stop voting in the directory.
///
/// # Errors
/// If the directory cannot be read.
pub(crate) fn pending(directory: &Replica, roster: &Roster) -> Result<u64, MachineError> {
    let membership = directory.consensus.membership();
    let is_changing = |(node, record): &(&u64, &directory::roster::RosterNode)| match record.state {
        NodeState::Joining => false,
        NodeState::Active | NodeState::Draining => !membership.voters().contains(node),
        NodeState::Leaving => true,
    };
    let nodes = roster.nodes.iter().filter(is_changing).count() as u64;
    let channels = channels_to_move(directory, roster)?;
    Ok(match roster.plan {
        Some(_) => channels.max(nodes).max(1),
        None if roster.revision > 0 => nodes,
        None => 0,
    })
}

/// Estimates the number of channels that the roster's plan has yet to move, including those that are moving.
///
/// # Errors
/// If the directory cannot be read.
pub(crate) fn channels_to_move(directory: &Replica, roster: &Roster) -> Result<u64, MachineError> {
    let Some(plan) = roster.plan else {
        return Ok(0);
    };
    let (nodes, moving) = (
        directory::nodes(&directory.rows)?,
        moves::in_progress(&directory.rows)?,
    );
    // Every channel has one preferred leader.
    let channels = nodes.iter().map(|node| node.preferred).sum();
    let planner = Planner::new(roster, nodes, &moving, BTreeSet::new());
    Ok(planner.estimate(plan, channels) + moving.len() as u64)
}
