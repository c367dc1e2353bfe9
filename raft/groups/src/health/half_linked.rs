//! The set of nodes known to have a one-way link (`controllers::one_way`).

use std::collections::BTreeSet;
use std::sync::Mutex;

use accord_runtime::lock::lock;
use accord_transport::NodeId;

#[derive(Default)]
pub struct HalfLinked(Mutex<BTreeSet<NodeId>>);

impl HalfLinked {
    pub fn contains(&self, node: NodeId) -> bool {
        lock(&self.0).contains(&node)
    }

    pub fn set(&self, nodes: BTreeSet<NodeId>) {
        *lock(&self.0) = nodes;
    }
}
