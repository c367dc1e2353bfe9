//! The client that creates the server and its channels, and adds and removes their members.

use serde_json::{Value, json};

use super::session::{Attempt, Session};
use super::{BLOCKED, BLOCKER, CHANNELS, Places, USERS};
use crate::client::wire::ChannelRef;
use crate::history::members::Action;
use crate::rng::Rng;
use crate::workload::Client;
use crate::workload::changes::requests::{Failure, Request};
use crate::workload::changes::{RETRY_PAUSE, enabled, pace, pause};
use crate::workload::context::NodeAddress;
use crate::world::PROBE_SERVER;

/// At this rate a user stays removed for 7.5 s on average, and so often for longer than a node may be stale.
const CHANGES_PER_SECOND: f64 = 0.8;
/// After one change in this many, its user also leaves the server. A user who is outside returns twice as often.
const LEAVE_ONE_IN: u64 = 6;
const RETURN_ONE_IN: u64 = LEAVE_ONE_IN / 2;
const SETUP_ATTEMPTS_PER_SECOND: f64 = 50.0;
const FOUNDERS: [&str; 3] = [USERS[0], USERS[1], USERS[2]];

pub(super) async fn run(mut client: Client) {
    let (context, rng) = (&client.context, &mut client.rng);
    let session = Session::new(context, &client.name);
    if !enabled(context).await || !has_route(&session, "channels", rng).await {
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
        if let Some(places) = context.members.places.get() {
            Box::pin(change_server(&session, places, (node, user), rng)).await;
        }
    }
}

/// Sometimes takes the user out of the server, or brings them back. Half of the time, the user does that.
async fn change_server(
    manager: &Session,
    places: &Places,
    (node, user): (NodeAddress, &str),
    rng: &mut Rng,
) {
    let server = &places.lobby.server;
    let Some(members) = manager.list_server_members(node, server).await else {
        return;
    };
    let own = (rng.below(2) == 0).then(|| Session::new(&manager.context, user));
    if members.contains(user) {
        if rng.below(LEAVE_ONE_IN) == 0 {
            let session = own.as_ref().unwrap_or(manager);
            session.remove_from_server(node, server, user).await;
        }
    } else if rng.below(RETURN_ONE_IN) == 0 {
        match own {
            Some(own) => _ = own.accept(node, &places.code, None).await,
            None => _ = manager.add_to_server(node, server, user).await,
        }
    }
}

/// Whether the program has this route below `/api/me`. An older one would ignore `private` or `members_only`.
async fn has_route(session: &Session, name: &str, rng: &mut Rng) -> bool {
    let request = Request::get(format!("/api/me/{name}?username={}", USERS[0]));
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
    let mut body = json!({"name": format!("{PROBE_SERVER} members")});
    let has_server_members = has_route(session, "blocks", rng).await;
    if has_server_members {
        body["members_only"] = json!(true);
    }
    let server = session.requests.create("/api/servers", body, rng).await?;
    if has_server_members {
        let places = Box::pin(create_places(session, &server, rng)).await?;
        session.context.members.places.set(places).ok()?;
    }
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

/// Adds the server's first members, and creates everything in it but the private channels.
async fn create_places(session: &Session, server: &str, rng: &mut Rng) -> Option<Places> {
    let (context, requests) = (&session.context, &session.requests);
    let (mut pace, mut phase) = (pace(SETUP_ATTEMPTS_PER_SECOND, rng), context.phase.clone());
    for user in FOUNDERS.into_iter().chain([BLOCKER, BLOCKED]) {
        // Each attempt enters the history, because a lost one may take effect after a removal.
        while !session
            .add_to_server(context.pick_node(rng), server, user)
            .await
        {
            pace.wait(&mut phase).await.then_some(())?;
        }
    }
    let path = format!("/api/servers/{server}");
    let lobby = requests
        .create(&format!("{path}/channels"), json!({"name": "lobby"}), rng)
        .await?;
    let invite = Request::post(format!("{path}/invites"), json!({}));
    let invitation: Value = requests.persist(&invite, rng).await?.json().ok()?;
    // This block only hides mentions.
    let block = Request {
        method: "PUT",
        ..Request::get(format!("/api/me/blocks/{}?username={}", USERS[2], USERS[0]))
    };
    requests.persist(&block, rng).await?;
    let (invoked, direct) = (
        context.clock.now(),
        format!("{path}/direct?username={BLOCKER}"),
    );
    let conversation = requests
        .create(&direct, json!({"users": [BLOCKED]}), rng)
        .await?;
    for user in [BLOCKER, BLOCKED] {
        let channel = conversation.clone();
        Attempt::new(0, invoked, None).record(context, user, Action::Add { channel });
    }
    let [lobby, conversation] = [lobby, conversation].map(|channel| ChannelRef {
        server: server.to_owned(),
        channel,
    });
    Some(Places {
        lobby,
        conversation,
        code: invitation["code"].as_str()?.to_owned(),
    })
}
