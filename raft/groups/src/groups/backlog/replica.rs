//! The reports of open replicas to the backlog. They run on the commit path, so they do no I/O.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use accord_machine::DIRECTORY;
use accord_machine::Pos;
use accord_machine::channel::Acknowledged;
use accord_runtime::lock::lock;
use accord_storage::GroupId;
use accord_transport::NodeId;

use super::Backlog;
use super::Behind;
use super::Kind;
use super::Place;

pub(super) struct Open {
    /// Tells this replica from the previous one of its group, whose reports may come late.
    number: u64,
    pub(super) is_leader: bool,
    /// Known once the group has been compared with the subscriptions.
    pub(super) place: Option<Place>,
    #[cfg(any(feature = "planted-bugs", feature = "sim"))]
    has_followed: bool,
}

/// The means by which one replica reports.
#[derive(Clone)]
pub struct ReplicaReports {
    backlog: Arc<Backlog>,
    group: GroupId,
    number: u64,
}

impl Backlog {
    /// Registers a replica that is about to open. The caller must report when it has closed, or has failed to open.
    pub fn opening(self: &Arc<Self>, group: GroupId) -> ReplicaReports {
        let state = &mut *lock(&self.state);
        state.opened_count += 1;
        let open = Open {
            number: state.opened_count,
            is_leader: false,
            place: None,
            #[cfg(any(feature = "planted-bugs", feature = "sim"))]
            has_followed: false,
        };
        state.open.insert(group, open);
        if self.is_active.load(Ordering::SeqCst) {
            self.mark(&mut state.marked, group);
        }
        ReplicaReports {
            backlog: Arc::clone(self),
            group,
            number: state.opened_count,
        }
    }

    /// Takes a group that this node leads and has to compare with the subscriptions.
    pub fn take_unchecked(&self) -> Option<GroupId> {
        lock(&self.state).unchecked.pop_first()
    }

    /// Queues the channel for every later commit under this node's leadership. Call it before reading the channel's head.
    pub fn follow_commits(&self, group: GroupId, place: Place) {
        if let Some(open) = lock(&self.state).open.get_mut(&group) {
            open.place = Some(place);
        }
    }

    pub fn leads(&self, group: GroupId) -> bool {
        let state = lock(&self.state);
        state.open.get(&group).is_some_and(|it| it.is_leader)
    }

    /// Whether the planted bug hides the events that a new leader has inherited.
    #[cfg(any(feature = "planted-bugs", feature = "sim"))]
    pub fn forgets_inherited(&self, group: GroupId) -> bool {
        let has_followed = |it: &Open| it.has_followed;
        super::forgets_sleepers() && lock(&self.state).open.get(&group).is_some_and(has_followed)
    }
}

impl ReplicaReports {
    pub(crate) fn leader_changed(&self, leader: Option<NodeId>) {
        let (backlog, group) = (&*self.backlog, self.group);
        let is_leader = leader == Some(backlog.ctx.node());
        let state = &mut *lock(&backlog.state);
        let open = state.open.get_mut(&group);
        let Some(open) = open.filter(|it| it.number == self.number) else {
            return;
        };
        open.is_leader = is_leader;
        #[cfg(any(feature = "planted-bugs", feature = "sim"))]
        {
            open.has_followed |= leader.is_some() && !is_leader;
        }
        if group == DIRECTORY {
            backlog.sweep_work.notify_one();
        } else if is_leader && backlog.is_active.load(Ordering::SeqCst) {
            state.unchecked.insert(group);
            backlog.leader_work.notify_one();
        }
    }

    /// Reports new events. Call it after the replica's head has advanced.
    pub fn committed(&self) {
        let (backlog, group) = (&*self.backlog, self.group);
        if !backlog.is_active.load(Ordering::SeqCst) {
            return;
        }
        let state = &mut *lock(&backlog.state);
        let open = state.open.get(&group).filter(|it| it.is_leader);
        let Some(place) = open.and_then(|it| it.place) else {
            return;
        };
        for subscription in backlog.subscriptions.borrow().covering(place) {
            let behind = Behind {
                group,
                server: place.server,
                since_ms: backlog.ctx.clocks.now_ms(),
                kind: Kind::Awake,
            };
            backlog.with_queue(state, subscription.id, |it| it.add(behind));
        }
    }

    pub fn acknowledged(&self, cursors: &[Acknowledged], head: Pos) {
        let state = &mut *lock(&self.backlog.state);
        for cursor in cursors {
            (self.backlog).with_queue(state, cursor.subscription, |queue| {
                queue.acknowledge(self.group, cursor.lease, cursor.pos, cursor.pos >= head);
            });
        }
    }

    pub fn closed(&self) {
        let (backlog, group) = (&*self.backlog, self.group);
        let state = &mut *lock(&backlog.state);
        if (state.open.get(&group)).is_none_or(|it| it.number != self.number) {
            return;
        }
        state.open.remove(&group);
        if state.marked.contains(group) {
            state.was_open.insert(group);
            state.closed.insert(group);
            backlog.sweep_work.notify_one();
        }
    }
}
