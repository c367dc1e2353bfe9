//! The replicas that have halted on peers because of damage (docs/adr/0050). Their nodes are up, so no link reveals that.

use std::collections::BTreeMap;
use std::collections::BTreeSet;
use std::sync::PoisonError;
use std::sync::RwLock;

use accord_storage::GroupId;
use accord_transport::NodeId;

#[derive(Default)]
pub struct HaltedReplicas(RwLock<BTreeMap<NodeId, BTreeSet<GroupId>>>);

impl HaltedReplicas {
    pub fn contains(&self, group: GroupId, node: NodeId) -> bool {
        let nodes = self.0.read().unwrap_or_else(PoisonError::into_inner);
        nodes.get(&node).is_some_and(|it| it.contains(&group))
    }

    pub fn on(&self, node: NodeId) -> BTreeSet<GroupId> {
        let nodes = self.0.read().unwrap_or_else(PoisonError::into_inner);
        nodes.get(&node).cloned().unwrap_or_default()
    }

    /// Replaces a peer's list. Returns the groups that have entered or left it.
    pub fn replace(&self, node: NodeId, halted: BTreeSet<GroupId>) -> Vec<GroupId> {
        let mut nodes = self.0.write().unwrap_or_else(PoisonError::into_inner);
        let before = nodes.remove(&node).unwrap_or_default();
        let changed = before.symmetric_difference(&halted).copied().collect();
        if !halted.is_empty() {
            nodes.insert(node, halted);
        }
        changed
    }
}
