//! `consistency` of reads.

use std::time::Duration;

use accord_jepsen::{Api, ChannelRef, Consistency, NodeView, wait_until};
use serde_json::{Value, json};

use crate::damage::{fill, flip_while_stopped};
use crate::disk::noise;
use crate::support::{SOON, assert_problem, own_cluster, run, shared_apis, shared_channel};

#[test]
fn reads_are_linearizable_or_stale_and_nothing_else() {
    run(60, async {
        let (_, channel) = shared_channel().await;
        let targets = [
            channel.messages(),
            "/api/servers".to_owned(),
            format!("/api/servers/{}/channels", channel.server),
        ];
        for api in shared_apis().await {
            for target in &targets {
                let good = api
                    .get(&format!("{target}?consistency=linearizable"))
                    .await
                    .unwrap();
                assert_eq!(good.status, 200, "{}", good.text());
                for garbage in ["strong", "", "Stale", "linearizable%20", "1"] {
                    let query = format!("{target}?consistency={garbage}");
                    assert_problem(&api.get(&query).await.unwrap(), 400);
                }
            }
        }
    });
}

#[test]
fn a_read_says_how_far_it_sees() {
    run(60, async {
        let (api, channel) = shared_channel().await;
        for _ in 0..3 {
            api.post(&channel, "ann", "hello").await.unwrap();
        }
        for api in shared_apis().await {
            let target = format!("{}?limit=1", channel.messages());
            let read = api.get(&target).await.unwrap();
            assert_eq!(read.header("accord-seq"), Some("3"));

            // A stale read gets there too: the node applies what is committed.
            wait_until(
                "a stale read of all three",
                Duration::from_secs(20),
                || async {
                    let read = api
                        .get(&format!("{target}&consistency=stale"))
                        .await
                        .unwrap();
                    match (read.status, read.header("accord-seq")) {
                        (200, Some("3")) => Ok(()),
                        (status, seq) => Err(format!("{status}, Accord-Seq {seq:?}")),
                    }
                },
            )
            .await
            .unwrap();
            let stale = api.read_all(&channel, Consistency::Stale).await.unwrap();
            assert_eq!(stale.len(), 3);
        }
    });
}

/// Found by the fault tests (seed 167982974): a node without a replica asks one of those that are up,
/// and the one that it asks next may be behind the one that it asked last.
#[test]
fn a_stale_read_through_a_node_without_a_replica_never_goes_back() {
    run(120, async {
        let cluster = own_cluster(5).await;
        let channel = cluster.api(1).new_channel().await.unwrap();
        let view = cluster.api(1).channel_view(&channel.channel).await.unwrap();
        let replicas = view.replicas;
        let mut ids = cluster.ids().into_iter();
        let outsider = cluster.api(ids.find(|id| !replicas.contains(id)).unwrap());
        outsider.post(&channel, "ann", "one").await.unwrap();
        cluster.kill(replicas[0]).unwrap();
        let last = outsider.post(&channel, "ann", "two").await.unwrap();
        schedule(&outsider, &channel, last.timestamp).await;
        wait_for_stale(&outsider, &channel, [2, 1]).await;
        // Only the one that missed it can answer now.
        cluster.pause(replicas[1]).unwrap();
        cluster.pause(replicas[2]).unwrap();
        cluster.start_node(replicas[0]).unwrap();
        wait_until("the restarted node is seen", SOON, || async {
            let view = outsider
                .cluster()
                .await
                .map_err(|error| error.to_string())?;
            let back = |node: &NodeView| node.id == replicas[0] && node.up;
            let is_back = view.nodes.iter().any(back);
            is_back.then_some(()).ok_or_else(|| "it is not".to_owned())
        })
        .await
        .unwrap();
        assert_not_back(&outsider, &channel, [2, 1]).await;
        cluster.resume(replicas[1]).unwrap();
        cluster.resume(replicas[2]).unwrap();
        wait_for_stale(&outsider, &channel, [2, 1]).await;
    });
}

#[test]
fn a_stale_read_does_not_go_back_when_the_local_replica_halts() {
    run(180, async {
        let cluster = own_cluster(3).await;
        let api = cluster.api(1);
        let channel = fill(&cluster, 1).await.remove(0).channel;
        cluster.kill(3).unwrap();
        let mut missed = Vec::new();
        for seed in 100..130 {
            missed.push(
                api.post(&channel, "ann", &noise(seed, 3_000))
                    .await
                    .unwrap(),
            );
        }
        schedule(&api, &channel, missed[29].timestamp).await;
        let newest = [missed[29].seq, 1];
        wait_for_stale(&api, &channel, newest).await;
        // A scrub moves the messages into a table file.
        let scrub = api.send("POST", "/api/cluster/scrub", &[], "").await;
        assert_eq!(scrub.unwrap().status, 202);
        wait_until("the scrub ends", SOON, || async {
            let view: Value = api.get("/api/cluster").await.unwrap().json().unwrap();
            (view["scrubs_pending"] == 0)
                .then_some(())
                .ok_or(view.to_string())
        })
        .await
        .unwrap();
        flip_while_stopped(&cluster, 1, &missed[5]).await;
        let api = cluster.api(1);
        wait_for_stale(&api, &channel, newest).await;

        // Only node 1 can lead now. It halts when it sends the damaged entry to node 3.
        cluster.kill(2).unwrap();
        cluster.start_node(3).unwrap();
        wait_until("the replica halts", SOON, || async {
            // The read wakes the channel, and finds no majority.
            let _ = cluster.api(3).messages(&channel, "limit=1").await;
            let has_halted = cluster.log(1).contains("a damaged replica has stopped");
            has_halted.then_some(()).ok_or_else(|| "it runs".to_owned())
        })
        .await
        .unwrap();
        assert_not_back(&api, &channel, newest).await;
        cluster.start_node(2).unwrap();
        wait_for_stale(&api, &channel, newest).await;
    });
}

/// Schedules a message for an hour after `now_ms`.
async fn schedule(api: &Api, channel: &ChannelRef, now_ms: u64) {
    let body = json!({ "username": "ann", "message": "later", "deliver_at": now_ms + 3_600_000 });
    let response = api
        .post_json(&channel.messages(), &body, &[])
        .await
        .unwrap();
    assert_eq!(response.status, 202, "{}", response.text());
}

/// Returns the head and the number of scheduled messages, each unless its stale read fails.
async fn read_stale(api: &Api, channel: &ChannelRef) -> [Option<u64>; 2] {
    let target = format!("{}/scheduled?consistency=stale", channel.path());
    let (page, scheduled) = tokio::join!(
        api.messages(channel, "consistency=stale&limit=1"),
        api.get(&target)
    );
    let scheduled = scheduled.ok().filter(|it| it.status == 200);
    [
        page.ok().map(|it| it.first().map_or(0, |last| last.seq)),
        scheduled.map(|it| it.json::<Vec<Value>>().unwrap().len() as u64),
    ]
}

async fn wait_for_stale(api: &Api, channel: &ChannelRef, newest: [u64; 2]) {
    let reached = wait_until("stale reads of the newest state", SOON, || async {
        let found = read_stale(api, channel).await;
        (found == newest.map(Some))
            .then_some(())
            .ok_or(format!("{found:?}"))
    });
    reached.await.unwrap();
}

async fn assert_not_back(api: &Api, channel: &ChannelRef, newest: [u64; 2]) {
    for (found, newest) in read_stale(api, channel).await.into_iter().zip(newest) {
        assert!(
            found.is_none_or(|it| it == newest),
            "it went back from {newest} to {found:?}"
        );
    }
}
