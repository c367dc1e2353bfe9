//! Eras: which copy of the data a cluster goes by. Pure.
//!
//! A new cluster is in its first era. When an operator has decided that one node's copy counts (`accord recover`), a
//! new one begins with that node as its source, and a node that belongs to an earlier era has data that may
//! contradict it.

use std::fmt;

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

/// Identifies one history of a channel. It changes whenever a recovery may have reused the channel's sequence
/// numbers, and is equal on all nodes. Its text is opaque and consists of `0-9`, `a-f` and `-`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ChannelEra {
    cluster: Era,
}

impl ChannelEra {
    pub(crate) fn new(cluster: Era) -> ChannelEra {
        ChannelEra { cluster }
    }
}

impl fmt::Display for ChannelEra {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:x}-{:x}", self.cluster.since_ms, self.cluster.source)
    }
}
