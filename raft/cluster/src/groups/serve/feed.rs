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
use crate::groups::history;
use crate::rpc::feed::FeedRequest;
use crate::rpc::feed::FollowRequest;
use crate::rpc::feed::Update;
use crate::rpc::feed::WAIT_MAX;

/// The maximum number of messages and changes in one response.
const EVENTS_MAX: usize = 512;

pub(crate) async fn follow(
    groups: Arc<Groups>,
    _: NodeId,
    request: FollowRequest,
) -> Result<Result<Update, ReadError>, Rejection> {
    Ok(next_update(&groups, request).await)
}

/// Serves peers without positions. While such a peer runs, no channel has changes.
pub(crate) async fn feed(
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

/// Waits for events after `request.after`. Holds no group handle while waiting, so a followed channel can
/// hibernate.
async fn next_update(groups: &Groups, request: FollowRequest) -> Result<Update, ReadError> {
    let id = GroupId(request.group);
    let heads = match groups.feeds.of(id) {
        Some(heads) => heads,
        None => {
            let (_group, replica) = open_for_read(groups, id).await?;
            Arc::clone(replica.tap.heads())
        }
    };
    groups.feeds.follow(id, &heads);
    let wait = Duration::from_millis(request.wait_ms.into()).min(WAIT_MAX);
    // Drop the sender, so that the wait ends if the replica moves away.
    let mut changes = heads.subscribe();
    drop(heads);
    let newer = changes.wait_for(|head| *head > request.after);
    if tokio::time::timeout(wait, newer).await.is_err() {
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
