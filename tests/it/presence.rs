//! Who is here.

use std::collections::BTreeSet;

use accord_jepsen::{Api, ChannelRef, wait_until};
use serde_json::{Value, json};

use crate::multiplex::{ask, join, next};
use crate::support::{SOON, own_cluster, rich, run, shared_apis};

/// Waits until the node counts so many, and answers with the names.
pub async fn present(api: &Api, channel: &ChannelRef, count: usize) -> Value {
    let path = channel.messages().replace("/messages", "/presence");
    let users = wait_until("the count", SOON, || async {
        let text = api.get(&path).await.unwrap().text();
        let answer: Value = serde_json::from_str(&text).unwrap();
        (answer["count"] == count)
            .then(|| answer["users"].clone())
            .ok_or(text)
    });
    users.await.unwrap()
}

#[test]
fn a_user_leaves_with_the_last_socket_also_when_a_node_dies_with_it() {
    run(180, async {
        let cluster = own_cluster(3).await;
        let apis = cluster.apis(&cluster.ids());
        let channel = apis[0].new_channel().await.unwrap();
        let mut ben = apis[0].connect_many("ben").await.unwrap();
        assert_eq!(join(&mut ben, &channel).await["users"], json!(["ben"]));
        let mut expect = async |username: &str, event: &str| {
            let frame = next(&mut ben, "presence", &channel).await;
            assert_eq!(
                (&frame["username"], &frame["event"]),
                (&json!(username), &json!(event))
            );
        };
        expect("ben", "join").await;
        let _plain = apis[1].connect(&channel, "eve").await.unwrap();
        let mut tabs = Vec::new();
        for api in [&apis[2], &apis[1], &apis[1]] {
            tabs.push(rich(api, &channel, "ada").await);
        }
        expect("ada", "join").await;
        let _cid = rich(&apis[2], &channel, "cid").await;
        expect("cid", "join").await;

        drop(tabs.pop());
        cluster.kill(3).unwrap();
        assert_eq!(present(&apis[0], &channel, 2).await, json!(["ada", "ben"]));
        expect("cid", "leave").await;
        cluster.start_node(3).unwrap();
        cluster.wait_ready(3).await.unwrap();
        assert_eq!(
            present(&cluster.api(3), &channel, 2).await,
            json!(["ada", "ben"])
        );
        drop(tabs);
        present(&apis[0], &channel, 1).await;
        expect("ada", "leave").await;
    });
}

#[test]
fn every_kind_of_socket_ends_with_all_users_of_a_burst() {
    const USERS: usize = 80;
    run(180, async {
        let apis = shared_apis().await;
        let channel = apis[0].new_channel().await.unwrap();
        let (single, _) = rich(&apis[0], &channel, "u0").await;
        let mut many = apis[0].connect_many("u1").await.unwrap();
        let joined = join(&mut many, &channel).await;
        let mut burst = Vec::new();
        for number in 2..USERS {
            let name = format!("u{number}");
            burst.push(apis[number % 3].connect_many(&name).await.unwrap());
        }
        for socket in &mut burst {
            ask(socket, "join", &channel, json!({})).await;
        }
        let names =
            |list: &Value| serde_json::from_value::<BTreeSet<String>>(list.clone()).unwrap();
        let lists = [
            (single, BTreeSet::new(), false),
            (many, names(&joined["users"]), true),
        ];
        for (mut socket, mut users, is_multiplexed) in lists {
            while users.len() < USERS {
                let frame = socket.frame().await.unwrap().raw;
                if is_multiplexed && frame["type"] == "occupancy" {
                    users = names(&frame["users"]);
                } else if frame["type"] == "presence" {
                    assert_eq!(frame["event"], "join", "{frame}");
                    users.insert(frame["username"].as_str().unwrap().to_owned());
                }
            }
        }
    });
}

#[test]
fn a_crowd_is_counted_and_named_again_when_it_has_gone() {
    run(180, async {
        let apis = shared_apis().await;
        let channel = apis[0].new_channel().await.unwrap();
        let mut crowd = Vec::new();
        for number in 0..110 {
            crowd.push(rich(&apis[number % 3], &channel, &format!("u{number}")).await);
        }
        assert_eq!(
            present(&apis[0], &channel, 110)
                .await
                .as_array()
                .unwrap()
                .len(),
            100
        );
        let (mut single, _) = rich(&apis[0], &channel, "u0").await;
        let mut ben = apis[0].connect_many("ben").await.unwrap();
        let joined = join(&mut ben, &channel).await;
        assert_eq!((&joined["count"], joined.get("users")), (&json!(111), None));
        while next(&mut ben, "occupancy", &channel).await["count"] != 111 {}
        apis[0].post(&channel, "bea", "first").await.unwrap();
        assert_eq!(single.frame().await.unwrap().raw["message"], "first");

        crowd.truncate(99);
        let names = present(&apis[0], &channel, 100).await;
        while next(&mut ben, "occupancy", &channel).await["users"] != names {}
    });
}
