//! Long-polls a channel's committed messages and changes for a node without a replica.

use std::sync::Arc;
use std::time::Duration;

use accord_machine::Committed;
use accord_machine::Message;
use accord_machine::Pos;
use accord_machine::channel;
use accord_storage::GroupId;
use accord_transport::NodeId;
use accord_transport::Rejection;

use super::open_for_read;
use crate::api::Consistency;
use crate::api::Messages;
use crate::api::Query;
use crate::api::ReadError;
use crate::api::Replay;
use crate::api::storage_error;
use crate::groups::Groups;
use crate::groups::feed::wire::WatchId;
use crate::groups::feed::wire::WatchUpdate;
use crate::groups::history;
use crate::groups::stored;
use crate::rpc::feed::FeedRequest;
use crate::rpc::feed::FollowRequest;
use crate::rpc::feed::Update;
use crate::rpc::feed::WAIT_MAX;

/// The maximum number of messages and changes in one response.
const EVENTS_MAX: usize = 512;

pub async fn follow(
    groups: Arc<Groups>,
    _: NodeId,
    request: FollowRequest,
) -> Result<Result<Update, ReadError>, Rejection> {
    Ok(next_update(&groups, request).await)
}

/// Serves peers without positions. While such a peer runs, no channel has changes.
pub async fn feed(
    groups: Arc<Groups>,
    _: NodeId,
    request: FeedRequest,
) -> Result<Result<Messages, ReadError>, Rejection> {
    let request = FollowRequest {
        group: request.group,
        after: Pos::of(request.after),
        wait_ms: request.wait_ms,
    };
    let update = next_update(&groups, request).await;
    Ok(update.and_then(|update| match update {
        Update::Events(batch) => Ok(Messages::of_posts(batch.messages, batch.through.seq)),
        Update::Skipped(_) => Err(ReadError::NoLeader),
    }))
}

pub fn update_watches(
    groups: &Arc<Groups>,
    from: NodeId,
    update: WatchUpdate,
) -> Result<(), Rejection> {
    groups.feeds.watches.update(from, update, |watch| {
        let groups = Arc::clone(groups);
        async move { wait_for_events(&groups, GroupId(watch.group), watch.after).await }
    })
}

pub async fn poll_watches(
    groups: Arc<Groups>,
    from: NodeId,
    list: u64,
) -> Result<Vec<WatchId>, Rejection> {
    groups.feeds.watches.poll(from, list).await
}

/// Waits until the local replica has events after `after`, or can no longer be followed. The channel can hibernate
/// meanwhile.
async fn wait_for_events(groups: &Groups, id: GroupId, after: Pos) {
    // Subscribe first, so that no event and no release is missed after the check.
    let mut heads = groups.feeds.heads.follow(id);
    // An open replica publishes its head, so the feed of a busy channel reads nothing from the store here.
    let is_closed = groups.registry.look(id, |it| it.open_replica().is_some()) != Some(true);
    if is_closed && is_idle(groups, id, after) != Ok(true) {
        return;
    }
    if is_closed && has_unapplied_entries(groups, id) {
        let group = groups.get(id);
        group.load_record();
        if group.can_serve_locally() {
            // If this fails, the channel has no leader. The next one commits the entries.
            let _ = group.is_caught_up().await;
        }
    }
    // An error means that the replica has moved away.
    let _ = heads.wait_for(|head| *head > after).await;
}

/// Whether this node holds the channel, and has stored no events after `after`.
fn is_idle(groups: &Groups, id: GroupId, after: Pos) -> Result<bool, ReadError> {
    if groups.has_moved_away(id)? || groups.is_deleted(id)? {
        return Ok(false);
    }
    Ok(stored::least_head(&groups.ctx.store, id)?.pos() <= after)
}

/// Whether a closed replica has entries that a crash left unapplied. They may be acknowledged events.
fn has_unapplied_entries(groups: &Groups, id: GroupId) -> bool {
    let position = groups.ctx.store.position(id);
    position.is_ok_and(|it| it.last > it.applied)
}

/// Waits for events after `request.after`, and returns them.
async fn next_update(groups: &Groups, request: FollowRequest) -> Result<Update, ReadError> {
    let id = GroupId(request.group);
    if groups.recovery.status_on_disk(id).lacks_state() {
        return Err(ReadError::Recovering);
    }
    let wait = Duration::from_millis(request.wait_ms.into()).min(WAIT_MAX);
    let events = wait_for_events(groups, id, request.after);
    if tokio::time::timeout(wait, events).await.is_err() {
        // A timeout is not an error: nothing has happened.
        return Ok(Update::Events(Committed::empty(request.after)));
    }
    let (group, replica) = open_for_read(groups, id).await?;
    // The cache's size limit is far below the maximum frame size.
    if let Some(recent) = replica.tap.recent_after(request.after, EVENTS_MAX) {
        return Ok(Update::Events(recent));
    }
    let replica = group.caught_up(Consistency::Stale).await?;
    let replay = Query::Replay(Replay {
        after: request.after,
        has_changes: true,
        included: None,
        limit: EVENTS_MAX,
        bytes_max: usize::MAX,
    });
    let page = match history::answer_now(&replica, &replay, None) {
        Err(ReadError::Trimmed { .. }) => return Ok(Update::Skipped(replica.tap.pos())),
        page => page?,
    };
    // Live frames must not follow a replay that has omitted overwritten values.
    let head = channel::head(&replica.rows).map_err(storage_error)?;
    if head.state_changed_at() > request.after {
        return Ok(Update::Skipped(head.pos()));
    }
    // A replay omits the changes that its messages include, and marks one reader's reactions. Subscribers have other
    // cursors and names, so they can share a page only if none of its messages has changed.
    let has_changed = |message: &Message| {
        message
            .details
            .as_ref()
            .is_some_and(|it| it.updated.is_some())
    };
    let has_gap = request.after.seq + 1 < page.extent.oldest;
    Ok(match has_gap || page.messages.iter().any(has_changed) {
        true => Update::Skipped(page.extent.pos),
        false => Update::Events(page.into_replayed(request.after)),
    })
}
