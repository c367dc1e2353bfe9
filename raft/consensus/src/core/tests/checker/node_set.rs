//! Collections of nodes that a state of the search can copy without allocating. Node ids start at 1.

use std::fmt;
use std::hash::Hash;
use std::hash::Hasher;

use accord_types::NodeId;

/// Enough to replace all of three voters.
pub const NODES_MAX: usize = 6;

/// A set of nodes, with one bit for each.
#[derive(Clone, Copy, Default, PartialEq, Eq, Hash)]
pub struct NodeSet(pub u8);

impl NodeSet {
    pub const EMPTY: NodeSet = NodeSet(0);

    pub fn of(nodes: impl IntoIterator<Item = NodeId>) -> NodeSet {
        nodes.into_iter().fold(NodeSet::EMPTY, NodeSet::with)
    }

    pub fn with(self, node: NodeId) -> NodeSet {
        assert!(
            (1..=NODES_MAX as NodeId).contains(&node),
            "node ids are 1 to {NODES_MAX}"
        );
        NodeSet(self.0 | (1 << node))
    }

    pub fn without(self, node: NodeId) -> NodeSet {
        NodeSet(self.0 & !(1 << node))
    }

    pub fn union(self, other: NodeSet) -> NodeSet {
        NodeSet(self.0 | other.0)
    }

    pub fn difference(self, other: NodeSet) -> NodeSet {
        NodeSet(self.0 & !other.0)
    }

    pub fn contains(self, node: NodeId) -> bool {
        self.0 & (1 << node) != 0
    }

    pub fn iter(self) -> impl Iterator<Item = NodeId> + Clone {
        (1..=NODES_MAX as NodeId).filter(move |node| self.contains(*node))
    }

    pub fn subsets(self) -> impl Iterator<Item = NodeSet> {
        let sets = (0..=self.0).map(NodeSet);
        sets.filter(move |set| set.difference(self) == NodeSet::EMPTY)
    }

    pub fn is_majority_of(self, voters: NodeSet) -> bool {
        2 * (self.0 & voters.0).count_ones() > voters.0.count_ones()
    }
}

impl fmt::Debug for NodeSet {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_set().entries(self.iter()).finish()
    }
}

/// One number for each node of an instance.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub struct PerNode {
    numbers: [u32; NODES_MAX],
    len: usize,
}

impl PerNode {
    pub fn get(&self, node: NodeId) -> u32 {
        self.numbers[node as usize - 1]
    }

    pub fn set(&mut self, node: NodeId, number: u32) {
        self.numbers[node as usize - 1] = number;
    }

    pub fn iter(&self) -> impl Iterator<Item = u32> + Clone {
        self.numbers[..self.len].iter().copied()
    }
}

impl FromIterator<u32> for PerNode {
    fn from_iter<I: IntoIterator<Item = u32>>(numbers: I) -> PerNode {
        let mut all = PerNode::default();
        for number in numbers {
            all.numbers[all.len] = number;
            all.len += 1;
        }
        all
    }
}

/// Skips the unused numbers, because the search is mostly hashing.
impl Hash for PerNode {
    fn hash<H: Hasher>(&self, hasher: &mut H) {
        self.iter().for_each(|number| hasher.write_u32(number));
    }
}
