//! Rights on a socket of many channels.

use accord_jepsen::ChannelRef;
use serde_json::json;

use super::{Guarded, close_code};
use crate::multiplex::{ask, join, next};
use crate::support::{NOBODY, run};

#[test]
fn each_channel_has_its_own_rights_and_is_left_when_they_end() {
    run(120, async {
        let it = Guarded::start(1, "").await;
        let (own, granted) = (&it.channel, &it.admin.new_channel().await.unwrap());
        let anonymous = it.cluster.api(1).connect_many("ada").await.unwrap();
        assert_eq!(close_code(anonymous).await, 4401);
        let api = it.user(
            1,
            &format!("ada --allow read,write --server {}", own.server),
        );
        assert_eq!(
            close_code(api.connect_many("bea").await.unwrap()).await,
            4403
        );

        let mut ada = api.connect_many("ada").await.unwrap();
        join(&mut ada, own).await;
        let unknown = ChannelRef {
            channel: NOBODY.to_owned(),
            ..granted.clone()
        };
        let misplaced = ChannelRef {
            server: own.server.clone(),
            ..granted.clone()
        };
        for (channel, status) in [(granted, 403), (&unknown, 403), (&misplaced, 404)] {
            ask(&mut ada, "join", channel, json!({})).await;
            assert_eq!(next(&mut ada, "error", channel).await["status"], status);
        }
        assert_eq!(it.audited("join /api").await["user"], "ada");

        let grant = format!("/api/servers/{}/grants/ada", granted.server);
        it.rule("PUT", &grant, &["read"]).await;
        join(&mut ada, granted).await;
        for kind in ["send", "typing"] {
            ask(&mut ada, kind, granted, json!({ "message": "a" })).await;
            assert_eq!(next(&mut ada, "error", granted).await["status"], 403);
        }
        it.rule("DELETE", &grant, &[]).await;
        assert_eq!(next(&mut ada, "left", granted).await["status"], 403);
        ask(&mut ada, "send", own, json!({ "message": "a" })).await;
        next(&mut ada, "ack", own).await;

        let token = it.token(&format!("ada --allow read --server {NOBODY}"));
        ada.send_json(&json!({ "type": "auth", "token": token }))
            .await
            .unwrap();
        assert_eq!(next(&mut ada, "left", own).await["status"], 403);
        it.rule("PUT", "/api/bans/ada", &[]).await;
        assert_eq!(close_code(ada).await, 4403);
    });
}

#[test]
fn many_channels_count_as_more_connections() {
    run(120, async {
        let it = Guarded::start(1, "[rates]\nuser_connections_max = 1\n").await;
        let mut ada = it
            .user(1, "ada --allow read")
            .connect_many("ada")
            .await
            .unwrap();
        for _ in 0..50 {
            join(&mut ada, &it.admin.new_channel().await.unwrap()).await;
        }
        ask(&mut ada, "join", &it.channel, json!({})).await;
        assert_eq!(
            next(&mut ada, "error", &it.channel).await["problem"],
            "/problems/too-many-connections"
        );
    });
}
