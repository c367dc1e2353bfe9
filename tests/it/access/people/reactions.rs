//! The users of a reaction, and its removal by a manager.

use super::*;

#[test]
fn a_manager_finds_and_removes_the_reaction_of_a_banned_user() {
    run(180, async {
        let it = open_team(4).await;
        let (channel, manager) = (&it.channel, it.user(2, "mod --allow manage"));
        let [ada, bea, eve] = ["ada", "bea", "eve"].map(|user| it.user(1, user));
        assert_eq!(post(&bea, channel).await, 201);
        let [rude, up] =
            ["rude", "up"].map(|key| format!("{}/1/reactions/{key}", channel.messages()));
        for (api, path) in [(&eve, &rude), (&eve, &up), (&bea, &up), (&ada, &rude)] {
            done(api, "PUT", path).await;
        }
        it.rule("PUT", &format!("{}/bans/eve", channel.path()), &[])
            .await;
        // One of the four nodes has no replica.
        for node in it.cluster.ids() {
            assert_eq!(
                field(&it.user(node, "cy"), &rude, "username").await,
                ["ada", "eve"]
            );
        }
        assert_eq!(status(&ada, "GET", &rude.replace("/1/", "/2/")).await, 404);
        let of = |user| format!("{rude}?username={user}");
        assert_eq!(status(&bea, "DELETE", &of("ada")).await, 403);
        assert_eq!(status(&manager, "PUT", &of("bea")).await, 403);
        for (api, user) in [(&it.admin, "eve"), (&manager, "eve"), (&manager, "ada")] {
            done(api, "DELETE", &of(user)).await;
        }
        let message = ok(
            &ada,
            "GET",
            &format!("{}/1", channel.messages()),
            Value::Null,
        )
        .await;
        assert_eq!(
            message["reactions"],
            json!([{ "key": "up", "count": 2, "me": false }])
        );
        let replay = format!(
            "{}/events?changes=true&follow=false&after=1.4",
            channel.path()
        );
        let events = ok(&ada, "GET", &replay, Value::Null).await;
        let events = events["events"].as_array().unwrap();
        assert_eq!(
            crate::changes::column(events, "username"),
            json!(["eve", "ada"])
        );
        assert_eq!(crate::changes::column(events, "count"), json!([1, 0]));
    });
}
