//! Long-polls a channel's committed messages for a node without a replica.

use std::sync::Arc;
use std::time::Duration;

use accord_storage::GroupId;
use accord_transport::NodeId;
use accord_transport::Rejection;
use accord_transport::Reply;
use bytes::Bytes;

use super::Request;
use super::replica::open_for_read;
use super::respond_async;
use crate::api::Consistency;
use crate::api::Messages;
use crate::api::Range;
use crate::api::ReadError;
use crate::feed::wire::FeedRequest;
use crate::feed::wire::WAIT_MAX;
use crate::history;
use crate::kind;
use crate::messages;
use crate::services::Services;

/// The maximum number of messages in one response.
const MESSAGES_MAX: usize = 512;

pub(super) struct Feed;

impl Request for Feed {
    const KIND: u8 = kind::FEED;

    fn handle(
        services: &Arc<Services>,
        _: NodeId,
        body: Bytes,
        reply: Reply,
    ) -> Result<(), Rejection> {
        let services = Arc::clone(services);
        respond_async(reply, async move {
            let request = FeedRequest::decode(&body).map_err(Rejection::of)?;
            Ok(messages::encode_response(feed(&services, request).await))
        });
        Ok(())
    }
}

/// Waits for messages after `request.after`. Holds no group handle while waiting, so a followed channel can
/// hibernate.
async fn feed(services: &Arc<Services>, request: FeedRequest) -> Result<Messages, ReadError> {
    let id = GroupId(request.group);
    let groups = &services.groups;
    let heads = match groups.feeds.of(id) {
        Some(heads) => heads,
        None => {
            let (_group, replica) = open_for_read(services, id).await?;
            Arc::clone(replica.tap.heads())
        }
    };
    groups.feeds.follow(id, &heads);
    let wait = Duration::from_millis(request.wait_ms.into()).min(WAIT_MAX);
    let mut heads = heads.subscribe();
    let newer = heads.wait_for(|head| *head > request.after);
    if tokio::time::timeout(wait, newer).await.is_err() {
        // A timeout is not an error: there are no new messages.
        return Ok(Messages {
            messages: Vec::new(),
            head: request.after,
        });
    }
    let (group, replica) = open_for_read(services, id).await?;
    if let Some(recent) = replica.tap.recent_after(request.after) {
        // The cache's size limit is far below the maximum frame size.
        let messages = recent.iter().flat_map(|batch| batch.messages.iter());
        let after = messages.filter(|message| message.seq > request.after);
        return Ok(Messages {
            messages: after.take(MESSAGES_MAX).cloned().collect(),
            head: replica.tap.head(),
        });
    }
    let replica = group.caught_up(Consistency::Stale).await?;
    let range = Range::After {
        seq: request.after,
        limit: MESSAGES_MAX,
    };
    history::read(&replica, range)
}
