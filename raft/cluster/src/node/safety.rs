//! The safety check, for operators.

use accord_transport::NodeId;

use super::Node;
use crate::controllers::safety::Redundancy;
use crate::controllers::safety::Undecided;

impl Node {
    /// Returns what the groups of a node keep without it, or `None` if the cluster has no such node.
    pub async fn redundancy_without(&self, node: NodeId) -> Option<Result<Redundancy, Undecided>> {
        self.ctx().roster.state(node)?;
        Some(self.services().safety.check(node).await)
    }
}
