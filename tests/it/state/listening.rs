//! Snapshots, live changes and replays of the state.

use accord_jepsen::{ClusterOptions, Events};
use serde_json::{Value, json};

use super::{next_of, set_and_delete, transact};
use crate::changes::{column, connect, get, post, until};
use crate::multiplex::{ask, next};
use crate::support::{options, run, shared_channel, started};

fn snapshot(pos: &str, updated: &str, set: &Value, versions: &Value) -> Value {
    json!({"type": "state", "pos": pos, "snapshot": true, "updated": updated, "set": set, "deleted": [], "versions": versions})
}

#[test]
fn every_node_delivers_snapshots_changes_and_replays_with_or_without_a_replica() {
    run(120, async {
        let cluster = started(ClusterOptions {
            replication: 1,
            ..options(2)
        })
        .await;
        for api in &cluster.apis(&cluster.ids()) {
            for channel in &api.new_channels("state", 2).await.unwrap() {
                transact(
                    api,
                    channel,
                    json!({"set": {"a": "secret", "b": 1, "c": 1}}),
                )
                .await;
                let first = snapshot(
                    "0.1",
                    "0.1",
                    &json!({"a": "secret", "b": 1, "c": 1}),
                    &json!({"a": "0.1", "b": "0.1", "c": "0.1"}),
                );
                let (mut live, _) = connect(api, channel, "username=ada&state=true").await;
                assert_eq!(next_of(&mut live, "state").await, first);
                let mut many = api.connect_many("ada").await.unwrap();
                ask(&mut many, "join", channel, json!({"state": true})).await;
                assert_eq!(next(&mut many, "state", channel).await["set"], first["set"]);
                let target = format!("{}/events?state=true", channel.path());
                let mut events = Events::open_at(api.address(), &target, None).await.unwrap();
                let (mut released, _) = connect(api, channel, "username=ada").await;
                while events.next().await.unwrap().frame.raw != first {}

                let message = json!({"username": "bea", "message": "moved"});
                transact(
                    api,
                    channel,
                    json!({"set": {"a": 2}, "add": {"b": 4}, "message": message}),
                )
                .await;
                transact(api, channel, json!({"delete": ["a"]})).await;
                post(api, channel, json!({"message": "last"})).await;
                let changed =
                    json!({"type": "state", "pos": "1.1", "set": {"a": 2, "b": 5}, "deleted": []});
                let deleted = json!({"type": "state", "pos": "1.2", "set": {}, "deleted": ["a"]});
                let frames = until(&mut live, "2").await;
                assert_eq!(column(&frames, "pos"), json!(["1", "1.1", "1.2", "2"]));
                assert_eq!(frames[1..3], [changed.clone(), deleted.clone()]);
                assert_eq!(
                    next(&mut many, "state", channel).await["set"],
                    changed["set"]
                );
                while events.next().await.unwrap().frame.raw != deleted {}
                while let frame = released.frame().await.unwrap().raw
                    && frame["seq"] != 2
                {
                    assert_ne!(frame["type"], "state");
                }

                let (mut resumed, _) =
                    connect(api, channel, "username=ada&changes=true&after=0").await;
                let replay = until(&mut resumed, "2").await;
                assert_eq!(
                    column(&replay, "set"),
                    json!([{"c": 1}, null, {"b": 5}, {}, null])
                );
                assert_eq!(
                    column(&replay, "partial"),
                    json!([true, null, true, null, null])
                );
                let (mut both, _) = connect(api, channel, "username=ada&state=true&after=0").await;
                let frames = until(&mut both, "2").await;
                assert_eq!(column(&frames, "pos"), json!(["0", "1", "2"]));
                assert_eq!(
                    frames[0],
                    snapshot(
                        "0",
                        "2",
                        &json!({"b": 5, "c": 1}),
                        &json!({"b": "1.1", "c": "0.1"})
                    )
                );
            }
        }
    });
}

#[test]
fn a_cursor_before_forgotten_deletions_gets_one_replacing_snapshot() {
    run(120, async {
        let (api, channel) = shared_channel().await;
        transact(&api, &channel, json!({"set": {"kept": 1, "gone": 1}})).await;
        transact(&api, &channel, json!({"delete": ["gone"]})).await;
        for _ in 0..150 {
            post(&api, &channel, json!({"message": "more than one page"})).await;
        }
        set_and_delete(&api, &channel, "key", 2_048).await;
        let (mut socket, _) = connect(&api, &channel, "username=ada&changes=true&after=0.1").await;
        let frames = until(&mut socket, "150.32").await;
        assert_eq!(
            frames[0],
            snapshot(
                "0.1",
                "150.32",
                &json!({"kept": 1}),
                &json!({"kept": "0.1"})
            )
        );
        assert_eq!(frames.len(), 1 + 150 + 1);
    });
}

#[test]
fn retention_keeps_the_state() {
    run(180, async {
        let (api, channel) = shared_channel().await;
        transact(&api, &channel, json!({"set": {"kept": 1}})).await;
        for _ in 0..5 {
            post(&api, &channel, json!({"message": "hello"})).await;
        }
        let (mut live, _) = connect(&api, &channel, "username=ada&changes=true").await;
        let policy = json!({"retention": {"max_messages": 1}}).to_string();
        let headers = [("content-type", "application/json")];
        assert_eq!(
            api.send("PATCH", &channel.path(), &headers, policy)
                .await
                .unwrap()
                .status,
            200
        );
        assert_eq!(next_of(&mut live, "trimmed").await["oldest"], 5);
        let (mut late, _) = connect(&api, &channel, "username=ada&changes=true&after=0").await;
        let frames = until(&mut late, "5.1").await;
        assert_eq!(
            frames[0],
            snapshot("0", "5.1", &json!({"kept": 1}), &json!({"kept": "0.1"}))
        );
        assert_eq!(
            get(&api, &channel, "state").await["values"]["kept"]["value"],
            1
        );
    });
}
