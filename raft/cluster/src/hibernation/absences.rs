//! What this node remembers of others that were away.

use std::collections::BTreeMap;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::Mutex;

use accord_runtime::lock::lock;
use accord_storage::GroupId;
use accord_transport::NodeId;
use futures_util::FutureExt;
use tokio::sync::Notify;

#[derive(Default)]
pub(crate) struct Absences {
    /// For each node, the groups that were closed here without its confirmation that it has caught up: a number for
    /// each channel that was used while it was away.
    lagging: Mutex<BTreeMap<NodeId, BTreeSet<GroupId>>>,
    /// For each node, how many of the groups that were taken from there have yet to be woken.
    waking: Mutex<BTreeMap<NodeId, usize>>,
    /// Nodes that are being asked. A permit says that one was lost and came back meanwhile.
    asking: Mutex<BTreeMap<NodeId, Arc<Notify>>>,
}

impl Absences {
    pub(super) fn note(&self, group: GroupId, node: NodeId) {
        lock(&self.lagging).entry(node).or_default().insert(group);
    }

    pub(super) fn take(&self, node: NodeId) -> BTreeSet<GroupId> {
        lock(&self.lagging).remove(&node).unwrap_or_default()
    }

    pub(super) fn set_waking(&self, node: NodeId, groups: usize) {
        lock(&self.waking).insert(node, groups);
    }

    /// The number of sleeping groups in which the node may lack entries.
    pub(super) fn count(&self, node: NodeId) -> usize {
        let noted = lock(&self.lagging).get(&node).map_or(0, BTreeSet::len);
        noted + lock(&self.waking).get(&node).unwrap_or(&0)
    }

    /// `None` if a task for this node is under way: it goes round once more then.
    pub(super) fn begin(&self, node: NodeId) -> Option<Arc<Notify>> {
        let mut asking = lock(&self.asking);
        if let Some(again) = asking.get(&node) {
            again.notify_one();
            return None;
        }
        let again = Arc::new(Notify::new());
        asking.insert(node, Arc::clone(&again));
        Some(again)
    }

    /// Whether the task may end: false if it is to go round once more.
    pub(super) fn end(&self, node: NodeId, again: &Notify) -> bool {
        let mut asking = lock(&self.asking);
        let ends = again.notified().now_or_never().is_none();
        if ends {
            asking.remove(&node);
        }
        ends
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_that_returns_while_it_is_asked_is_asked_once_more() {
        let absences = Absences::default();
        let again = absences.begin(2).expect("nobody asks it");
        assert!(absences.begin(3).is_some(), "another node is another task");
        for _ in 0..3 {
            assert!(absences.begin(2).is_none(), "one task for each node");
        }
        assert!(!absences.end(2, &again), "it was back again");
        assert!(absences.end(2, &again), "once");
        assert!(absences.begin(2).is_some());
    }

    #[test]
    fn what_a_node_missed_is_kept_until_it_is_taken() {
        let absences = Absences::default();
        for id in [7, 8, 7] {
            absences.note(GroupId(id), 2);
        }
        absences.note(GroupId(9), 3);
        assert_eq!(absences.take(2).len(), 2);
        assert!(absences.take(2).is_empty());
        assert_eq!(absences.take(3).into_iter().next(), Some(GroupId(9)));
    }
}
