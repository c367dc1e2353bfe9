//! The heads of the channels that peers follow through feeds. Waiting for a head opens no replica.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::Mutex;
use std::sync::Weak;
use std::time::Duration;

use accord_machine::Pos;
use accord_runtime::lock::lock;
use accord_storage::GroupId;
use tokio::sync::watch;
use tokio::time::Instant;

/// The interval at which unused heads are removed. A head lasts for at least one interval after a feed's request,
/// so the feed counts as a listener between two requests too.
const PRUNE_INTERVAL: Duration = Duration::from_secs(30);

/// The heads of followed channels. A head outlives its replica, so a followed channel can hibernate: a feed
/// that waits for messages after the head does not wake it.
#[derive(Default)]
pub struct FeedHeads(Mutex<State>);

#[derive(Default)]
struct State {
    followed: BTreeMap<GroupId, Followed>,
    /// The heads of the replicas that opened while no feed followed them.
    unfollowed: BTreeMap<GroupId, Weak<watch::Sender<Pos>>>,
    pruned_at: Option<Instant>,
}

struct Followed {
    heads: Arc<watch::Sender<Pos>>,
    /// Whether a feed has asked for the head since the last pruning.
    is_recent: bool,
}

impl FeedHeads {
    pub fn is_followed(&self, group: GroupId) -> bool {
        lock(&self.0).followed.contains_key(&group)
    }

    /// Returns the watch channel to which an opening replica publishes its head.
    pub(crate) fn publisher(&self, group: GroupId) -> Arc<watch::Sender<Pos>> {
        let mut state = lock(&self.0);
        if let Some(followed) = state.followed.get(&group) {
            return Arc::clone(&followed.heads);
        }
        let heads = Arc::default();
        state.unfollowed.insert(group, Arc::downgrade(&heads));
        heads
    }

    /// Subscribes to the heads that the group's replica publishes, now or after it has opened. Until then, the value
    /// may be lower than the stored head.
    pub fn follow(&self, group: GroupId) -> watch::Receiver<Pos> {
        let state = &mut *lock(&self.0);
        let followed = state.followed.entry(group).or_insert_with(|| {
            let open = state.unfollowed.remove(&group);
            Followed {
                heads: open.and_then(|it| it.upgrade()).unwrap_or_default(),
                is_recent: true,
            }
        });
        followed.is_recent = true;
        followed.heads.subscribe()
    }

    /// Removes a channel whose replica has moved away, which ends the waits for it.
    pub fn remove(&self, group: GroupId) {
        let mut state = lock(&self.0);
        state.followed.remove(&group);
        state.unfollowed.remove(&group);
    }

    /// Removes the channels for which no feed waits or has asked recently. Most calls do nothing.
    pub fn prune(&self, now: Instant) {
        let state = &mut *lock(&self.0);
        if state.pruned_at.is_some_and(|at| now < at + PRUNE_INTERVAL) {
            return;
        }
        state.pruned_at = Some(now);
        state.followed.retain(|group, it| {
            let is_used = std::mem::take(&mut it.is_recent) || it.heads.receiver_count() > 0;
            if !is_used {
                state.unfollowed.insert(*group, Arc::downgrade(&it.heads));
            }
            is_used
        });
        state.unfollowed.retain(|_, heads| heads.strong_count() > 0);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const GROUP: GroupId = GroupId(7);

    fn prune_twice(heads: &FeedHeads, round: u32) {
        for step in [2 * round, 2 * round + 1] {
            heads.prune(Instant::now() + PRUNE_INTERVAL * step);
        }
    }

    #[test]
    fn a_feed_sees_a_replica_that_opens_later_however_long_it_waits() {
        let heads = FeedHeads::default();
        let waiting = heads.follow(GROUP);
        prune_twice(&heads, 0);
        heads.publisher(GROUP).send_replace(Pos::of(3));
        assert_eq!(*waiting.borrow(), Pos::of(3));
        heads.remove(GROUP);
        assert!(waiting.has_changed().is_err());
    }

    #[test]
    fn a_feed_finds_an_open_replica_also_after_its_head_was_pruned() {
        let heads = FeedHeads::default();
        let replica = heads.publisher(GROUP);
        for round in 0..2 {
            let waiting = heads.follow(GROUP);
            replica.send_replace(Pos::of(u64::from(round) + 1));
            assert_eq!(*waiting.borrow(), *replica.borrow());
            drop(waiting);
            prune_twice(&heads, round);
            assert!(!heads.is_followed(GROUP));
        }
        drop(replica);
        prune_twice(&heads, 2);
        assert!(lock(&heads.0).unfollowed.is_empty());
    }
}
