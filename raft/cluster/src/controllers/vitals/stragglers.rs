//! Counts the lagging followers in the groups that this node leads.

use std::collections::BTreeMap;

use accord_machine::DIRECTORY;
use accord_storage::GroupId;
use accord_transport::NodeId;

use crate::groups::group::GroupHandle;

#[derive(Default)]
pub(super) struct Stragglers {
    /// The applied index of each group that this node leads, at the previous count.
    applied: BTreeMap<GroupId, u64>,
}

impl Stragglers {
    /// Counts, for each peer, the open groups in which it is detached or lacks an entry that this node had
    /// applied at the previous count.
    pub(super) fn count(&mut self, open: &[GroupHandle]) -> BTreeMap<NodeId, u64> {
        let mut counts = BTreeMap::new();
        let before = std::mem::take(&mut self.applied);
        for group in open.iter().filter(|group| group.id != DIRECTORY) {
            let replica = group.open_replica();
            let Some(replica) = replica.filter(|it| it.consensus.leadership().is_this_node())
            else {
                continue;
            };
            let (lags, detached) = (replica.consensus.lags(), replica.consensus.detached());
            let status = group.status();
            self.applied.insert(group.id, status.applied);
            let lag_max = before
                .get(&group.id)
                .map(|applied| status.last.saturating_sub(*applied));
            for (node, lag) in lags {
                let lacks = detached.contains(&node) || lag_max.is_some_and(|max| lag > max);
                *counts.entry(node).or_default() += u64::from(lacks);
            }
        }
        counts
    }
}
