//! Begins the replacement of a node that has been unreachable for too long (docs/adr/0051).
//!
//! Every node times the absences, so that a new leader of the directory does not start from zero, and so that each can
//! explain a blocked replacement. Only the leader acts. `voters` takes the later steps.

use std::collections::BTreeMap;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use accord_machine::directory;
use accord_machine::directory::REPLACEMENT_LEVEL;
use accord_machine::directory::Replace;
use accord_machine::directory::ReplaceStep;
use accord_machine::directory::roster::NodeState;
use accord_machine::directory::roster::Roster;
use accord_transport::NodeId;
use accord_transport::Transport;
use tokio::sync::watch;
use tokio::time::Instant;

use super::Moves;
use crate::api::HealthProblem;
use crate::api::ProblemCode;
use crate::api::ReadError;
use crate::api::Replacement;
use crate::api::format;
use crate::api::storage_error;
use crate::context::Context;
use crate::controllers::runner::Controller;
use crate::controllers::runner::Next;
use crate::controllers::runner::changed;
use crate::groups::group::Replica;

/// The interval between checks while a node is unreachable.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// A longer gap between two checks means that this process was paused, and may have missed a node's return.
const GAP_MAX: Duration = Duration::from_secs(10);
/// With fewer replicas, a channel loses its majority with the dead node, and cannot move.
const REPLICATION_MIN: u32 = 3;

pub(crate) struct ReplaceDead {
    moves: Arc<Moves>,
    directory: Arc<Replica>,
    sights: watch::Receiver<u64>,
    rosters: watch::Receiver<Arc<Roster>>,
    absences: Absences,
    /// The replacements as of the last step, for logging their changes.
    logged: BTreeMap<NodeId, Replacement>,
}

impl ReplaceDead {
    /// `sights` changes whenever a node's links do.
    pub(crate) async fn start(moves: Arc<Moves>, sights: watch::Receiver<u64>) -> Self {
        ReplaceDead {
            directory: moves.groups.opened_directory().await,
            rosters: moves.groups.ctx.roster.changes(),
            absences: Absences::default(),
            logged: BTreeMap::new(),
            sights,
            moves,
        }
    }

    /// Lists the members that no node reaches. A node that is cut off from the majority cannot tell, and lists none.
    fn unreachable(&self, roster: &Roster) -> Vec<NodeId> {
        let ctx = &self.moves.groups.ctx;
        let view = ctx.transport().map(Transport::alive);
        let is_unseen = |node| view.as_ref().is_some_and(|view| view.seen_by(node) == 0);
        let membership = self.directory.consensus.membership();
        let has_majority = membership.is_quorum(|node| ctx.is_up(node));
        let mut nodes = roster.nodes(NodeState::holds_replicas);
        nodes.retain(|node| has_majority && !ctx.is_up(*node) && is_unseen(*node));
        nodes
    }

    fn log_changes(&mut self, roster: &Roster) {
        let ctx = &self.moves.groups.ctx;
        let mut before =
            std::mem::replace(&mut self.logged, self.moves.board.replacements(ctx, roster));
        for (node, replacement) in &self.logged {
            if before.remove(node).as_ref() != Some(replacement) {
                tracing::warn!("{}", describe(ctx, *node, replacement).message);
            }
        }
        for node in before.into_keys().filter(|node| ctx.is_up(*node)) {
            tracing::info!(node, "a node that was considered dead is back in service");
        }
    }
}

impl Controller for ReplaceDead {
    const NAME: &'static str = "dead-nodes";

    async fn step(&mut self) -> Result<Next, ReadError> {
        let (groups, ctx) = (&self.moves.groups, &self.moves.groups.ctx);
        let roster = ctx.roster.latest();
        let mut dead = Vec::new();
        if let Some(limit) = ctx.options.moves.replace_dead_after {
            let unreachable = self.unreachable(&roster);
            dead = self.absences.record(&unreachable, Instant::now(), limit);
        }
        let replaced = directory::replaced(&self.directory.rows).map_err(storage_error)?;
        dead.retain(|node| !replaced.contains_key(node));
        let has_level = groups.witness.has_level(REPLACEMENT_LEVEL);
        let obstacle = obstacle(&roster, has_level, |node| ctx.is_up(node));
        let blocked = dead
            .iter()
            .filter_map(|node| Some((*node, obstacle.clone()?)));
        self.moves.board.set_blocked(blocked.collect());
        let leads = self.directory.consensus.leadership().confirmed() == Some(ctx.node());
        if let Some(&node) = dead.first().filter(|_| leads && obstacle.is_none()) {
            let (revision, step) = (roster.revision, ReplaceStep::Begin);
            groups
                .reconcile(&[Replace {
                    revision,
                    node,
                    step,
                }])
                .await;
        }
        let is_whole = ctx.nodes().into_iter().all(|node| ctx.is_up(node));
        self.log_changes(&roster);
        Ok(match is_whole {
            true => Next::Event,
            false => Next::Beat(CHECK_INTERVAL),
        })
    }

    async fn event(&mut self) {
        tokio::select! {
            biased;
            () = changed(&mut self.sights) => {}
            () = changed(&mut self.rosters) => {}
        }
    }
}

/// Describes a replacement for an operator.
pub(crate) fn describe(ctx: &Context, node: NodeId, replacement: &Replacement) -> HealthProblem {
    let code = match replacement {
        Replacement::Blocked(_) => ProblemCode::ReplacementBlocked,
        Replacement::Done(_) if !ctx.is_up(node) => ProblemCode::NodeReplaced,
        Replacement::Moving | Replacement::Done(_) => ProblemCode::NodeReplacing,
    };
    let message = match replacement {
        Replacement::Blocked(reason) => format!("node {node} cannot be replaced: {reason}"),
        _ if ctx.is_up(node) => format!(
            "node {node} has returned, and gets replicas again once it has caught up and has enough disk space"
        ),
        Replacement::Moving => {
            format!("node {node} is being replaced: its replicas are re-created on the other nodes")
        }
        Replacement::Done(_) => format!(
            "node {node} is down and was replaced: start it again, or run `accord cluster remove {node}`"
        ),
    };
    code.of_node(node, message)
}

/// The times since which nodes have been unreachable without interruption.
#[derive(Default)]
struct Absences {
    since: BTreeMap<NodeId, Instant>,
    checked_at: Option<Instant>,
}

impl Absences {
    /// Records the nodes that are unreachable now, and returns those that have been for `limit`.
    fn record(&mut self, unreachable: &[NodeId], now: Instant, limit: Duration) -> Vec<NodeId> {
        let is_continuous = self
            .checked_at
            .replace(now)
            .is_some_and(|it| now - it <= GAP_MAX);
        self.since
            .retain(|node, _| is_continuous && unreachable.contains(node));
        let mut dead = unreachable.to_vec();
        dead.retain(|node| now - *self.since.entry(*node).or_insert(now) >= limit);
        dead
    }
}

/// Explains why no replacement may begin, if that is so.
fn obstacle(roster: &Roster, has_level: bool, is_up: impl Fn(NodeId) -> bool) -> Option<String> {
    let members = roster.nodes(NodeState::holds_replicas);
    let (up, down): (Vec<NodeId>, Vec<NodeId>) = members.iter().partition(|node| is_up(**node));
    let replicas = roster.replication as usize;
    // A node without a zone is a zone of its own.
    let zones = |nodes: &[NodeId]| {
        let zone = |node: &NodeId| roster.nodes[node].zone.as_deref().ok_or(*node);
        nodes.iter().map(zone).collect::<BTreeSet<_>>().len()
    };
    Some(if !has_level {
        "the cluster's upgrade is not finalized".to_owned()
    } else if roster.replication < REPLICATION_MIN {
        format!("channels with fewer than {REPLICATION_MIN} replicas have no majority without it")
    } else if down.len() > 1 && 3 * down.len() >= members.len() {
        format!(
            "{} are unreachable, which is a third of the nodes or more. Start them, or remove those that are gone",
            format::nodes(&down)
        )
    } else if up.len() < replicas {
        format!(
            "{replicas} replicas need {replicas} nodes, and {} are up. Add a node",
            up.len()
        )
    } else if zones(&up) < zones(&members).min(replicas) {
        "a zone has no running node. Add a node in that zone".to_owned()
    } else {
        return None;
    })
}

#[cfg(test)]
mod tests {
    use accord_machine::directory::roster::RosterNode;

    use super::*;

    #[test]
    fn only_an_absence_that_was_observed_throughout_counts() {
        let (mut absences, start) = (Absences::default(), Instant::now());
        let mut dead_at = |seconds, unreachable: &[NodeId]| {
            let now = start + Duration::from_secs(seconds);
            absences.record(unreachable, now, Duration::from_secs(8))
        };
        assert!(dead_at(0, &[4, 5]).is_empty());
        assert!(dead_at(4, &[5]).is_empty());
        assert_eq!(dead_at(8, &[4, 5]), [5]);
        assert_eq!(dead_at(16, &[4, 5]), [4, 5]);
        assert!(dead_at(60, &[4, 5]).is_empty(), "this process was paused");
    }

    /// `nodes` has the zone of each node, as a letter that is capital while the node is down.
    #[track_caller]
    fn check(nodes: &str, replication: u32, expected: Option<&str>) {
        let record = |zone: char| RosterNode {
            api: String::new(),
            peer: String::new(),
            zone: Some(zone.to_lowercase().to_string()),
            state: NodeState::Active,
        };
        let roster = Roster {
            replication,
            nodes: (1..).zip(nodes.chars().map(record)).collect(),
            ..Roster::default()
        };
        let is_up = |node| {
            (1..)
                .zip(nodes.chars())
                .any(|it| it.0 == node && it.1.is_lowercase())
        };
        assert!(obstacle(&roster, false, is_up).is_some());
        match (obstacle(&roster, true, is_up), expected) {
            (Some(found), Some(expected)) => assert!(found.contains(expected), "{found}"),
            (found, expected) => assert_eq!(found.as_deref(), expected),
        }
    }

    #[test]
    fn a_replacement_needs_enough_nodes_in_the_right_zones() {
        check("abcD", 3, None);
        check("aaaA", 3, None);
        check("aabbcC", 3, None);
        check("abcdeFG", 3, None);
        check("abC", 3, Some("3 replicas need 3 nodes, and 2 are up"));
        check("abcD", 2, Some("fewer than 3 replicas"));
        check("abcDE", 3, Some("nodes 4 and 5 are unreachable"));
        check("aabbC", 3, Some("a zone has no running node"));
    }
}
