//! What is said in channels whose replicas here take no entries, for the sockets that follow them here: it
//! comes from the others' replicas, as it does on a node that has none.

use std::sync::Arc;
use std::time::Duration;

use accord_machine::channel;
use accord_storage::GroupId;
use accord_storage::Space;
use accord_storage::vital;
use tokio::sync::oneshot;

use crate::api::Channel;
use crate::api::Consistency;
use crate::feed;
use crate::groups::Groups;
use crate::hibernation::unopened_head;

/// Between two looks whether a socket follows a channel still, and whether its replica here has caught up.
const LOOK_EVERY: Duration = Duration::from_secs(1);

/// Begins for all channels that have sockets here. A socket that connects from now on is seen to by
/// [`Node::attach`](crate::Node::attach).
pub(super) fn follow_elsewhere(groups: &Arc<Groups>) {
    for id in groups.ctx.delivery.followed() {
        let group = groups.get(id);
        group.learn();
        if group.is_here()
            && let Some(channel) = group.record()
        {
            let following = follow(Arc::clone(groups), Arc::clone(channel));
            tokio::spawn(vital::task("feed", following));
        }
    }
}

async fn follow(groups: Arc<Groups>, channel: Arc<Channel>) {
    let id = GroupId(channel.group);
    let head = groups.ctx.store.state_row(id, &channel::head_key()).ok();
    let head = head.and_then(|row| channel::head_of(row.as_deref()).ok());
    // What was delivered already is known for that, should this be behind.
    let after = head.map_or(0, |head| head.seq);
    let (_hold, held) = oneshot::channel();
    tokio::select! {
        () = feed::run(Arc::clone(&groups.ctx), channel, after, held) => {}
        () = is_needless(&groups, id) => {}
    }
}

/// Resolves when this node's own replica delivers everything again, or nobody wants it any more.
async fn is_needless(groups: &Arc<Groups>, id: GroupId) {
    while groups.ctx.delivery.follows(id) {
        let has_space = groups.ctx.store.space() > Space::Scarce;
        if has_space && has_caught_up(groups, id).await {
            return;
        }
        tokio::time::sleep_until(groups.ctx.next_beat(LOOK_EVERY)).await;
    }
}

async fn has_caught_up(groups: &Arc<Groups>, id: GroupId) -> bool {
    let group = groups.get(id);
    if unopened_head::of(&group).await.is_some() {
        return true;
    }
    // In vain this takes as long as a request may.
    group.caught_up(Consistency::Linearizable).await.is_ok()
}
