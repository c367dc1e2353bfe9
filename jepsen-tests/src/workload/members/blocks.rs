//! Two users in a direct conversation, of whom one blocks the other now and then. Neither ever leaves the server.

use super::{Session, places};
use crate::workload::Client;
use crate::workload::changes::pace;

const POSTS_PER_SECOND: f64 = 1.0;
/// A block lasts 7 s on average, and so often longer than a node may be stale.
const CHANGE_ONE_IN: u64 = 7;

/// Posts, and sets and lifts the block.
pub(super) async fn block(mut client: Client) {
    let (context, rng) = (&client.context, &mut client.rng);
    let Some(places) = places(context).await else {
        return;
    };
    let session = Session::new(context, &client.name);
    let (mut pace, mut phase) = (pace(POSTS_PER_SECOND, rng), context.phase.clone());
    let mut is_due = true;
    while pace.wait(&mut phase).await {
        let node = context.pick_node(rng);
        if let Some(is_on) = session.has_block(node, places).await
            && is_due
        {
            session.set_block(node, places, !is_on).await;
            is_due = false;
        }
        is_due |= rng.below(CHANGE_ONE_IN) == 0;
        session.post(node, &places.conversation, None).await;
    }
}

/// Posts and makes stale reads, whether or not the user is blocked. The reads do not avoid silent nodes.
pub(super) async fn persist(mut client: Client) {
    let (context, rng) = (&client.context, &mut client.rng);
    let Some(places) = places(context).await else {
        return;
    };
    let (session, channel) = (Session::new(context, &client.name), &places.conversation);
    let (mut pace, mut phase) = (pace(client.per_second, rng), context.phase.clone());
    while pace.wait(&mut phase).await {
        match rng.below(2) {
            0 => session.post(context.pick_node(rng), channel, None).await,
            _ => {
                session
                    .read(*rng.pick(&context.nodes()), channel, true)
                    .await
            }
        };
    }
}
