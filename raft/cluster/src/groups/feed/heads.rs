//! The heads of the channels that peers follow through feeds.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::Mutex;
use std::time::Duration;

use accord_machine::Pos;
use accord_runtime::lock::lock;
use accord_storage::GroupId;
use tokio::sync::watch;
use tokio::time::Instant;

/// The time for which a head is kept after the last feed request. It spans several long polls, so the next
/// request still finds the head.
const HEAD_RETENTION: Duration = Duration::from_secs(60);

/// The heads of followed channels. A head outlives its replica, so a followed channel can hibernate: a feed
/// that waits for messages after the head does not wake it.
#[derive(Default)]
pub(crate) struct FeedHeads {
    followed: Mutex<BTreeMap<GroupId, Followed>>,
}

struct Followed {
    heads: Arc<watch::Sender<Pos>>,
    asked: Instant,
}

impl FeedHeads {
    /// Returns the watch channel for the head of `group`, if a feed follows the group.
    pub(crate) fn of(&self, group: GroupId) -> Option<Arc<watch::Sender<Pos>>> {
        let followed = lock(&self.followed);
        followed.get(&group).map(|it| Arc::clone(&it.heads))
    }

    /// Records a feed request for `group`, whose replica publishes its head to `heads`.
    pub(crate) fn follow(&self, group: GroupId, heads: &Arc<watch::Sender<Pos>>) {
        let mut followed = lock(&self.followed);
        let it = Followed {
            heads: Arc::clone(heads),
            asked: Instant::now(),
        };
        followed.insert(group, it);
    }

    /// Removes a channel whose replica has moved away, which ends the long polls that wait for it.
    pub(crate) fn remove(&self, group: GroupId) {
        lock(&self.followed).remove(&group);
    }

    /// Removes the channels without a recent feed request.
    pub(crate) fn prune(&self) {
        let mut followed = lock(&self.followed);
        followed.retain(|_, it| it.asked.elapsed() < HEAD_RETENTION);
    }
}
