//! The safety check: repairs and operators wait until the groups can spare a node.

use accord_jepsen::{ChannelRef, Cluster, ClusterOptions, post_until_acknowledged, wait_until};
use serde_json::{Value, json};

use super::tables::largest_table;
use super::{assert_intact, fill, flip, flip_text, scrub, scrub_and_wait};
use super::{total, wait_for_view, wait_healthy};
use crate::client_commands::{accord, assert_ends, finish, spawn, stdout};
use crate::disk::noise;
use crate::rejoin::{said, wait_log};
use crate::support::{SOON, assert_problem, options, own_cluster, run, started};

const WAIT_FOR_2: [&str; 5] = ["cluster", "stoppable", "--node", "2", "--wait"];

#[test]
fn operators_and_repairs_wait_for_a_node_that_is_away() {
    run(240, async {
        let cluster = own_cluster(3).await;
        let (filled, api) = (fill(&cluster, 2).await, cluster.api(1));
        let printed = stdout(finish(&mut accord(&cluster, &WAIT_FOR_2), "").await);
        assert_eq!(printed, "Node 2 can stop.\n");
        assert_problem(&api.get("/stoppable?node=9").await.unwrap(), 404);
        assert_problem(&api.get("/stoppable?id=2").await.unwrap(), 400);
        let unnamed = finish(&mut accord(&cluster, &WAIT_FOR_2[..2]), "").await;
        assert_ends(&unnamed, 2, "--node");

        cluster.kill(3).unwrap();
        let refused = wait_until("the refusal", SOON, || async {
            let response = api.get("/stoppable").await.unwrap();
            let is_known = response.text().contains("node 3 is down");
            is_known.then(|| response.clone()).ok_or(response.text())
        });
        let refused = refused.await.unwrap();
        assert_problem(&refused, 503);
        assert_eq!(refused.json::<Value>().unwrap()["groups"], 3);
        let refused = finish(&mut accord(&cluster, &WAIT_FOR_2[..4]), "").await;
        assert_ends(&refused, 3, "Without node 2");
        let waiting = spawn(&mut accord(&cluster, &WAIT_FOR_2), "").await;

        flip(cluster.data_dir(1), &filled[0].messages[15]);
        let output = scrub_and_wait(&cluster).await;
        assert_eq!(output.status.code(), Some(6), "{}", said(&output));
        wait_log(&cluster, 1, "groups need this node: node 3 is down").await;
        for each in &filled {
            api.post(&each.channel, "ann", "two of three")
                .await
                .unwrap();
        }
        assert!(!cluster.log(1).contains("restarting to repair"));

        cluster.start_node(3).unwrap();
        stdout(waiting.wait_with_output().await.unwrap());
        let view = wait_healthy(&cluster, &cluster.api(2)).await;
        assert_eq!(total(&view, "files_repaired"), 1);
    });
}

#[test]
fn a_rolling_restart_waits_for_a_node_that_fetches_its_replicas() {
    run(240, async {
        let cluster = own_cluster(3).await;
        let filled = fill(&cluster, 8).await;
        cluster.stop(3, SOON).await.unwrap();
        std::fs::remove_file(largest_table(cluster.data_dir(3))).unwrap();
        cluster.start_node(3).unwrap();
        wait_log(&cluster, 3, "the salvage is complete").await;
        stdout(finish(&mut accord(&cluster, &WAIT_FOR_2), "").await);
        cluster.kill(2).unwrap();
        let view: Value = (cluster.api(3).get("/api/cluster").await.unwrap().json()).unwrap();
        assert_eq!(view["nodes"][2]["scrub"]["replicas_damaged"], 0, "{view}");
        for each in &filled {
            post_after_election(&cluster, &each.channel).await;
        }
    });
}

#[test]
fn groups_of_two_replicas_are_reported_and_block_nothing() {
    run(120, async {
        let cluster = started(ClusterOptions {
            replication: 2,
            ..options(2)
        })
        .await;
        let api = cluster.api(1);
        let channel = api.new_channel().await.unwrap();
        // This node's directory then has the channel.
        api.post(&channel, "ann", "hello").await.unwrap();
        cluster.kill(2).unwrap();
        let found: Value = api.get("/stoppable").await.unwrap().json().unwrap();
        assert_eq!(
            found,
            json!({ "stoppable": true, "node": 1, "small_groups": 2 })
        );
    });
}

#[test]
fn a_directory_that_is_damaged_on_every_node_stays_in_use_until_each_row_has_a_copy() {
    run(300, async {
        let cluster = own_cluster(3).await;
        let api = cluster.api(1);
        let server = api.create_server("many").await.unwrap().id;
        let names = Vec::from_iter((0..600).map(incompressible_name));
        for some in names.chunks(30) {
            let created = some.iter().map(|name| api.create_channel(&server, name));
            futures_util::future::try_join_all(created).await.unwrap();
        }
        let filled = fill(&cluster, 1).await.remove(0);
        let flip = |node: u64, name: usize| {
            let text = &names[name].as_bytes()[30..60];
            assert!(flip_text(cluster.data_dir(node), text));
        };
        for node in cluster.ids() {
            cluster.stop(node, SOON).await.unwrap();
            flip(node, 200);
        }
        for node in cluster.ids() {
            cluster.start_node(node).unwrap();
        }
        cluster.wait_all_ready().await.unwrap();
        scrub(&api).await;
        for api in cluster.apis(&cluster.ids()) {
            assert_eq!(api.channels(&server).await.unwrap_err().status(), Some(500));
        }
        let is_reported = |view: &Value| {
            view["problems"]
                .to_string()
                .contains("the directory is damaged")
        };
        wait_for_view(&cluster, &api, "the report", is_reported).await;
        assert_intact(&cluster, &filled).await;
        for node in cluster.ids() {
            let api = cluster.api(node);
            api.post(&filled.channel, "ann", "it serves").await.unwrap();
            assert!(!cluster.log(node).contains("restarting"));
        }

        cluster.stop(1, SOON).await.unwrap();
        // Its damage moves to another block.
        flip(1, 200);
        flip(1, 450);
        cluster.start_node(1).unwrap();
        wait_healthy(&cluster, &api).await;
        for api in cluster.apis(&cluster.ids()) {
            assert_eq!(api.channels(&server).await.unwrap().len(), names.len());
        }
    });
}

#[test]
fn a_start_without_its_directory_discards_nothing_until_the_peers_have_it() {
    run(240, async {
        let cluster = own_cluster(3).await;
        let (filled, api) = (fill(&cluster, 2).await, cluster.api(1));
        for node in cluster.ids() {
            cluster.kill(node).unwrap();
        }
        let tables = [1, 2].map(|node| largest_table(cluster.data_dir(node)));
        let saved = std::fs::read(&tables[1]).unwrap();
        for table in &tables {
            std::fs::remove_file(table).unwrap();
        }
        for node in cluster.ids() {
            cluster.start_node(node).unwrap();
        }
        let is_reported = |view: &Value| view["problems"].to_string().contains("too few");
        wait_for_view(&cluster, &api, "the report", is_reported).await;
        cluster.stop(2, SOON).await.unwrap();
        std::fs::write(&tables[1], saved).unwrap();
        cluster.start_node(2).unwrap();
        assert_eq!(
            total(&wait_healthy(&cluster, &api).await, "files_repaired"),
            1
        );
        for each in &filled {
            assert_intact(&cluster, each).await;
        }
    });
}

/// Posts through node 1. A post can fail while the channel replaces its dead leader.
async fn post_after_election(cluster: &Cluster, channel: &ChannelRef) {
    let apis = cluster.apis(&[1]);
    let posted = post_until_acknowledged(&apis, channel, "ann", "two of three", "key", SOON);
    posted.await.unwrap();
}

/// Returns a name that a table file holds unchanged.
fn incompressible_name(seed: u64) -> String {
    let letters = noise(seed, 180).into_bytes();
    let symbol = |pair: &[u8]| char::from(b'0' + (pair[0] % 8) * 8 + pair[1] % 8);
    letters.chunks(2).map(symbol).collect()
}
