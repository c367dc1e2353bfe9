//! Eras: which copy of the data a cluster goes by. Pure.
//!
//! A new cluster is in its first era. When an operator has decided that one node's copy counts (`accord recover`), a
//! new one begins with that node as its source, and a node that belongs to an earlier era has data that may
//! contradict it.

use accord_transport::NodeId;
use bincode::Decode;
use bincode::Encode;

/// Ordered by when they began.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Encode, Decode)]
pub(crate) struct Era {
    /// Unix milliseconds of the recovery; 0 for the first era.
    pub(crate) since_ms: u64,
    /// The node whose copy counts; of no meaning in the first era.
    pub(crate) source: NodeId,
}

impl Era {
    /// The node from whose copy alone the others are made, if there is one.
    pub(crate) fn source(self) -> Option<NodeId> {
        (self.since_ms > 0).then_some(self.source)
    }
}
