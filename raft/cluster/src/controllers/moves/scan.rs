//! Scans the channels for those that need a move. A scan keeps only a cursor, so its memory does not depend on the
//! number of channels, and a new coordinator simply starts again.

use std::collections::BTreeSet;
use std::time::Duration;

use accord_consensus::quorum;
use accord_machine::MachineError;
use accord_machine::View;
use accord_machine::directory;
use accord_machine::directory::moves;
use accord_machine::directory::planner::Decision;
use accord_machine::directory::planner::Planner;
use accord_machine::directory::planner::Rebalance;
use accord_machine::directory::roster::Plan;
use accord_transport::NodeId;
use tokio::time::Instant;

use crate::api::format;

/// The maximum number of groups that one step reads.
const PAGE_GROUPS: u64 = 1_024;
/// The minimum pause after a pass that could begin no move. A longer pass is followed by a longer pause.
const IDLE_PAUSE_MIN: Duration = Duration::from_secs(1);

/// A group, the epoch of its placement, and its target.
pub(super) type Target = (u64, u64, Vec<NodeId>);

#[derive(Clone, Debug)]
pub(super) struct Scan {
    pub(super) plan: Plan,
    rebalance: Rebalance,
    /// The pass in progress, or the last one.
    pass: Pass,
    /// The reason why the last complete pass left channels waiting.
    pub(super) waiting: Option<String>,
}

#[derive(Clone, Debug)]
struct Pass {
    next: u64,
    began_at: Instant,
    /// Set once the pass is complete: the earliest start of the next.
    next_at: Option<Instant>,
    /// Whether the pass has seen a channel that moves.
    has_moves: bool,
    has_begun_moves: bool,
    blocked: u64,
    /// The reason why the first of the blocked channels cannot move.
    reason: Option<String>,
}

impl Scan {
    pub(super) fn new(plan: Plan, now: Instant) -> Scan {
        Scan {
            plan,
            rebalance: match plan.rebalances {
                true => Rebalance::TowardShares,
                false => Rebalance::No,
            },
            pass: Pass::new(now),
            waiting: None,
        }
    }

    /// Whether a complete pass has found every channel in its place.
    pub(super) fn is_done(&self) -> bool {
        self.is_clean() && self.rebalance != Rebalance::TowardShares
    }

    /// Returns whether a pass is in progress. It begins one if that is due and no move is running.
    pub(super) fn resume(&mut self, has_running_moves: bool, now: Instant) -> bool {
        let Some(next_at) = self.pass.next_at else {
            return true;
        };
        if self.is_clean() && self.rebalance == Rebalance::TowardShares {
            self.rebalance = Rebalance::Fully;
        } else if has_running_moves || now < next_at {
            return false;
        }
        self.pass = Pass::new(now);
        true
    }

    /// Continues the pass until it has found `wanted` moves, or for one page. `down` lists the unreachable nodes.
    pub(super) fn step(
        &mut self,
        rows: &dyn View,
        planner: &mut Planner,
        down: &BTreeSet<NodeId>,
        wanted: usize,
    ) -> Result<Vec<Target>, MachineError> {
        let (pass, end) = (&mut self.pass, directory::next_group(rows)?);
        let page_end = end.min(pass.next + PAGE_GROUPS);
        let mut targets = Vec::new();
        while pass.next < page_end && targets.len() < wanted {
            let group = pass.next;
            pass.next += 1;
            let Some((_, placement)) = moves::placed_channel(rows, group)? else {
                continue;
            };
            if placement.moving.is_some() {
                pass.has_moves = true;
                continue;
            }
            match (
                planner.decide(&placement.voters, self.rebalance),
                without_majority(&placement.voters, down),
            ) {
                (Decision::Stay, _) => {}
                (Decision::Wait(nodes), _) => pass.block(|| waits_for(&nodes)),
                (Decision::Move(_), Some(reason)) => pass.block(|| reason),
                (Decision::Move(target), None) => {
                    planner.record(&placement.voters, &target);
                    targets.push((group, placement.epoch, target));
                    (pass.has_moves, pass.has_begun_moves) = (true, true);
                }
            }
        }
        if pass.next >= end {
            let now = Instant::now();
            let idle = IDLE_PAUSE_MIN.max(4 * (now - pass.began_at));
            pass.next_at = Some(if pass.has_begun_moves {
                now
            } else {
                now + idle
            });
            let count = format::channels_have(pass.blocked);
            self.waiting = pass
                .reason
                .as_ref()
                .map(|reason| format!("{count} to wait before moving: {reason}"));
        }
        Ok(targets)
    }

    fn is_clean(&self) -> bool {
        self.pass.next_at.is_some() && !self.pass.has_moves && self.pass.blocked == 0
    }
}

impl Pass {
    fn new(now: Instant) -> Pass {
        Pass {
            next: 1,
            began_at: now,
            next_at: None,
            has_moves: false,
            has_begun_moves: false,
            blocked: 0,
            reason: None,
        }
    }

    fn block(&mut self, reason: impl FnOnce() -> String) {
        self.blocked += 1;
        self.reason.get_or_insert_with(reason);
    }
}

/// Explains that a channel waits for one of these nodes.
pub(super) fn waits_for(nodes: &[NodeId]) -> String {
    format!(
        "a new replica belongs on {}, which cannot accept one now",
        format::nodes(nodes)
    )
}

/// Explains why these voters cannot commit, if that is so.
pub(super) fn without_majority(voters: &[NodeId], down: &BTreeSet<NodeId>) -> Option<String> {
    let away: Vec<NodeId> = voters
        .iter()
        .copied()
        .filter(|node| down.contains(node))
        .collect();
    (voters.len() - away.len() < quorum(voters.len())).then(|| {
        format!(
            "a majority of the replicas is down, on {}",
            format::nodes(&away)
        )
    })
}
