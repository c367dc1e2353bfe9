//! What a simulation of nodes needs of this crate: a look inside.
//! Clocks and the like are `accord_runtime`'s.
//!
//! Everything here belongs to the thread that simulates, as in `accord_storage::sim`.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use accord_storage::Entry;
use accord_storage::LogId;

pub use accord_consensus::sim::restore_leaders;
pub use accord_runtime::shaped::carried;
pub use accord_runtime::shaped::set_bandwidth;
pub use accord_runtime::sim::EPOCH_MS;
pub use accord_runtime::sim::runs_here;
pub use accord_runtime::sim::set_clock;
pub use accord_runtime::sim::set_stutter;
pub use accord_runtime::sim::take_reports;
pub use accord_runtime::sim::true_ms;

use accord_machine as machine;
use accord_transport::NodeId;

use crate::Node;
use crate::group::GroupHandle;
use crate::group::Replica;

/// Begins a simulation on this thread, those of the crates below included.
pub fn begin(seed: u64) {
    accord_runtime::sim::begin(seed);
    accord_runtime::shaped::reset();
    accord_consensus::sim::begin();
}

/// One open replica of a node, as a checker sees it between two steps of the simulation.
pub struct Probe {
    group: u64,
    node: NodeId,
    replica: Arc<Replica>,
}

impl Node {
    /// All replicas that are open on this node.
    pub fn probe(&self) -> Vec<Probe> {
        let groups = self.groups().all().into_iter();
        let probe = |group: GroupHandle| {
            Some(Probe {
                group: group.id.0,
                node: self.id(),
                replica: group.open_replica()?,
            })
        };
        groups.filter_map(probe).collect()
    }

    /// Forgets everything, as a process that ended has: the parts of a node refer to each other, and a
    /// simulation ends many.
    pub fn abandon(&self) {
        drop(self.groups().take_all());
    }
}

impl Probe {
    pub fn group(&self) -> u64 {
        self.group
    }

    /// The term that this replica leads, if it does.
    pub fn leads(&self) -> Option<u64> {
        let leadership = self.replica.consensus.leadership();
        (leadership.confirmed() == Some(self.node)).then_some(leadership.term())
    }

    /// Entries below this index are committed as far as this replica knows, and their outcomes delivered.
    pub fn computed_next(&self) -> u64 {
        self.replica
            .consensus
            .computed_next()
            .load(Ordering::Acquire)
    }

    /// How far its rows can be read.
    pub fn applied(&self) -> Option<LogId> {
        self.replica.consensus.group().applied()
    }

    /// The entry at `index`, purged or not.
    ///
    /// # Errors
    /// Why it could not be read.
    pub fn entry(&self, index: u64) -> Result<Option<Entry>, accord_storage::Error> {
        let group = self.replica.consensus.group();
        group.history(index)
    }

    /// A hash of its rows as of [`Probe::applied`].
    ///
    /// # Errors
    /// Why they could not be read.
    pub fn digest(&self) -> Result<[u8; 32], machine::MachineError> {
        machine::digest(&self.replica.rows)
    }

    /// Newest seq that was delivered here.
    pub fn head(&self) -> u64 {
        self.replica.tap.head()
    }

    pub fn voters(&self) -> Vec<NodeId> {
        self.replica.consensus.voters()
    }
}
