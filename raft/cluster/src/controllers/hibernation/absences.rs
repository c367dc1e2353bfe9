//! Tracks the groups that hibernated while a peer was unavailable.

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
    /// For each peer, the groups that closed here before it confirmed that it had caught up. Holds one id for
    /// each channel used during the peer's absence.
    lagging: Mutex<BTreeMap<NodeId, BTreeSet<GroupId>>>,
    /// For each peer, the number of groups taken from `lagging` that have not been woken yet.
    waking: Mutex<BTreeMap<NodeId, usize>>,
    /// The peers with a running catch-up task. A stored permit means that the peer has reconnected since the
    /// pass began.
    catch_up_tasks: Mutex<BTreeMap<NodeId, Arc<Notify>>>,
}

impl Absences {
    pub(super) fn record_lagging(&self, group: GroupId, node: NodeId) {
        lock(&self.lagging).entry(node).or_default().insert(group);
    }

    pub(super) fn take(&self, node: NodeId) -> BTreeSet<GroupId> {
        lock(&self.lagging).remove(&node).unwrap_or_default()
    }

    pub(super) fn set_waking(&self, node: NodeId, groups: usize) {
        lock(&self.waking).insert(node, groups);
    }

    /// Returns the number of hibernating groups in which the peer may lack entries.
    pub(super) fn count(&self, node: NodeId) -> usize {
        let noted = lock(&self.lagging).get(&node).map_or(0, BTreeSet::len);
        noted + lock(&self.waking).get(&node).unwrap_or(&0)
    }

    /// Returns the hibernating groups in which the peer may lack entries, or `None` while some are being woken.
    pub(super) fn listed(&self, node: NodeId) -> Option<BTreeSet<GroupId>> {
        let lagging = lock(&self.lagging);
        let is_waking = lock(&self.waking).get(&node).is_some_and(|it| *it > 0);
        (!is_waking).then(|| lagging.get(&node).cloned().unwrap_or_default())
    }

    /// Registers a catch-up task for the peer. If one is already running, requests another pass from it and
    /// returns `None`.
    pub(super) fn begin(&self, node: NodeId) -> Option<Arc<Notify>> {
        let mut catch_up_tasks = lock(&self.catch_up_tasks);
        if let Some(again) = catch_up_tasks.get(&node) {
            again.notify_one();
            return None;
        }
        let again = Arc::new(Notify::new());
        catch_up_tasks.insert(node, Arc::clone(&again));
        Some(again)
    }

    /// Unregisters the peer's catch-up task. Returns false instead if another pass was requested.
    pub(super) fn end(&self, node: NodeId, again: &Notify) -> bool {
        let mut catch_up_tasks = lock(&self.catch_up_tasks);
        let ends = again.notified().now_or_never().is_none();
        if ends {
            catch_up_tasks.remove(&node);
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
            absences.record_lagging(GroupId(id), 2);
        }
        absences.record_lagging(GroupId(9), 3);
        assert_eq!(absences.take(2).len(), 2);
        assert!(absences.take(2).is_empty());
        assert_eq!(absences.take(3).into_iter().next(), Some(GroupId(9)));
    }
}
