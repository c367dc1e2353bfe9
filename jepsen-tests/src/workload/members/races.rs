//! Requests that race through different nodes: for the uses of an invitation, and for an external id.

use futures_util::future::join_all;

use super::{MANAGER, Session, places};
use crate::history::members::Outcome;
use crate::workload::Client;
use crate::workload::changes::pace;
use crate::workload::changes::requests::Request;
use crate::world::PROBE_SERVER;

const ROUNDS_PER_SECOND: f64 = 0.5;
/// The requests in one race. An invitation admits fewer.
const RACERS: u64 = 3;
/// Later rounds repeat these ids, because every second one costs a group.
const EXTERNAL_IDS: u64 = 24;

/// Lets new guests race for each invitation. They have no tokens, so the manager's credentials act for them.
pub(super) async fn invite(mut client: Client) {
    let (context, rng) = (&client.context, &mut client.rng);
    let Some(places) = places(context).await else {
        return;
    };
    let (manager, server) = (Session::new(context, MANAGER), &places.lobby.server);
    let (mut pace, mut phase) = (pace(ROUNDS_PER_SECOND, rng), context.phase.clone());
    let mut round = 0;
    while pace.wait(&mut phase).await {
        round += 1;
        let (node, uses_max) = (context.pick_node(rng), 1 + rng.below(RACERS - 1));
        let Some(invitation) = &manager.invite(node, server, uses_max).await else {
            continue;
        };
        let guests: Vec<_> = (0..RACERS)
            .map(|number| format!("guest-{round}-{number}"))
            .collect();
        let accepts = guests.iter().map(|guest| {
            let (session, nodes) = (
                Session::new(context, guest),
                [(); 2].map(|()| context.pick_node(rng)),
            );
            // The repeat must use nothing up, whatever became of the first attempt.
            async move {
                for node in nodes {
                    let id = Some(invitation.id.clone());
                    if session.accept(node, &invitation.code, id).await == Outcome::Fail {
                        break;
                    }
                }
            }
        });
        join_all(accepts).await;
        let node = context.pick_node(rng);
        let members = manager.list_server_members(node, server).await;
        manager.list_uses(node, server, &invitation.id).await;
        // The rest only keeps the lists short, so it may fail.
        let deletion = Request {
            method: "DELETE",
            ..Request::get(format!("/api/servers/{server}/invites/{}", invitation.id))
        };
        let _ = manager.requests.send(node, &deletion).await;
        let admitted = members.iter().flatten().filter(|it| guests.contains(it));
        join_all(admitted.map(|guest| manager.remove_from_server(node, server, guest))).await;
    }
}

/// Creates servers and channels in turn, each under several names at once.
pub(super) async fn create(mut client: Client) {
    let (context, rng) = (&client.context, &mut client.rng);
    let Some(places) = places(context).await else {
        return;
    };
    let manager = Session::new(context, MANAGER);
    let channels = format!("/api/servers/{}/channels", places.lobby.server);
    let (mut pace, mut phase) = (pace(ROUNDS_PER_SECOND, rng), context.phase.clone());
    for number in (0..EXTERNAL_IDS).cycle() {
        if !pace.wait(&mut phase).await {
            return;
        }
        let collection = if number % 2 == 0 {
            &channels
        } else {
            "/api/servers"
        };
        let external_id = format!("external-{number}");
        let creations = (0..RACERS).map(|_| {
            // The `listing` workload ignores servers whose names begin like this.
            let name = format!("{PROBE_SERVER} {}", rng.next_u64());
            manager.create(context.pick_node(rng), collection, &external_id, name)
        });
        join_all(creations).await;
        manager
            .find(context.pick_node(rng), collection, &external_id)
            .await;
    }
}
