//! The rights that a subscription needs, and the channels that it reveals.

use serde_json::json;

use super::private::{create_private, open_direct, open_team};
use crate::subscriptions::{Worker, in_server, summary};
use crate::support::{assert_problem, run};

#[test]
fn direct_conversations_need_impersonate_for_every_batch() {
    run(180, async {
        let it = open_team(1).await;
        let (server, ada, backend) = (&it.channel.server, it.user(1, "ada"), it.user(1, "backend"));
        let grant = format!("/api/servers/{server}/grants/backend");
        it.rule("PUT", &grant, &["manage"]).await;
        let private = create_private(&ada, server, &["bea"]).await;
        let direct = open_direct(&ada, server, &["bea"]).await;
        for channel in [&private, &direct] {
            ada.post(channel, "ada", "hush").await.unwrap();
        }
        let messages = json!({ "from": "start", "types": ["message"] });
        let worker = Worker::create(&backend, &in_server(&it.channel, "w"), messages).await;
        assert_eq!(
            Vec::from_iter(worker.drain().await.into_keys()),
            [private.channel.as_str()]
        );

        let with_direct = json!({ "direct": true, "types": ["message"] });
        worker
            .refused(("PUT", ""), with_direct.clone(), 403, "impersonate")
            .await;
        let as_admin = worker.through(&it.admin);
        as_admin.ok("PUT", "", with_direct).await;
        worker
            .refused(("POST", "/pull"), json!({}), 403, "impersonate")
            .await;
        assert_eq!(as_admin.drain().await[&direct.channel], ["message hush"]);

        // A pull that was waiting when its right ended gets nothing, and loses nothing.
        as_admin
            .ok("PUT", "", json!({ "types": ["message"] }))
            .await;
        let revoke = async {
            it.rule("DELETE", &grant, &[]).await;
            ada.post(&private, "ada", "later").await.unwrap();
        };
        let (response, ()) = tokio::join!(
            worker.send("POST", "/pull", json!({ "wait_ms": 60_000 })),
            revoke
        );
        assert_problem(&response, 403);
        assert_eq!(
            summary(&as_admin.pull(json!({})).await[0]),
            ["message later"]
        );
    });
}
