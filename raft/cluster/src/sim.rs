//! Gives the simulation access to this crate's internal state. Simulated clocks and I/O are in
//! `accord_runtime`.
//!
//! All simulation state is thread-local, as in `accord_storage::sim`.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use accord_consensus::Membership;
use accord_storage::Entry;
use accord_storage::GroupId;
use accord_storage::LogId;

pub use crate::planted_membership::Bug;
pub use crate::planted_membership::plant;
pub use accord_consensus::sim::membership_in;
pub use accord_consensus::sim::restore_leaders;
pub use accord_runtime::shaped::carried;
pub use accord_runtime::shaped::set_bandwidth;
pub use accord_runtime::sim::EPOCH_MS;
pub use accord_runtime::sim::register_node;
pub use accord_runtime::sim::set_clock;
pub use accord_runtime::sim::set_stutter;
pub use accord_runtime::sim::take_reports;
pub use accord_runtime::sim::true_ms;

use accord_machine as machine;
use accord_transport::NodeId;

use crate::Node;
use crate::groups::group::GroupHandle;
use crate::groups::group::Replica;

/// Starts a simulation on this thread, in this crate and its dependencies.
pub fn begin(seed: u64) {
    plant(None);
    accord_runtime::sim::begin(seed);
    accord_storage::sim::begin();
    accord_runtime::shaped::reset();
    accord_consensus::sim::begin();
}

/// A view of one open replica, which checkers inspect between simulation steps.
pub struct Probe {
    group: u64,
    node: NodeId,
    replica: Arc<Replica>,
}

impl Node {
    /// Returns a probe for each open replica on this node.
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

    /// Returns a group's read index, if a quorum confirms this node as its leader.
    pub async fn read_index(&self, group: u64) -> Option<u64> {
        self.groups().get(GroupId(group)).confirm().await.ok()
    }

    /// Campaigns without a pre-vote, as a candidate does that passed its pre-vote just before another one won.
    pub async fn campaign(&self, group: u64) {
        if let Ok(replica) = self.groups().get(GroupId(group)).replica().await {
            replica.consensus.campaign(false).await;
        }
    }

    /// Transfers a group's leadership, whether or not the successor is up.
    pub async fn hand_over(&self, group: u64, successor: u64) {
        let group = self.groups().get(GroupId(group));
        crate::controllers::leadership::hand_over(group, vec![successor]).await;
    }

    /// Makes a read of a replica find malformed data. With `halts`, the replica cannot continue either.
    pub fn damage(&self, group: u64, halts: bool) {
        let (store, id) = (&self.groups().ctx.store, GroupId(group));
        store.report_corruption(id, "planted by the simulation".to_owned());
        assert!(!halts || store.halt(id));
    }

    /// Drops all groups, as a process exit would. A node's components form reference cycles, which would leak
    /// with every simulated crash.
    pub fn abandon(&self) {
        drop(self.groups().take_all());
    }
}

impl Probe {
    pub fn group(&self) -> u64 {
        self.group
    }

    /// Returns the current term if this replica is the confirmed leader.
    pub fn leads(&self) -> Option<u64> {
        let leadership = self.replica.consensus.leadership();
        (leadership.confirmed() == Some(self.node)).then_some(leadership.term())
    }

    /// Returns the index below which this replica knows all entries to be committed and has delivered their
    /// outcomes.
    pub fn computed_next(&self) -> u64 {
        self.replica
            .consensus
            .computed_next()
            .load(Ordering::Acquire)
    }

    /// Returns the id of the last entry whose rows are readable.
    pub fn applied(&self) -> Option<LogId> {
        self.replica.consensus.group().applied()
    }

    /// Returns the entry at `index`, even if it was purged from the Raft log.
    ///
    /// # Errors
    /// If the entry cannot be read.
    pub fn entry(&self, index: u64) -> Result<Option<Entry>, accord_storage::Error> {
        let group = self.replica.consensus.group();
        group.history(index)
    }

    /// Returns a hash of the replica's rows as of [`Probe::applied`].
    ///
    /// # Errors
    /// If the rows cannot be read.
    pub fn digest(&self) -> Result<[u8; 32], machine::MachineError> {
        machine::digest(&self.replica.rows)
    }

    /// Returns the newest seq delivered on this node.
    pub fn head(&self) -> u64 {
        self.replica.tap.head()
    }

    /// Returns the last membership in the log.
    pub fn membership(&self) -> Arc<Membership> {
        self.replica.consensus.membership()
    }

    pub fn voters(&self) -> Vec<NodeId> {
        self.replica.consensus.voters()
    }
}
