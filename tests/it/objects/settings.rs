//! Reading and updating servers and channels.

use serde_json::json;

use super::{body_of, delete, ensure, get, patch, server_path, try_patch};
use crate::support::{NOBODY, assert_problem, run, shared_apis};

#[test]
fn a_patch_shows_on_every_node_and_in_lists() {
    run(60, async {
        let [first, second, third] = shared_apis().await;
        let channel = first.new_channel().await.unwrap();
        let (path, server) = (channel.path(), server_path(&channel));
        let fields = json!({"name": "renamed", "topic": "<b>\"news\"", "data": {"a": [1, null]}});
        let mut expected = fields.clone();
        expected["id"] = json!(channel.channel);
        expected["server_id"] = json!(channel.server);
        assert_eq!(patch(&second, &path, fields).await, expected);
        assert_eq!(get(&third, &path).await, expected);

        let policy = json!({"max_messages": 10});
        let patched = patch(
            &third,
            &server,
            json!({"name": "a team", "retention": policy}),
        )
        .await;
        assert_eq!(
            patched,
            json!({"id": channel.server, "name": "a team", "retention": policy})
        );
        assert_eq!(get(&first, &server).await, patched);
        assert!(
            get(&second, "/api/servers")
                .await
                .as_array()
                .unwrap()
                .contains(&patched)
        );
        expected["effective_retention"] = policy;
        assert_eq!(
            get(&first, &format!("{server}/channels")).await,
            json!([expected])
        );
        assert_eq!(
            patch(&first, &path, expected.clone()).await,
            expected,
            "a read can be sent back"
        );

        let cleared = patch(
            &first,
            &path,
            json!({"topic": "", "data": null, "retention": {}}),
        )
        .await;
        let bare = json!({"id": channel.channel, "name": "renamed", "server_id": channel.server, "retention": {}});
        assert_eq!(cleared, bare);
    });
}

#[test]
fn a_bad_patch_names_its_cause_and_changes_nothing() {
    run(60, async {
        let [api, other, _] = shared_apis().await;
        let channel = api.new_channel().await.unwrap();
        let path = channel.path();
        let one = json!({"topic": "one"});
        body_of(&try_patch(&api, &path, &one, Some("key")).await);
        let before = patch(&api, &path, json!({"topic": "two"})).await;
        for (mut body, cause) in [
            (json!({"name": null}), "name"),
            (json!({"name": ""}), "name"),
            (json!({"topic": "x".repeat(1_025)}), "topic"),
            (json!({"data": [1]}), "data"),
            (json!({"data": {"a": "x".repeat(16 << 10)}}), "data"),
            (json!({"retention": 5}), "retention"),
            (json!({"retention": {"max_age": 5}}), "max_age_ms"),
            (json!({"retention": {"max_messages": 0}}), "max_messages"),
            (json!({"retention": {"max_age_ms": 1.5}}), "max_age_ms"),
        ] {
            body.as_object_mut()
                .unwrap()
                .entry("topic")
                .or_insert(json!("three"));
            let problem = assert_problem(&try_patch(&api, &path, &body, None).await, 400);
            assert!(problem.detail.contains(cause), "{problem:?}");
        }
        assert_problem(&try_patch(&api, &path, &json!({}), Some("key")).await, 422);
        assert_eq!(
            body_of(&try_patch(&other, &path, &one, Some("key")).await),
            before
        );
        for unknown in [
            path.replace(&channel.server, NOBODY),
            format!("/api/servers/{NOBODY}"),
        ] {
            assert_problem(&try_patch(&api, &unknown, &one, None).await, 404);
            assert_problem(&api.get(&unknown).await.unwrap(), 404);
            assert_problem(&api.send("DELETE", &unknown, &[], "").await.unwrap(), 404);
        }
        assert_eq!(get(&api, &path).await, before);
    });
}

#[test]
fn a_released_client_creates_a_renamed_or_deleted_name_again() {
    run(60, async {
        let [first, second, _] = shared_apis().await;
        let server = ensure(&first, "/api/servers", "lasting-server").await;
        for list in ["/api/servers".to_owned(), format!("{server}/channels")] {
            let original = ensure(&first, &list, "created-again").await;
            patch(&first, &original, json!({"name": "archive"})).await;
            let after_rename = ensure(&second, &list, "created-again").await;
            assert_ne!(after_rename, original);
            delete(&first, &original).await;
            assert_eq!(ensure(&first, &list, "created-again").await, after_rename);

            delete(&second, &after_rename).await;
            let after_deletion = ensure(&first, &list, "created-again").await;
            assert!(after_deletion != original && after_deletion != after_rename);
            assert_eq!(
                ensure(&second, &list, "created-again").await,
                after_deletion
            );
            assert_problem(&second.get(&after_rename).await.unwrap(), 404);
        }
    });
}
