//! Where in a channel a connection begins.

use std::sync::Arc;

use accord_raft::Channel;
use accord_raft::Consistency;
use accord_raft::ReadError;

use super::app::App;
use crate::delivery::Subscription;
use crate::protocol::era;
use crate::protocol::problem::Problem;
use crate::protocol::problem::Subject;

/// Follows the channel from `after`, or from now on. Answers with the channel's head too. `era` is the one that
/// the client expects.
pub async fn subscribe(
    app: &Arc<App>,
    channel: &Arc<Channel>,
    after: Option<u64>,
    era: Option<&str>,
) -> Result<(Subscription, u64), Problem> {
    era::check(&app.node, channel, era)?;
    let of_read = |error| Problem::of_read(error, Subject::Channel);
    let mut subscription = app
        .hub
        .subscribe(&app.node, channel)
        .await
        .map_err(of_read)?;
    // What this node has applied may lack messages that were acknowledged elsewhere before this
    // request; without `after` those are old and not to be sent, and with it they count for what
    // the head is. While there is no leader nothing is acknowledged anywhere, and what this node
    // knows has to do: better an open socket that may repeat a moment than none.
    let known = subscription.head();
    let head = match after {
        Some(after) if after <= known => known,
        _ => match app.node.head(channel, Consistency::Linearizable).await {
            Ok(head) => head.max(known),
            Err(ReadError::NoLeader | ReadError::Busy) if after.is_none() => known,
            Err(error) => return Err(of_read(error)),
        },
    };
    // Once more: a repair may have begun during the wait. A later one ends the subscription.
    era::check(&app.node, channel, era)?;
    let cursor = after.unwrap_or(head);
    // A client that claims to have seen what does not exist has mixed up channels or clusters; waiting
    // for the channel to grow there would silently skip what comes until then.
    if cursor > head {
        return Err(Problem::bad_request(format!(
            "The parameter \"after\" is {cursor}, beyond the channel's head, which is {head}."
        )));
    }
    subscription.set_cursor(cursor);
    Ok((subscription, head))
}
