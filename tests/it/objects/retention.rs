//! Retention by count and by age.

use accord_jepsen::{Api, ChannelRef, ClusterOptions, wait_until};
use serde_json::json;

use super::{get, patch, server_path};
use crate::changes;
use crate::hibernation::{asleep, sleepy_cluster, wakes_of};
use crate::support::{SOON, assert_problem, options, run, shared_apis, shared_channel, started};

pub(super) async fn post(api: &Api, channel: &ChannelRef, count: usize) {
    for _ in 0..count {
        api.post(channel, "ann", "hello").await.unwrap();
    }
}

/// Returns the `seq` of the oldest message, or `None` in an empty channel.
async fn oldest(api: &Api, channel: &ChannelRef) -> Option<u64> {
    get(api, &format!("{}?after=0&limit=1", channel.messages())).await[0]["seq"].as_u64()
}

pub(super) async fn wait_for_oldest(
    apis: &[Api],
    channel: &ChannelRef,
    expected: impl Into<Option<u64>>,
) {
    let expected = expected.into();
    for api in apis {
        let trimmed = wait_until("a trim", SOON, || async {
            let found = oldest(api, channel).await;
            (found == expected)
                .then_some(())
                .ok_or(format!("{found:?}"))
        });
        trimmed.await.unwrap();
    }
}

/// Waits until the nodes have opened more replicas than `before`, without using any channel.
async fn wait_for_wakes(apis: &[Api], before: f64) {
    let woken = wait_until("retention to wake a channel", SOON, || async {
        let wakes = wakes_of(apis).await;
        (wakes > before).then_some(()).ok_or(format!("{wakes}"))
    });
    woken.await.unwrap();
}

#[test]
fn a_count_limit_is_inherited_until_it_is_overridden() {
    run(120, async {
        let apis = shared_apis().await;
        let channels = apis[0].new_channels("limited", 2).await.unwrap();
        let (exempt, limited) = (&channels[0], &channels[1]);
        patch(
            &apis[1],
            &server_path(limited),
            json!({"retention": {"max_messages": 3}}),
        )
        .await;
        for channel in &channels {
            post(&apis[2], channel, 5).await;
            wait_for_oldest(&apis, channel, 3).await;
        }
        let gone = apis[0]
            .get(&format!("{}?after=1", limited.messages()))
            .await;
        assert_problem(&gone.unwrap(), 410);

        patch(&apis[0], &exempt.path(), json!({"retention": {}})).await;
        post(&apis[1], exempt, 5).await;
        // Two trims of the other channel show that every node has had time to act.
        for expected in [4, 5] {
            post(&apis[1], limited, 1).await;
            wait_for_oldest(&apis, limited, expected).await;
        }
        assert_eq!(oldest(&apis[2], exempt).await, Some(3));
    });
}

#[test]
fn a_policy_wakes_only_the_sleeping_channels_that_exceed_it() {
    run(120, async {
        let cluster = sleepy_cluster(3).await;
        let apis = cluster.apis(&cluster.ids());
        let channels = apis[0].new_channels("sleeping", 8).await.unwrap();
        for (channel, count) in channels.iter().zip([1, 1, 2, 2, 2, 2, 5]) {
            post(&apis[0], channel, count).await;
        }
        asleep(&apis).await;
        let before = wakes_of(&apis).await;
        let policy = json!({"retention": {"max_messages": 2, "max_age_ms": 3_600_000}});
        patch(&apis[1], &server_path(&channels[0]), policy).await;
        wait_for_wakes(&apis, before).await;
        wait_for_oldest(&apis[..1], &channels[6], 4).await;
        asleep(&apis).await;
        // The trim and the read may each have woken one channel's three replicas, more than once.
        let wakes = wakes_of(&apis).await - before;
        assert!(wakes < 18.0, "{wakes} replicas woke");
    });
}

#[test]
fn messages_expire_in_a_sleeping_channel_after_a_restart_without_its_leader() {
    run(120, async {
        let cluster = sleepy_cluster(3).await;
        let channel = cluster.api(1).new_channel().await.unwrap();
        post(&cluster.api(1), &channel, 3).await;
        let leader = cluster.api(1).leader_of(&channel, SOON).await.unwrap();
        patch(
            &cluster.api(1),
            &channel.path(),
            json!({"retention": {"max_age_ms": 3_000}}),
        )
        .await;
        cluster.kill_all().unwrap();
        let others = cluster.others(leader);
        for node in &others {
            cluster.start_node(*node).unwrap();
        }
        for node in &others {
            cluster.wait_ready(*node).await.unwrap();
        }
        let apis = cluster.apis(&others);
        // Only the directories have opened, unless the messages expired before the crash.
        let woken = wait_until("a trim", SOON, || async {
            let mut trims = 0.0;
            for api in &apis {
                trims += api.metric("accord_trims_total").await.unwrap();
            }
            (trims > 0.0).then_some(()).ok_or(String::new())
        });
        woken.await.unwrap();
        wait_for_oldest(&apis, &channel, None).await;
        assert_eq!(apis[0].post(&channel, "ann", "next").await.unwrap().seq, 4);
    });
}

#[test]
fn a_node_without_a_replica_sets_a_policy_and_hears_of_the_trim() {
    run(120, async {
        let cluster = started(ClusterOptions {
            replication: 1,
            ..options(2)
        })
        .await;
        let channel = cluster.api(1).new_channel().await.unwrap();
        post(&cluster.api(1), &channel, 4).await;
        let holder = cluster
            .api(1)
            .channel_view(&channel.channel)
            .await
            .unwrap()
            .replicas[0];
        let api = cluster.api(cluster.others(holder)[0]);
        let target = format!("{}?username=ann&changes=true", channel.connect());
        let rich = accord_jepsen::ConnectOptions::rich("ann").headers();
        let mut socket = api.connect_raw(&target, rich).await.unwrap();
        patch(
            &api,
            &channel.path(),
            json!({"retention": {"max_messages": 1}}),
        )
        .await;
        let trimmed = socket
            .find(|frame| (frame.raw["type"] == "trimmed").then(|| frame.raw["oldest"].clone()));
        assert_eq!(trimmed.await.unwrap(), 4);
    });
}

#[test]
fn a_thread_and_an_open_stream_continue_after_a_trim() {
    run(120, async {
        let (api, channel) = &shared_channel().await;
        let (apis, reply) = (
            &shared_apis().await,
            json!({"message": "reply", "thread": 1}),
        );
        for body in [
            json!({"message": "root"}),
            json!({"streaming": true}),
            reply.clone(),
        ] {
            changes::post(api, channel, body).await;
        }
        patch(
            api,
            &channel.path(),
            json!({"retention": {"max_messages": 1}}),
        )
        .await;
        wait_for_oldest(apis, channel, 2).await;
        changes::post(api, channel, reply).await;
        let replies = format!("{}/1/replies", channel.messages());
        for (after, seqs) in [(0, json!([3, 4])), (3, json!([4])), (4, json!([]))] {
            let page = get(api, &format!("{replies}?after={after}")).await;
            assert_eq!(changes::column(page.as_array().unwrap(), "seq"), seqs);
        }
        post(api, channel, 1).await;
        let end = json!({"index": 0, "text": "done", "end": true});
        changes::ok(api, channel, "POST", "messages/2/append?username=ada", end).await;
        wait_for_oldest(apis, channel, 5).await;
        assert_problem(&api.get(&replies).await.unwrap(), 410);
    });
}
