//! What operators do with data directories: they restore backups, clone nodes and edit the configuration. Either
//! it works, or it is refused with a sentence and nothing is lost.

use std::fs;
use std::path::Path;
use std::time::Instant;

use accord_jepsen::{
    ChannelRef, Cluster, ClusterOptions, NodePlace, Oddity, free_port, post_until_acknowledged,
    wait_until,
};

use crate::logical_hash::agreed_hashes;
use crate::rejoin::rejoin;
use crate::state::{transact, values};
use crate::support::{SOON, options, own_cluster, run, started};
use crate::writer::{read_whole, wait_caught_up};

/// How a node ends that must not go on with its data.
const FATAL: Option<i32> = Some(70);

pub fn copy(from: &Path, to: &Path) {
    fs::create_dir_all(to).unwrap();
    for entry in fs::read_dir(from).unwrap() {
        let entry = entry.unwrap();
        let to = to.join(entry.file_name());
        match entry.file_type().unwrap().is_dir() {
            true => copy(&entry.path(), &to),
            false => drop(fs::copy(entry.path(), to).unwrap()),
        }
    }
}

async fn post(cluster: &Cluster, channel: &ChannelRef, through: &[u64], count: usize) {
    for number in 0..count {
        let api = cluster.api(through[number % through.len()]);
        let key = uuid::Uuid::now_v7().to_string();
        post_until_acknowledged(&[api], channel, "ann", "hello", &key, SOON)
            .await
            .unwrap();
    }
}

/// Copies the data of a node while it is stopped.
pub async fn back_up(cluster: &Cluster, node: u64) {
    cluster.stop(node, SOON).await.unwrap();
    copy(
        cluster.data_dir(node),
        &cluster.data_dir(node).with_extension("copy"),
    );
    cluster.restart(node).await.unwrap();
}

fn restore(cluster: &Cluster, node: u64) {
    let data = cluster.data_dir(node);
    fs::remove_dir_all(data).unwrap();
    fs::rename(data.with_extension("copy"), data).unwrap();
}

/// Returns the `[[node]]` section of a node that never starts.
pub fn unused_node(id: u64) -> String {
    let [api, peer] = [(); 2].map(|()| format!("127.0.0.1:{}", free_port().unwrap()));
    format!("\n[[node]]\nid = {id}\napi = '{api}'\npeer = '{peer}'\ndata_dir = 'unused'\n")
}

async fn logged(cluster: &Cluster, node: u64, text: &str) {
    let said = wait_until(text, SOON, || async {
        let log = cluster.log(node);
        log.contains(text).then_some(()).ok_or(log)
    });
    said.await.unwrap();
}

pub async fn ended(cluster: &Cluster, node: u64) -> Option<i32> {
    let ended = cluster.wait_ended(node, Instant::now(), SOON).await;
    ended.unwrap().status.code()
}

#[test]
fn an_old_copy_of_a_node_is_refused_and_loses_nothing() {
    run(180, async {
        let cluster = own_cluster(3).await;
        back_up(&cluster, 1).await;
        // Made since: the copy would found it a second time.
        let channel = cluster.api(1).new_channel().await.unwrap();
        post(&cluster, &channel, &[1, 2, 3], 30).await;
        cluster.stop(1, SOON).await.unwrap();
        restore(&cluster, 1);
        for _ in 0..2 {
            cluster.start_node(1).unwrap();
            assert_ne!(ended(&cluster, 1).await, Some(0));
            assert!(
                cluster.log(1).contains("accord rejoin"),
                "{}",
                cluster.log(1)
            );
        }
        post(&cluster, &channel, &[2, 3], 10).await;
        let output = rejoin(&cluster, 1);
        assert!(output.status.success(), "{output:?}");
        cluster.start_node(1).unwrap();
        cluster.wait_ready(1).await.unwrap();
        let whole = read_whole(&cluster.api(2), &channel).await;
        assert_eq!(whole.len(), 40);
        wait_caught_up(&cluster.api(1), &channel, &whole).await;
    });
}

#[test]
fn a_node_in_the_configuration_does_not_become_a_member() {
    run(120, async {
        let cluster = started(options(1)).await;
        let channel = cluster.api(1).new_channel().await.unwrap();
        post(&cluster, &channel, &[1], 5).await;
        // The roster is stored just after the first start. A rebalance needs it, and changes nothing here.
        let rebalanced = wait_until("the roster", SOON, || async {
            let api = cluster.api(1);
            let answer = api.send("POST", "/api/cluster/rebalance", &[], "").await;
            let answer = answer.unwrap();
            (answer.status == 202).then_some(()).ok_or(answer.text())
        });
        rebalanced.await.unwrap();
        cluster.stop(1, SOON).await.unwrap();
        let config = cluster.config_path(1);
        let before = fs::read_to_string(config).unwrap();
        let by_default = before.replace("replication = 1\n", "");
        fs::write(config, by_default + &unused_node(2)).unwrap();
        cluster.start_node(1).unwrap();
        cluster.wait_ready(1).await.unwrap();
        logged(&cluster, 1, "but the cluster has node 1;").await;
        let overview = cluster.api(1).get("/api/cluster").await.unwrap();
        assert_eq!(
            overview.json::<serde_json::Value>().unwrap()["replication"],
            1
        );
        assert_eq!(cluster.api(1).cluster().await.unwrap().nodes.len(), 1);
        assert_eq!(read_whole(&cluster.api(1), &channel).await.len(), 5);
    });
}

#[test]
fn a_new_cluster_begins_when_all_its_nodes_have_met() {
    run(120, async {
        let cluster = Cluster::prepare(options(3)).unwrap();
        cluster.start_node(1).unwrap();
        cluster.start_node(2).unwrap();
        wait_until("a reason to wait", SOON, || async {
            let answer = cluster
                .api(1)
                .get("/readyz")
                .await
                .map_err(|error| error.to_string())?;
            let text = answer.text().to_owned();
            match text.contains("still waiting for node 3") {
                true => Ok(()),
                false => Err(text),
            }
        })
        .await
        .unwrap();
        cluster.start_node(3).unwrap();
        cluster.wait_all_ready().await.unwrap();
    });
}

/// Two of three disks are lost; the one that is left is made to count, and a node that was only thought dead is
/// refused.
#[test]
fn one_copy_is_made_to_count() {
    run(240, async {
        let cluster = own_cluster(3).await;
        let channel = cluster.api(1).new_channel().await.unwrap();
        post(&cluster, &channel, &[1, 2, 3], 30).await;
        let whole = read_whole(&cluster.api(1), &channel).await;
        wait_caught_up(&cluster.api(1), &channel, &whole).await;
        for node in [1, 2, 3] {
            cluster.kill(node).unwrap();
        }
        fs::remove_dir_all(cluster.data_dir(3)).unwrap();
        let asked = cluster.run_command(1, "recover", &[]).unwrap();
        assert!(!asked.status.success(), "nobody said yes: {asked:?}");
        let done = cluster.run_command(1, "recover", &["--yes"]).unwrap();
        assert!(done.status.success(), "{done:?}");
        cluster.start_node(1).unwrap();
        assert!(rejoin(&cluster, 3).status.success());
        cluster.start_node(3).unwrap();
        cluster.wait_ready(3).await.unwrap();
        cluster.start_node(2).unwrap();
        assert_eq!(ended(&cluster, 2).await, FATAL, "{}", cluster.log(2));
        post(&cluster, &channel, &[1, 3], 10).await;
        let output = rejoin(&cluster, 2);
        assert!(output.status.success(), "{output:?}");
        cluster.start_node(2).unwrap();
        cluster.wait_all_ready().await.unwrap();
        let whole = read_whole(&cluster.api(2), &channel).await;
        assert_eq!(whole.len(), 40);
        for node in [1, 3] {
            wait_caught_up(&cluster.api(node), &channel, &whole).await;
        }
    });
}

#[test]
fn the_only_copy_is_not_set_aside() {
    run(120, async {
        let cluster = own_cluster(3).await;
        let channel = cluster.api(1).new_channel().await.unwrap();
        post(&cluster, &channel, &[1, 2, 3], 9).await;
        for node in [1, 2, 3] {
            cluster.stop(node, SOON).await.unwrap();
        }
        for node in [2, 3] {
            fs::remove_dir_all(cluster.data_dir(node)).unwrap();
            cluster.start_node(node).unwrap();
        }
        // They wait for node 1 and have nothing.
        wait_until("two empty nodes", SOON, || async {
            for node in [2, 3] {
                let ready = cluster.api(node).get("/readyz").await;
                ready.map_err(|error| error.to_string())?;
            }
            Ok(())
        })
        .await
        .unwrap();
        let output = rejoin(&cluster, 1);
        let said = String::from_utf8_lossy(&output.stderr).into_owned();
        assert!(
            !output.status.success() && said.contains("may be the only copy"),
            "{output:?}"
        );
        assert!(cluster.data_dir(1).join("db").exists());
    });
}

#[test]
fn a_copy_that_lacks_a_transaction_does_not_count_for_a_rejoin() {
    run(120, async {
        let cluster = own_cluster(3).await;
        let channel = cluster.api(1).new_channel().await.unwrap();
        agreed_hashes(&cluster, &channel, 0).await;
        cluster.stop(3, SOON).await.unwrap();
        transact(
            &cluster.api(1),
            &channel,
            serde_json::json!({"set": {"a": 1}}),
        )
        .await;
        // The read makes node 1 apply the transaction.
        values(&cluster.api(1), &channel).await;
        for node in [1, 2] {
            cluster.stop(node, SOON).await.unwrap();
        }
        cluster.start_node(3).unwrap();
        let listening = wait_until("node 3", SOON, || async {
            let view = cluster.api(3).channel_view(&channel.channel).await;
            view.map_err(|error| error.to_string())
        });
        listening.await.unwrap();
        let output = rejoin(&cluster, 1);
        let said = String::from_utf8_lossy(&output.stdout);
        assert!(
            said.contains("Cannot check whether node 2 has"),
            "{output:?}"
        );
    });
}

#[test]
fn a_clone_beside_the_original_is_refused() {
    run(180, async {
        let cluster = own_cluster(3).await;
        let channel = cluster.api(1).new_channel().await.unwrap();
        back_up(&cluster, 3).await;
        post(&cluster, &channel, &[1, 2, 3], 9).await;
        let elsewhere = beside(&cluster, 3, &[1, 2]);
        let data_dir = Some(cluster.data_dir(3).with_extension("copy"));
        elsewhere
            .start_odd(
                3,
                &Oddity {
                    data_dir,
                    ..Oddity::default()
                },
            )
            .unwrap();
        assert_eq!(ended(&elsewhere, 3).await, FATAL, "{}", elsewhere.log(3));
        post(&cluster, &channel, &[1, 2, 3], 9).await;
        assert_eq!(read_whole(&cluster.api(3), &channel).await.len(), 18);
    });
}

#[test]
fn nodes_that_are_added_to_the_file_found_no_second_cluster() {
    for nodes in [1, 3] {
        run(180, async {
            let cluster = own_cluster(nodes).await;
            let channel = cluster.api(1).new_channel().await.unwrap();
            let grown = beside(&cluster, nodes + 2, &cluster.ids());
            for node in [nodes + 1, nodes + 2] {
                grown.start_node(node).unwrap();
            }
            logged(&grown, nodes + 1, "link to peer is up").await;
            logged(&grown, nodes + 1, "still waiting for node 1").await;
            let refused = grown.api(nodes + 1).create_server("second").await;
            assert_eq!(refused.unwrap_err().status(), Some(503));
            post(&cluster, &channel, &cluster.ids(), 3).await;
        });
    }
}

/// The files of so many nodes, of which the `known` ones are those of a cluster that runs.
pub fn beside(cluster: &Cluster, nodes: u64, known: &[u64]) -> Cluster {
    let places = known.iter().map(|node| NodePlace {
        peer: Some(cluster.peer_addr(*node)),
        ..NodePlace::default()
    });
    Cluster::prepare(ClusterOptions {
        places: places.collect(),
        ..options(nodes)
    })
    .unwrap()
}

#[test]
fn backups_of_three_moments_are_refused_and_the_newest_can_count() {
    run(300, async {
        let cluster = own_cluster(3).await;
        let channel = cluster.api(1).new_channel().await.unwrap();
        for node in cluster.ids() {
            post(&cluster, &channel, &[1, 2, 3], 3).await;
            read_whole(&cluster.api(node), &channel).await;
            back_up(&cluster, node).await;
        }
        cluster.kill_all().unwrap();
        cluster
            .ids()
            .into_iter()
            .for_each(|node| restore(&cluster, node));
        cluster.start_node(3).unwrap();
        for node in [1, 2] {
            cluster.start_node(node).unwrap();
            assert_eq!(ended(&cluster, node).await, FATAL, "{}", cluster.log(node));
        }
        cluster.kill(3).unwrap();
        let recovered = cluster.run_command(3, "recover", &["--yes"]).unwrap();
        for output in [recovered, rejoin(&cluster, 1), rejoin(&cluster, 2)] {
            assert!(output.status.success(), "{output:?}");
        }
        for node in cluster.ids() {
            cluster.start_node(node).unwrap();
        }
        cluster.wait_all_ready().await.unwrap();
        post(&cluster, &channel, &[1, 2, 3], 3).await;
        assert_eq!(read_whole(&cluster.api(1), &channel).await.len(), 12);
    });
}

/// The case that stays open in docs/adr/0027. Nodes 1 and 3 run, and node 2 is down with another history.
async fn split_history() -> (Cluster, ChannelRef) {
    let cluster = own_cluster(3).await;
    let channel = cluster.api(1).new_channel().await.unwrap();
    post(&cluster, &channel, &[1, 2, 3], 3).await;
    cluster.kill(3).unwrap();
    back_up(&cluster, 1).await;
    post(&cluster, &channel, &[1, 2], 10).await;
    cluster.stop(2, SOON).await.unwrap();
    cluster.kill(1).unwrap();
    restore(&cluster, 1);
    cluster.start_node(1).unwrap();
    cluster.restart(3).await.unwrap();
    post(&cluster, &channel, &[1, 3], 4).await;
    (cluster, channel)
}

#[test]
fn a_witness_that_comes_back_names_the_channels_that_differ_and_stops() {
    run(300, async {
        let (cluster, channel) = split_history().await;
        cluster.start_node(2).unwrap();
        assert_eq!(ended(&cluster, 1).await, FATAL, "{}", cluster.log(1));
        logged(&cluster, 2, &channel.channel).await;
        assert_eq!(ended(&cluster, 2).await, FATAL, "{}", cluster.log(2));
    });
}

#[test]
fn a_witness_compares_its_history_with_a_peer_that_connects_later() {
    run(300, async {
        let (cluster, channel) = split_history().await;
        cluster.stop(3, SOON).await.unwrap();
        cluster.start_node(2).unwrap();
        assert_eq!(ended(&cluster, 1).await, FATAL, "{}", cluster.log(1));
        // A replica opens only after the first comparison.
        let target = format!("{}?consistency=stale", channel.messages());
        let opened = wait_until("a stale read", SOON, || async {
            let answer = cluster.api(2).get(&target).await;
            let answer = answer.map_err(|error| error.to_string())?;
            (answer.status == 200).then_some(()).ok_or(answer.text())
        });
        opened.await.unwrap();
        cluster.start_node(3).unwrap();
        assert_eq!(ended(&cluster, 2).await, FATAL, "{}", cluster.log(2));
        assert!(cluster.log(2).contains("histories differ"));
    });
}
