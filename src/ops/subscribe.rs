//! Subscribes a connection to a channel and chooses its starting position.

use std::sync::Arc;

use accord_raft::Channel;
use accord_raft::ChannelEra;
use accord_raft::Consistency;
use accord_raft::ReadError;

use super::app::App;
use crate::delivery::Gap;
use crate::delivery::Subscription;
use crate::protocol::era;
use crate::protocol::problem::Problem;
use crate::protocol::problem::Subject;

/// A new subscription, with the channel's head and the era that this head belongs to.
pub struct Subscribed {
    pub subscription: Subscription,
    pub head: u64,
    pub era: ChannelEra,
}

/// Subscribes to the messages after `after`, or to new messages if it is `None`. Fails if the client expects
/// an `era` other than the channel's.
pub async fn subscribe(
    app: &Arc<App>,
    channel: &Arc<Channel>,
    after: Option<u64>,
    era: Option<&str>,
) -> Result<Subscribed, Problem> {
    let era = era::check(&app.node, channel, era)?;
    let of_read = |error| Problem::of_read(error, Subject::Channel);
    let mut subscription = app
        .hub
        .subscribe(&app.node, channel)
        .await
        .map_err(of_read)?;
    // The local head may lag behind messages that another node acknowledged before this request. Without
    // `after`, those messages are old and must be skipped. With `after`, they make a higher cursor valid.
    // Without a leader no new message is acknowledged, so fall back to the local head: repeating a few
    // recent messages is better than rejecting the connection.
    let known = subscription.head();
    let head = match after {
        Some(after) if after <= known => known,
        _ => match app.node.head(channel, Consistency::Linearizable).await {
            Ok(head) => head.max(known),
            Err(ReadError::NoLeader | ReadError::Busy) if after.is_none() => known,
            Err(error) => return Err(of_read(error)),
        },
    };
    // Check again, because a repair may have started during the wait. A later repair ends the subscription.
    if app.node.era(channel) != era {
        return Err(Gap::EraChanged.into());
    }
    let cursor = after.unwrap_or(head);
    // A cursor beyond the head means that the client has confused channels or clusters. Waiting for the head
    // to reach it would silently skip the messages in between.
    if cursor > head {
        return Err(Problem::bad_request(format!(
            "The parameter \"after\" is {cursor}, beyond the channel's head, which is {head}."
        )));
    }
    subscription.set_cursor(cursor);
    Ok(Subscribed {
        subscription,
        head,
        era,
    })
}
