//! Keeps local sockets supplied with messages while this node's disk is too full to replicate their channels.
//! The messages come through a feed, as on a node without a replica.

use std::sync::Arc;
use std::time::Duration;

use accord_runtime::vital;
use accord_storage::GroupId;
use accord_storage::Space;
use tokio::sync::oneshot;

use crate::api::Channel;
use crate::api::Consistency;
use crate::groups::Groups;
use crate::groups::stored;
use crate::groups::unopened_head;

/// The interval between checks whether a feed is still needed.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// Starts a feed for each locally replicated channel that has subscribers on this node.
/// [`Node::attach`](crate::Node::attach) handles sockets that connect later.
pub(super) fn start_feeds(groups: &Arc<Groups>) {
    for id in groups.ctx.delivery.followed() {
        start_feed(groups, id);
    }
}

/// Starts a feed that lasts until the local replica has caught up. A replica that has halted needs one too.
pub(crate) fn start_feed(groups: &Arc<Groups>, id: GroupId) {
    let group = groups.get(id);
    group.load_record();
    if group.has_local_replica()
        && let Some(channel) = group.record()
    {
        let following = follow(Arc::clone(groups), Arc::clone(channel));
        tokio::spawn(vital::task("feed", following));
    }
}

async fn follow(groups: Arc<Groups>, channel: Arc<Channel>) {
    let id = GroupId(channel.group);
    let head = stored::least_head(&groups.ctx.store, id);
    // The stored head may be stale. That is harmless, because delivery skips duplicates.
    let after = head.unwrap_or_default().pos();
    let (_hold, held) = oneshot::channel();
    tokio::select! {
        () = groups.feed(channel, after, held) => {}
        () = wait_until_unneeded(&groups, id) => {}
    }
}

/// Waits until the local replica has caught up or the channel has no subscribers.
async fn wait_until_unneeded(groups: &Arc<Groups>, id: GroupId) {
    while groups.ctx.delivery.follows(id) {
        let has_space = groups.ctx.store.space() > Space::Scarce;
        if has_space && !groups.status_on_disk(id).has_halted() && has_caught_up(groups, id).await {
            return;
        }
        tokio::time::sleep_until(groups.ctx.next_beat(CHECK_INTERVAL)).await;
    }
}

async fn has_caught_up(groups: &Arc<Groups>, id: GroupId) -> bool {
    let group = groups.get(id);
    if unopened_head::of(groups, &group).await.is_some() {
        return true;
    }
    // If the replica cannot catch up, this blocks until the request timeout.
    group.caught_up(Consistency::Linearizable).await.is_ok()
}
