//! Members and read marks survive a replica move and a restore. These clusters have `anonymous_manage`, so each
//! request names its user.

use super::*;
use crate::backup::Backups;
use crate::client_commands::{accord, finish, stdout};
use crate::membership::{machines, remove, settled};
use crate::support::{run, started};

async fn assert_kept(api: &Api, channels: &[ChannelRef]) {
    for channel in channels {
        assert_eq!(members(api, channel).await, ["ada", "bea"]);
        let counts = counts_at(api, "/api/me/channels?username=bea&limit=2", channel).await;
        assert_eq!(counts, Some([3, 1, 2]));
        for (user, expected) in [("bea", 200), ("eve", 404)] {
            assert_eq!(
                status(
                    api,
                    "GET",
                    &format!("{}?username={user}", channel.messages())
                )
                .await,
                expected
            );
        }
        assert_eq!(
            api.post(channel, "eve", "no").await.unwrap_err().status(),
            Some(404)
        );
    }
    let path = |user| {
        format!(
            "/api/servers/{}/channels?username={user}&limit=1",
            channels[0].server
        )
    };
    assert_eq!(
        api.all_pages::<Value>(&path("bea")).await.unwrap().len(),
        1 + channels.len()
    );
    assert_eq!(api.all_pages::<Value>(&path("eve")).await.unwrap().len(), 1);
}

#[test]
fn an_import_keeps_a_channel_private_and_gives_no_member_more_rights() {
    run(120, async {
        let it = open_team(1).await;
        let private = create_private(&it.admin, &it.channel.server, &["ada", "eve"]).await;
        it.admin.post(&private, "former", "hello").await.unwrap();
        it.rule("PUT", &format!("{}/bans/eve", private.path()), &[])
            .await;
        it.rule(
            "PUT",
            &format!("{}/grants/reader", private.path()),
            &["read"],
        )
        .await;
        let command = async |words: &[&str], input: &str| {
            stdout(
                finish(
                    accord(&it.cluster, words).env("ACCORD_TOKEN", &it.key),
                    input,
                )
                .await,
            )
        };
        let export = command(&["export", &private.server, &private.channel], "").await;
        assert_eq!(status(&it.admin, "DELETE", &private.path()).await, 204);
        command(&["import", &private.server, "-"], &export).await;

        assert_eq!(listed(&it.user(1, "eve"), &private.server).await.len(), 1);
        let channel = listed(&it.user(1, "ada"), &private.server).await.remove(1);
        let copy = ChannelRef { channel, ..private };
        assert_eq!(members(&it.admin, &copy).await, ["ada", "eve", "reader"]);
        for user in ["eve", "reader"] {
            let posted = it.user(1, user).post(&copy, user, "no").await;
            assert_eq!(posted.unwrap_err().status(), Some(403));
        }
    });
}

#[test]
fn members_and_marks_survive_a_move_and_a_restore() {
    run(240, async {
        let cluster = started(machines(4, 3, 0)).await;
        let api = cluster.api(1);
        let server = api.new_channel().await.unwrap().server;
        let path = format!("/api/servers/{server}/direct?username=ada");
        let mut channels = vec![reference(
            &ok(&api, "POST", &path, json!({ "users": ["bea"] })).await,
        )];
        for _ in 0..3 {
            channels.push(create_private(&api, &server, &["ada", "bea"]).await);
        }
        let backups = Backups::new();
        backups.json(&cluster, "create").await;
        for channel in &channels {
            for _ in 0..3 {
                api.post(channel, "ada", "hello").await.unwrap();
            }
            let path = format!("{}/read?username=bea", channel.path());
            assert_eq!(
                send(&api, "PUT", &path, json!({ "seq": 1 })).await.status,
                204
            );
        }
        remove(&api, 4).await;
        settled(&api, &[1, 2, 3]).await;
        assert_kept(&cluster.api(2), &channels).await;

        backups.json(&cluster, "create").await;
        let from = backups.0.path().to_str().unwrap();
        let words = ["export", &server, &channels[1].channel, "--from", from];
        let export = stdout(finish(&mut accord(&cluster, &words), "").await);
        assert!(
            export.contains(r#""private":true"#) && export.contains(r#""username":"bea""#),
            "{export}"
        );
        assert_eq!(export.matches("hello").count(), 3);
        let restored = backups.restored(1, &[]).await;
        assert_kept(&restored.api(1), &channels).await;
    });
}
