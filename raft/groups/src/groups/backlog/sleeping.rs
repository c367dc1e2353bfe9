//! The backlog's side of a sweep: it hands out closed groups to examine, and takes the findings.

use std::collections::BTreeSet;

use accord_machine::directory::subscriptions::DeletedChannel;
use accord_machine::directory::subscriptions::SubscriptionId;
use accord_runtime::lock::lock;
use accord_storage::GroupId;
use accord_storage::GroupSet;

use super::Backlog;
use super::Behind;
use super::Kind;

/// The result of comparing a closed replica with the subscriptions.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Finding {
    pub group: GroupId,
    /// `None` if the channel is deleted, or its record cannot be read.
    pub server: Option<[u8; 16]>,
    /// Whether a subscription may be behind, although another node may deliver to it.
    pub stays_marked: bool,
    /// The subscriptions to which this node delivers, with the time of their oldest event.
    pub own: Vec<(SubscriptionId, u64)>,
}

impl Backlog {
    /// Adds the marks from before the restart.
    pub fn load_marks(&self, stored: &GroupSet) {
        lock(&self.state).marked.insert_all(stored);
    }

    pub fn marked(&self) -> GroupSet {
        lock(&self.state).marked.clone()
    }

    pub fn take_closed(&self) -> GroupSet {
        std::mem::take(&mut lock(&self.state).closed)
    }

    /// Returns up to `limit` groups of one queue's overflow.
    pub fn take_refill(&self, limit: usize) -> Vec<GroupId> {
        let state = &mut *lock(&self.state);
        while let Some(id) = state.to_refill.pop_first() {
            let groups = state.queues.get_mut(&id).map(|it| it.refill(limit));
            if let Some(groups) = groups.filter(|it| !it.is_empty()) {
                // The findings may change no queue.
                state.to_refill.insert(id);
                return groups;
            }
        }
        Vec::new()
    }

    /// Begins to examine these groups, and returns those that are closed. The others are checked on their leaders.
    pub fn begin_sweep(&self, groups: BTreeSet<GroupId>) -> Vec<GroupId> {
        let state = &mut *lock(&self.state);
        state.was_open = GroupSet::default();
        let (open, closed) = groups
            .into_iter()
            .partition(|it| state.open.contains_key(it));
        let open: Vec<GroupId> = open;
        for group in open {
            for id in &state.to_refill {
                if let Some(queue) = state.queues.get_mut(id) {
                    queue.remove_overflow(group);
                }
            }
            if state.open[&group].is_leader {
                state.unchecked.insert(group);
                self.leader_work.notify_one();
            }
        }
        closed
    }

    pub fn record(&self, finding: &Finding) {
        let (group, subscriptions) = (finding.group, self.subscriptions());
        let state = &mut *lock(&self.state);
        if state.open.contains_key(&group) || state.was_open.contains(group) {
            return;
        }
        if finding.stays_marked {
            self.mark(&mut state.marked, group);
        } else if state.marked.remove(group) {
            self.ctx.store.set_marked(group, false);
        } else {
            // Only a marked group has events in a queue.
            return;
        }
        let Some(server) = finding.server else {
            for id in subscriptions.iter().map(|it| it.id) {
                self.with_queue(state, id, |queue| queue.dismiss(group));
            }
            return;
        };
        for id in subscriptions.of_server(server).map(|it| it.id) {
            let own = finding.own.iter().find(|(own, _)| *own == id);
            self.with_queue(state, id, |queue| match own {
                Some(&(_, since_ms)) => queue.add(Behind {
                    group,
                    server,
                    since_ms,
                    kind: Kind::Asleep,
                }),
                None => queue.dismiss(group),
            });
        }
    }

    /// Adds a deleted channel to its subscription's queue, or removes it.
    pub fn set_deleted(&self, channel: &DeletedChannel, is_queued: bool) {
        let behind = Behind {
            group: GroupId(channel.group),
            server: channel.server,
            since_ms: channel.deleted_ms,
            kind: Kind::Deleted,
        };
        self.with_queue(
            &mut lock(&self.state),
            channel.subscription,
            |queue| match is_queued {
                true => queue.add(behind),
                false => queue.remove_deleted(behind.group),
            },
        );
    }
}
