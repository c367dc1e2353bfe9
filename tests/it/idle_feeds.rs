//! Subscriptions through a node without a replica cost nothing while their channels are idle.

use accord_jepsen::{Api, ChannelRef, Cluster, Socket, post_until_acknowledged};
use serde_json::json;

use crate::hibernation::{asleep, sleepy_cluster, wakes_of};
use crate::membership::{machines, remove, settled};
use crate::multiplex::{ask, next};
use crate::support::{SOON, run, started};

/// Resumes a channel after its first message.
async fn resume(socket: &mut Socket, channel: &ChannelRef) {
    ask(
        socket,
        "join",
        channel,
        json!({ "after": 1, "changes": true }),
    )
    .await;
    assert_eq!(next(socket, "joined", channel).await["seq"], 1);
}

async fn polls_of(apis: &[Api]) -> f64 {
    let mut polls = 0.0;
    for api in apis {
        polls += api.metric("accord_feed_polls_total").await.unwrap();
    }
    polls
}

/// Returns a hibernating channel with one message, its replicas, and a subscriber on the node without one.
async fn subscribe_elsewhere(cluster: &Cluster) -> (ChannelRef, Vec<u64>, Socket) {
    let api = cluster.api(1);
    let channel = api.new_channel().await.unwrap();
    api.post(&channel, "ann", "first").await.unwrap();
    let replicas = api.channel_view(&channel.channel).await.unwrap().replicas;
    let mut nodes = cluster.ids().into_iter();
    let other = nodes.find(|node| !replicas.contains(node)).unwrap();
    asleep(&cluster.apis(&cluster.ids())).await;
    let mut socket = cluster.api(other).connect_many("bea").await.unwrap();
    resume(&mut socket, &channel).await;
    (channel, replicas, socket)
}

#[test]
fn resuming_through_any_node_wakes_nothing_and_polls_nothing() {
    run(180, async {
        let cluster = sleepy_cluster(5).await;
        let apis = cluster.apis(&cluster.ids());
        let channels = apis[0].new_channels("idle", 6).await.unwrap();
        for channel in &channels {
            apis[0].post(channel, "ann", "first").await.unwrap();
        }
        asleep(&apis).await;
        let wakes = wakes_of(&apis).await;
        let mut sockets = Vec::new();
        for api in &apis {
            let mut socket = api.connect_many("bea").await.unwrap();
            for channel in &channels {
                resume(&mut socket, channel).await;
            }
            sockets.push(socket);
        }
        assert_eq!((wakes_of(&apis).await, polls_of(&apis).await), (wakes, 0.0));

        let channel = &channels[0];
        ask(&mut sockets[0], "signal", channel, json!({ "data": 7 })).await;
        for socket in &mut sockets[1..] {
            assert_eq!(next(socket, "signal", channel).await["data"], 7);
        }
        assert_eq!(wakes_of(&apis).await, wakes);
        apis[0].post(channel, "ann", "second").await.unwrap();
        for socket in &mut sockets {
            assert_eq!(next(socket, "message", channel).await["seq"], 2);
        }
    });
}

#[test]
fn an_idle_subscriber_gets_a_message_after_each_replica_has_restarted_and_one_has_died() {
    run(180, async {
        let cluster = sleepy_cluster(4).await;
        let (channel, replicas, mut socket) = subscribe_elsewhere(&cluster).await;
        for node in &replicas {
            cluster.kill(*node).unwrap();
            cluster.restart(*node).await.unwrap();
        }
        cluster.kill(replicas[0]).unwrap();
        let apis = cluster.apis(&replicas[1..]);
        post_until_acknowledged(&apis, &channel, "ann", "second", "key", SOON)
            .await
            .unwrap();
        assert_eq!(next(&mut socket, "message", &channel).await["seq"], 2);
    });
}

#[test]
fn idle_subscribers_follow_a_move_and_learn_of_a_deletion() {
    run(180, async {
        let mut options = machines(4, 1, 200);
        options.raft.idle_ms = Some(300);
        let cluster = started(options).await;
        let (channel, replicas, _) = subscribe_elsewhere(&cluster).await;
        let others = cluster.others(replicas[0]);
        let (apis, mut sockets) = (cluster.apis(&others), Vec::new());
        // The replica moves to one of these nodes.
        for api in &apis {
            let mut socket = api.connect_many("bea").await.unwrap();
            resume(&mut socket, &channel).await;
            sockets.push(socket);
        }
        remove(&apis[0], replicas[0]).await;
        settled(&apis[0], &others).await;
        let posted = post_until_acknowledged(&apis, &channel, "ann", "second", "key", SOON);
        posted.await.unwrap();
        for socket in &mut sockets {
            assert_eq!(next(socket, "message", &channel).await["seq"], 2);
        }
        let deleted = apis[0].send("DELETE", &channel.path(), &[], "").await;
        assert_eq!(deleted.unwrap().status, 204);
        for socket in &mut sockets {
            assert_eq!(next(socket, "left", &channel).await["status"], 404);
        }
    });
}
