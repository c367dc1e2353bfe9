//! Describes damage and divergence for operators.

use std::collections::BTreeMap;
use std::collections::BTreeSet;

use accord_machine::DIRECTORY;
use accord_machine::directory;
use accord_storage::GroupId;
use accord_transport::NodeId;

use super::Scrub;
use super::wire::Report;
use crate::api::HealthProblem;
use crate::api::ProblemCode;
use crate::api::format;

/// The number of groups that get a line of their own, for each kind of problem.
const NAMED_MAX: usize = 10;

impl Scrub {
    pub(crate) fn problems(&self) -> Vec<HealthProblem> {
        let (mut without_copy, mut diverged) =
            (BTreeSet::new(), BTreeMap::<u64, BTreeSet<NodeId>>::new());
        let mut problems = Vec::new();
        for (node, mut report) in self.reports() {
            // A node lists a deleted channel until it plans its repair again.
            let is_needed = |id: &u64| self.groups.is_deleted(GroupId(*id)) != Ok(true);
            report.without_copy.retain(is_needed);
            let Report {
                files_damaged: files,
                groups_damaged: damaged,
                groups_set_aside: set_aside,
                ..
            } = report;
            // A node that is down, or lacks intact copies, repairs nothing. Other problems report those causes.
            let lacks_copies = report.without_copy.len() as u64 >= (damaged + set_aside).max(1);
            let can_repair = self.ctx.is_up(node) && !lacks_copies;
            if can_repair && (files > 0 || damaged > 0) {
                let message =
                    format!("node {node} has damaged data (files: {files}, replicas: {damaged})");
                problems.push(ProblemCode::DataDamaged.of_node(node, message));
            }
            if can_repair && set_aside > 0 {
                let message = format!(
                    "node {node} is fetching damaged replicas from its peers ({set_aside} left)"
                );
                problems.push(ProblemCode::Repairing.of_node(node, message));
            }
            without_copy.extend(report.without_copy);
            for (id, other) in report.diverged {
                diverged.entry(id).or_default().extend([node, other]);
            }
        }
        problems.extend(without_copy.into_iter().take(NAMED_MAX).map(|id| {
            let lack = match GroupId(id) == DIRECTORY {
                true => "too few reachable replicas are",
                false => "no reachable replica is",
            };
            ProblemCode::NoIntactCopy.of_cluster(format!(
                "{} is damaged, and {lack} intact",
                self.describe(id)
            ))
        }));
        problems.extend(diverged.into_iter().take(NAMED_MAX).map(|(id, nodes)| {
            let (group, nodes) = (self.describe(id), format::nodes(&Vec::from_iter(nodes)));
            ProblemCode::ReplicasDiffer.of_cluster(format!(
                "the replicas of {group} on {nodes} are not all equal; all copies are kept"
            ))
        }));
        problems
    }

    pub(crate) fn has_reported_damage(&self, node: NodeId) -> bool {
        self.report_of(node)
            .is_some_and(|it| it.files_damaged + it.groups_damaged > 0)
    }

    /// Whether a node has found a group damaged, and no intact replica of it.
    pub(crate) fn lacks_intact_replica(&self, id: GroupId) -> bool {
        self.reports()
            .any(|(_, report)| report.without_copy.contains(&id.0))
    }

    /// Returns the nodes that have set replicas aside.
    pub(crate) fn nodes_with_losses(&self) -> impl Iterator<Item = NodeId> {
        self.reports()
            .filter_map(|(node, report)| (report.groups_set_aside > 0).then_some(node))
    }

    fn reports(&self) -> impl Iterator<Item = (NodeId, Report)> {
        let nodes = self.ctx.nodes().into_iter();
        nodes.filter_map(|node| Some((node, self.report_of(node)?)))
    }

    /// Names a channel by its id, because the name of a private one is not for operators.
    fn describe(&self, id: u64) -> String {
        match directory::channel_of_group(&self.ctx.directory_rows(), id) {
            Ok(Some(channel)) => format!("channel {}", uuid::Uuid::from_bytes(channel.id)),
            _ if id == 0 => "the directory".to_owned(),
            _ => format!("group {id}"),
        }
    }
}
