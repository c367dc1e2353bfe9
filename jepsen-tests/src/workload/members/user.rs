//! A user's requests over REST.

use super::{Session, USERS, channels};
use crate::workload::Client;
use crate::workload::changes::pace;

/// The requests of one client. The rate is fixed, because the manager's is.
pub(super) const PER_SECOND: f64 = 2.0;
/// A mark is up to this many messages old, so that devices also send marks that must change nothing.
const BEHIND_MAX: u64 = 2;
const DELETE_ONE_IN: u64 = 4;

/// One device, which posts, deletes, advances marks, and reads and lists linearizably.
pub(super) async fn act(mut client: Client) {
    let (context, rng) = (&client.context, &mut client.rng);
    let Some(channels) = channels(context).await else {
        return;
    };
    let session = Session::new(context, &client.name);
    let (mut pace, mut phase) = (pace(client.per_second, rng), context.phase.clone());
    let places = context.members.places.get();
    // `members_only` does not keep a client without a token out of a public channel.
    let guarded = places.filter(|_| session.access.scheme() == "https");
    while pace.wait(&mut phase).await {
        let (node, channel) = (context.pick_node(rng), rng.pick(&channels));
        match rng.below(10) {
            0..3 => {
                let mentioned = places.map(|_| *rng.pick(&USERS));
                if let Some(seq) = session.post(node, channel, mentioned).await
                    && rng.below(DELETE_ONE_IN) == 0
                {
                    session.delete(context.pick_node(rng), channel, seq).await;
                }
            }
            3..6 => session.mark(node, channel, rng.below(BEHIND_MAX + 1)).await,
            6..8 => match guarded {
                Some(places) => session.visit(node, places).await,
                None => _ = session.list_own(node, false).await,
            },
            8 => _ = session.read(node, channel, false).await,
            _ => session.list_channels(node, &channel.server, false).await,
        }
    }
}

/// Makes stale reads. It does not avoid silent nodes, because those are the ones that can miss a removal.
pub(super) async fn probe(mut client: Client) {
    let (context, rng) = (&client.context, &mut client.rng);
    let Some(channels) = channels(context).await else {
        return;
    };
    let session = Session::new(context, &client.name);
    let (mut pace, mut phase) = (pace(client.per_second, rng), context.phase.clone());
    while pace.wait(&mut phase).await {
        let (node, channel) = (*rng.pick(&context.nodes()), rng.pick(&channels));
        match rng.below(4) {
            0 => _ = session.list_own(node, true).await,
            1 => session.list_channels(node, &channel.server, true).await,
            _ => _ = session.read(node, channel, true).await,
        }
    }
}
