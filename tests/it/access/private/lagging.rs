//! A client lists its channels on one node, while the node of its `me` socket lags.

use std::collections::BTreeSet;

use super::*;
use crate::support::run;

/// Repeats a request until it succeeds. The paused node may have led one of its groups.
async fn insist(api: &Api, method: &str, path: &str) -> Response {
    let body = match method {
        "POST" => json!({ "message": "hello" }),
        _ => Value::Null,
    };
    let succeeded = wait_until(path, SOON * 2, || async {
        let answer = send(api, method, path, body.clone()).await;
        match answer.status {
            200..300 => Ok(answer),
            _ => Err(answer.text()),
        }
    });
    succeeded.await.unwrap()
}

async fn my_channels(api: &Api) -> BTreeSet<String> {
    let items: Vec<Value> = insist(api, "GET", "/api/me/channels").await.json().unwrap();
    items.iter().map(|it| reference(it).channel).collect()
}

/// Applies the socket's frames to a list until it equals `expected`.
async fn converge(socket: &mut Socket, mut list: BTreeSet<String>, expected: &BTreeSet<String>) {
    while list != *expected {
        let frame = socket.frame().await;
        let frame = frame.unwrap_or_else(|error| panic!("{list:?} is not {expected:?}: {error}"));
        match frame.raw["type"].as_str().unwrap() {
            "channel_added" => list.insert(reference(&frame.raw).channel),
            "channel_removed" => list.remove(frame.raw["channel"].as_str().unwrap()),
            _ => false,
        };
    }
}

#[test]
fn frames_correct_a_list_from_between_two_changes() {
    run(240, async {
        let it = open_team(3).await;
        let (server, ada, bea) = (&it.channel.server, it.user(1, "ada"), it.user(1, "bea"));
        let left = create_private(&ada, server, &[]).await;
        let banned = create_private(&ada, server, &[]).await;
        let deleted = create_private(&ada, server, &[]).await;
        let rejoined = create_private(&ada, server, &["bea"]).await;
        let reopened = open_direct(&ada, server, &["bea"]).await;
        let answered = open_direct(&ada, server, &["bea", "cy"]).await;
        for direct in [&reopened, &answered] {
            insist(&bea, "DELETE", &member(direct, "bea")).await;
        }
        let backend = it.cluster.api(3).with_token(Some(&it.key));
        let borrowed = backend.connect_raw("/api/connect?me=true&username=bea", &[RICH]);
        let mut sockets = [me_socket(&it.user(3, "bea")).await, borrowed.await.unwrap()];

        it.cluster.pause(3).unwrap();
        insist(&bea, "PUT", &member(&it.channel, "bea")).await;
        for private in [&left, &banned, &deleted] {
            insist(&ada, "PUT", &member(private, "bea")).await;
        }
        insist(&ada, "DELETE", &member(&rejoined, "bea")).await;
        open_direct(&bea, server, &["ada"]).await;
        insist(&ada, "POST", &format!("{}/messages", answered.path())).await;
        wait_for_counts(&bea, &answered, [1, 0, 1]).await;
        let between = my_channels(&bea).await;
        assert_eq!(between.len(), 6);

        for channel in [&it.channel, &left, &reopened, &answered] {
            insist(&bea, "DELETE", &member(channel, "bea")).await;
        }
        insist(&ada, "PUT", &format!("{}/bans/bea", banned.path())).await;
        insist(&ada, "DELETE", &deleted.path()).await;
        insist(&ada, "PUT", &member(&rejoined, "bea")).await;
        let expected = BTreeSet::from([rejoined.channel]);
        assert_eq!(my_channels(&bea).await, expected);
        it.cluster.resume(3).unwrap();
        for socket in &mut sockets {
            converge(socket, between.clone(), &expected).await;
        }
    });
}

#[test]
fn a_departure_reveals_no_private_channel_to_an_outsider() {
    run(120, async {
        let it = open_team(1).await;
        let (server, ada) = (&it.channel.server, it.user(1, "ada"));
        it.rule("PUT", &format!("/api/servers/{server}/bans/bea"), &[])
            .await;
        let mut sockets = Vec::new();
        for user in ["bea", "eve"] {
            sockets.push((user, me_socket(&it.user(1, user)).await));
        }
        let private = create_private(&ada, server, &["bea"]).await;
        insist(&ada, "PUT", &format!("{}/bans/eve", private.path())).await;
        insist(&ada, "DELETE", &member(&private, "bea")).await;
        insist(&ada, "DELETE", &format!("{}/bans/eve", private.path())).await;

        let elsewhere = it.admin.new_channel().await.unwrap();
        for (user, socket) in &mut sockets {
            insist(&it.user(1, user), "PUT", &member(&elsewhere, user)).await;
            assert_eq!(next_frame(socket).await["id"], *elsewhere.channel, "{user}");
        }
    });
}
