//! Subscribes a connection to a channel and chooses its starting position.

use std::sync::Arc;
use std::time::Duration;

use accord_raft::Channel;
use accord_raft::ChannelEra;
use accord_raft::Consistency;
use accord_raft::ReadError;
use accord_raft::machine::Extent;
use accord_raft::machine::directory::CHANGES_LEVEL;

use super::app::App;
use crate::delivery::Cursor;
use crate::delivery::Gap;
use crate::delivery::Subscription;
use crate::protocol::era;
use crate::protocol::problem::Problem;
use crate::protocol::problem::Subject;
use crate::protocol::resume::Resume;

/// The time that a resuming client waits for the leader to confirm the head, if this node knows its cursor.
const CONFIRM_WAIT: Duration = Duration::from_secs(1);

/// A new subscription, with the channel's head and the era that this head belongs to.
pub struct Subscribed {
    pub subscription: Subscription,
    pub head: Cursor,
    pub era: ChannelEra,
}

/// Subscribes to the events after the client's position, or to new events if it has none. Replayed messages mark
/// the reactions of `reader`. Fails if the client expects an era other than the channel's.
pub async fn subscribe(
    app: &Arc<App>,
    channel: &Arc<Channel>,
    resume: &Resume,
    reader: Option<&str>,
) -> Result<Subscribed, Problem> {
    let era = era::check(&app.node, channel, resume.era.as_deref())?;
    let of_read = |error| Problem::of_read(error, Subject::Channel);
    let mut subscription = app
        .hub
        .subscribe(&app.node, channel)
        .await
        .map_err(of_read)?;
    // The local head may lag behind writes that another node acknowledged before this request. Without `after`,
    // those are old and must be skipped. With `after`, they make a higher cursor valid, or have deleted text that
    // must not be replayed. Without a leader nothing new is acknowledged, so fall back to the local head: repeating
    // a few recent messages is better than rejecting the connection.
    let (after, known) = (resume.after, subscription.head());
    let extent = app.node.extent(channel, Consistency::Linearizable);
    let is_known = after.is_some_and(|after| after <= known);
    let extent = match is_known {
        true if app.node.feature_level() < CHANGES_LEVEL => Ok(Extent::of_posts(known.seq)),
        true => tokio::time::timeout(CONFIRM_WAIT, extent)
            .await
            .unwrap_or(Err(ReadError::NoLeader)),
        false => extent.await,
    };
    let extent = match extent {
        Ok(extent) => extent,
        // Any message may have changed, and storage will show whether the cursor is trimmed.
        Err(ReadError::NoLeader | ReadError::Busy | ReadError::Recovering)
            if is_known || after.is_none() =>
        {
            Extent {
                pos: known,
                changed_at: known,
                oldest: 1,
            }
        }
        Err(error) => return Err(of_read(error)),
    };
    let head = extent.pos.max(known);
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
    if extent.has_gap_after(cursor) {
        return Err(Problem::trimmed(extent.oldest));
    }
    // A client without changes that starts at the head rarely gets a replay, so spare the memory for its name.
    let reader = reader.filter(|_| resume.has_changes || after.is_some());
    subscription.start(
        Cursor::new(cursor, resume.has_changes),
        extent.changed_at,
        reader,
        resume.wants_state,
    );
    Ok(Subscribed {
        subscription,
        head: Cursor::new(head, resume.has_changes),
        era,
    })
}
