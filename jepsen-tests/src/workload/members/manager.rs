//! The client that creates the private channels, and adds and removes their members.

use serde_json::json;

use super::session::{Attempt, Session};
use super::{CHANNELS, USERS};
use crate::client::wire::ChannelRef;
use crate::history::members::Action;
use crate::rng::Rng;
use crate::workload::Client;
use crate::workload::changes::requests::{Failure, Request};
use crate::workload::changes::{RETRY_PAUSE, enabled, pace, pause};
use crate::world::PROBE_SERVER;

/// At this rate a user stays removed for 7.5 s on average, and so often for longer than a node may be stale.
const CHANGES_PER_SECOND: f64 = 0.8;
const FOUNDERS: [&str; 3] = [USERS[0], USERS[1], USERS[2]];

pub(super) async fn run(mut client: Client) {
    let (context, rng) = (&client.context, &mut client.rng);
    let session = Session::new(context, &client.name);
    if !enabled(context).await || !is_supported(&session, rng).await {
        return;
    }
    let Some(channels) = Box::pin(create(&session, rng)).await else {
        return;
    };
    context.members.channels.send_replace(channels.clone());
    let (mut pace, mut phase) = (pace(CHANGES_PER_SECOND, rng), context.phase.clone());
    while pace.wait(&mut phase).await {
        let (channel, user) = (rng.pick(&channels), rng.pick(&FOUNDERS[1..]));
        let node = context.pick_node(rng);
        // Reading first avoids nodes without a leader. A change with an unknown outcome weakens all later checks.
        if let Some(members) = session.list_members(node, channel).await {
            session
                .change(node, channel, user, !members.contains(*user))
                .await;
        }
    }
}

/// Whether the program has private channels. An older one would ignore `private`.
async fn is_supported(session: &Session, rng: &mut Rng) -> bool {
    let request = Request::get(format!("/api/me/channels?username={}", USERS[0]));
    loop {
        let node = session.context.pick_node(rng);
        match session.requests.send(node, &request).await {
            Err(Failure::Transient { .. }) => pause(RETRY_PAUSE).await,
            answer => return !answer.is_err_and(|it| it.status() == Some(404)),
        }
    }
}

async fn create(session: &Session, rng: &mut Rng) -> Option<Vec<ChannelRef>> {
    // The `listing` workload ignores servers whose names begin like this.
    let body = json!({"name": format!("{PROBE_SERVER} members")});
    let server = session.requests.create("/api/servers", body, rng).await?;
    let mut channels = Vec::new();
    for number in 0..CHANNELS {
        let invoked = session.context.clock.now();
        let body =
            json!({"name": format!("private {number}"), "private": true, "members": FOUNDERS});
        let path = format!("/api/servers/{server}/channels");
        let channel = session.requests.create(&path, body, rng).await?;
        for user in FOUNDERS {
            let channel = channel.clone();
            // The creation may have gone through several nodes, so the entry names none.
            Attempt::new(0, invoked, None).record(&session.context, user, Action::Add { channel });
        }
        let server = server.clone();
        channels.push(ChannelRef { server, channel });
    }
    Some(channels)
}
