//! `rejoin` and `recover` repair what is lost, and harm nothing else.

use std::collections::BTreeSet;
use std::fs;
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _, chown, symlink};
use std::path::{Path, PathBuf};
use std::process::Output;

use accord_jepsen::{
    ChannelRef, Cluster, ClusterOptions, Message, post_until_acknowledged, wait_until,
};

use crate::changes::connect;
use crate::copies::{back_up, beside, copy, unused_node};
use crate::rejoin::{assert_rejoined, ended_with, said, wait_equal, wait_log};
use crate::support::{SOON, options, own_cluster, rich, run, started};
use crate::writer::{fill, read_whole, wait_caught_up};

pub async fn cluster_of(nodes: u64, replication: u64) -> Cluster {
    started(ClusterOptions {
        replication,
        ..options(nodes)
    })
    .await
}

pub fn lose_disks(cluster: &Cluster, nodes: &[u64]) {
    for node in nodes {
        cluster.kill(*node).unwrap();
        fs::remove_dir_all(cluster.data_dir(*node)).unwrap();
    }
}

pub fn rejoin_and_start(cluster: &Cluster, nodes: &[u64]) {
    for node in nodes {
        assert_rejoined(cluster, *node);
        cluster.start_node(*node).unwrap();
    }
}

/// Returns what the command printed.
#[track_caller]
pub fn assert_done(output: &Output) -> String {
    assert!(output.status.success(), "{}", said(output));
    said(output)
}

#[track_caller]
fn assert_refused(output: &Output, why: &str) {
    let said = said(output);
    assert!(!output.status.success() && said.contains(why), "{said}");
}

/// Posts exactly `count` messages through `node`.
async fn post(
    cluster: &Cluster,
    node: u64,
    channel: &ChannelRef,
    text: &str,
    count: usize,
) -> Vec<Message> {
    let (apis, mut posted) = (cluster.apis(&[node]), Vec::new());
    for number in 0..count {
        let key = format!("{text}-{number}");
        let answer = post_until_acknowledged(&apis, channel, "ann", text, &key, SOON).await;
        posted.push(answer.unwrap());
    }
    posted
}

/// Creates a channel with three messages, and returns them and its replicas.
async fn filled_channel(cluster: &Cluster) -> (ChannelRef, Vec<Message>, Vec<u64>) {
    let api = cluster.api(1);
    let channel = api.new_channel().await.unwrap();
    let posted = post(cluster, 1, &channel, "kept", 3).await;
    let replicas = api.channel_view(&channel.channel).await.unwrap().replicas;
    for api in cluster.apis(&replicas) {
        wait_caught_up(&api, &channel, &posted).await;
    }
    (channel, posted, replicas)
}

/// Returns the channel's era, on which all nodes must agree.
async fn era(cluster: &Cluster, channel: &ChannelRef) -> String {
    let mut eras = BTreeSet::new();
    for api in cluster.apis(&cluster.ids()) {
        let target = format!("{}?consistency=stale", channel.messages());
        let page = api.get(&target).await.unwrap();
        eras.insert(page.header("accord-era").unwrap().to_owned());
    }
    assert_eq!(eras.len(), 1, "{eras:?}");
    eras.pop_first().unwrap()
}

#[test]
fn two_lost_disks_of_five_rejoin() {
    run(180, async {
        let cluster = cluster_of(5, 5).await;
        let (channel, posted, _) = filled_channel(&cluster).await;
        lose_disks(&cluster, &[1, 4]);
        rejoin_and_start(&cluster, &[1, 4]);
        cluster.wait_all_ready().await.unwrap();
        assert_eq!(read_whole(&cluster.api(4), &channel).await, posted);
        wait_equal(&cluster, &channel).await;
    });
}

#[test]
fn a_recovery_uses_every_surviving_disk() {
    run(300, async {
        let cluster = cluster_of(5, 3).await;
        let on_node_2 = async |is_on_node_1| loop {
            let (channel, posted, replicas) = filled_channel(&cluster).await;
            if replicas.contains(&2) && replicas.contains(&1) == is_on_node_1 {
                break (channel, posted);
            }
        };
        let (shared, mut longer) = on_node_2(true).await;
        let (elsewhere, posted) = on_node_2(false).await;
        cluster.stop(1, SOON).await.unwrap();
        longer.extend(post(&cluster, 2, &shared, "not on node 1", 2).await);
        let server = cluster.api(2).create_server("later").await.unwrap();
        let has_server = async |node| {
            let servers = cluster.api(node).servers().await.unwrap();
            servers.iter().any(|it| it.id == server.id)
        };
        assert!(has_server(2).await);
        cluster.kill(2).unwrap();
        lose_disks(&cluster, &[3, 4, 5]);

        // Repeating the commands loses nothing.
        for _ in 0..2 {
            assert_done(&cluster.run_command(1, "recover", &["--yes"]).unwrap());
            assert_rejoined(&cluster, 2);
        }
        cluster.start_node(2).unwrap();
        rejoin_and_start(&cluster, &[3, 4, 5]);
        cluster.start_node(1).unwrap();
        cluster.wait_all_ready().await.unwrap();
        assert!(has_server(1).await);
        for (channel, mut kept) in [(shared, longer), (elsewhere, posted)] {
            kept.extend(post(&cluster, 1, &channel, "after", 1).await);
            for api in cluster.apis(&cluster.ids()) {
                assert_eq!(read_whole(&api, &channel).await, kept);
            }
        }
        assert!(!cluster.log(2).contains("lacks writes"));
    });
}

#[test]
fn a_recovery_uses_the_store_that_a_killed_rejoin_has_moved() {
    run(180, async {
        let cluster = own_cluster(3).await;
        let (channel, mut posted, _) = filled_channel(&cluster).await;
        cluster.stop(1, SOON).await.unwrap();
        posted.extend(post(&cluster, 2, &channel, "not on node 1", 2).await);
        cluster.kill(2).unwrap();
        lose_disks(&cluster, &[3]);
        assert_done(&cluster.run_command(1, "recover", &["--yes"]).unwrap());

        let mut command = std::process::Command::new(options(1).binary.unwrap());
        command.args(["rejoin", "--node", "2", "--config"]);
        let mut rejoin = command.arg(cluster.config_path(2)).spawn().unwrap();
        // The label is the last file that moves. This loop does not sleep, because the command is about to end.
        let is_moved = || {
            let folders = fs::read_dir(cluster.data_dir(2).parent().unwrap()).unwrap();
            folders.map(|it| it.unwrap().path()).any(|it| {
                it.to_string_lossy().contains(".damaged-") && it.join("accord-store").exists()
            })
        };
        while !is_moved() && rejoin.try_wait().unwrap().is_none() {}
        rejoin.kill().unwrap();
        rejoin.wait().unwrap();

        rejoin_and_start(&cluster, &[2, 3]);
        cluster.start_node(1).unwrap();
        cluster.wait_all_ready().await.unwrap();
        assert_eq!(read_whole(&cluster.api(1), &channel).await, posted);
        assert!(!cluster.data_dir(2).join("REJOINING").exists());
    });
}

#[test]
fn an_unrelated_working_directory_stops_a_rejoin_and_is_reported_by_a_restore() {
    let [service, home] = [(); 2].map(|()| tempfile::tempdir().unwrap());
    let config = service.path().join("cluster.toml");
    fs::write(
        &config,
        unused_node(1) + &unused_node(2).replace("unused", "other"),
    )
    .unwrap();
    let run_in = |dir: &Path, words: &[&str]| {
        let mut command = std::process::Command::new(options(1).binary.unwrap());
        command.args(words).args(["--node", "1", "--config"]);
        command.arg(&config).current_dir(dir).output().unwrap()
    };
    assert_refused(&run_in(home.path(), &["rejoin"]), "--data-dir");
    // The restore goes on, and finds no backup.
    let restore = said(&run_in(home.path(), &["restore", "backups", "--yes"]));
    assert!(
        restore.contains("--data-dir") && restore.contains("backups"),
        "{restore}"
    );
    assert_eq!(tree(home.path()).len(), 1);
    assert_done(&run_in(service.path(), &["rejoin"]));
    assert_done(&run_in(home.path(), &["rejoin", "--data-dir", "named"]));
}

#[test]
fn only_channels_that_lost_their_majority_are_repaired() {
    run(300, async {
        let cluster = cluster_of(5, 3).await;
        let (broken, mut kept, replicas) = filled_channel(&cluster).await;
        let (whole, mut others, _) = filled_channel(&cluster).await;
        assert_eq!(replicas, [1, 2, 3]);
        let first_era = era(&cluster, &broken).await;
        // Node 4 has no replica. Its clients see two messages that the survivor never gets.
        let api = cluster.api(4);
        let (mut told, _) = rich(&api, &broken, "told").await;
        let (mut undisturbed, _) = rich(&api, &whole, "undisturbed").await;
        let (mut publisher, _) = connect(&api, &broken, "username=ann&receive=false").await;
        cluster.stop(3, SOON).await.unwrap();
        post(&cluster, 4, &broken, "lost", 2).await;
        told.messages(2).await.unwrap();
        assert_eq!(read_whole(&api, &broken).await.len(), 5);
        lose_disks(&cluster, &[1, 2]);
        cluster.start_node(3).unwrap();
        rejoin_and_start(&cluster, &[1, 2]);
        wait_log(&cluster, 1, "accord recover --channels").await;
        let view = cluster.api(1).get("/api/cluster").await.unwrap().text();
        assert!(view.contains("have lost the majority"), "{view}");

        let recover = |flags: &[&str]| cluster.run_command(1, "recover", flags).unwrap();
        assert!(
            !recover(&["--channels", "--yes"]).status.success(),
            "it runs"
        );
        cluster.stop(1, SOON).await.unwrap();
        assert_refused(&recover(&["--yes"]), "still serves");
        let plan = recover(&["--channels"]);
        assert_refused(&plan, "nothing was changed");
        let plan = said(&plan);
        assert!(
            plan.contains(&broken.channel) && !plan.contains(&whole.channel),
            "{plan}"
        );
        assert!(plan.contains("from node 3, with at least 3"), "{plan}");
        assert_done(&recover(&["--channels", "--yes"]));
        cluster.start_node(1).unwrap();
        cluster.wait_all_ready().await.unwrap();

        assert_eq!(told.until_closed().await.unwrap().code, Some(4410));
        let (mut again, head) = rich(&api, &broken, "told").await;
        assert_eq!(head, 3);
        kept.extend(post(&cluster, 4, &broken, "new", 1).await);
        assert_eq!(again.message().await.unwrap(), kept[3]);
        // For this socket, number 4 was a message that is now lost.
        let delete = serde_json::json!({"type": "delete", "seq": 4});
        publisher.send_json(&delete).await.unwrap();
        assert_eq!(publisher.refusal().await.unwrap().1.status, 410);
        others.extend(post(&cluster, 4, &whole, "new", 1).await);
        assert_eq!(undisturbed.message().await.unwrap(), others[3]);
        // The repaired replicas are a majority by themselves.
        cluster.kill(3).unwrap();
        kept.extend(post(&cluster, 2, &broken, "later", 1).await);
        assert_eq!(read_whole(&api, &broken).await, kept);
        assert_eq!(read_whole(&api, &whole).await, others);
        // A disk that is replaced later learns the eras too.
        rejoin_and_start(&cluster, &[3]);
        cluster.wait_all_ready().await.unwrap();
        assert_ne!(era(&cluster, &broken).await, first_era);
        assert_eq!(era(&cluster, &whole).await, first_era);
    });
}

#[test]
fn a_channel_without_a_copy_begins_empty() {
    run(180, async {
        let cluster = cluster_of(3, 1).await;
        let (channel, _, replicas) = filled_channel(&cluster).await;
        lose_disks(&cluster, &replicas);
        rejoin_and_start(&cluster, &replicas);
        let intact = cluster.others(replicas[0])[0];
        wait_log(&cluster, replicas[0], "accord recover --channels").await;
        cluster.stop(intact, SOON).await.unwrap();
        let output = cluster.run_command(intact, "recover", &["--channels", "--yes"]);
        assert!(assert_done(&output.unwrap()).contains("NO COPY IS LEFT"));
        cluster.start_node(intact).unwrap();
        cluster.wait_all_ready().await.unwrap();
        let posted = post(&cluster, intact, &channel, "new", 1).await;
        assert_eq!(read_whole(&cluster.api(intact), &channel).await, posted);
    });
}

#[test]
fn a_restore_drill_does_not_stop_the_cluster() {
    run(180, async {
        let cluster = own_cluster(3).await;
        let (channel, ..) = filled_channel(&cluster).await;
        back_up(&cluster, 3).await;
        let backup = cluster.data_dir(3).with_extension("copy");
        // Its file has the real addresses of nodes 1 and 2.
        let drill = beside(&cluster, 3, &[1, 2]);
        copy(&backup, drill.data_dir(3));
        let flags = ["--yes", "--data-dir", backup.to_str().unwrap()];
        let refused = cluster.run_command(3, "recover", &flags).unwrap();
        assert_refused(&refused, "still serves");
        let refused = cluster.run_command(3, "rejoin", &flags[1..]).unwrap();
        assert_refused(&refused, "node 3 is running");

        // This file has other client ports, so the command finds no cluster.
        assert_done(&drill.run_command(3, "recover", &["--yes"]).unwrap());
        drill.start_node(3).unwrap();
        assert_eq!(ended_with(&drill, 3).await, Some(70));
        assert!(
            drill
                .log(3)
                .contains("a majority of the configured nodes still runs")
        );
        fill(&cluster.apis(&[1, 2, 3]), &channel, "after", 3).await;
        cluster.stop(2, SOON).await.unwrap();
        cluster.restart(2).await.unwrap();
        assert!(cluster.ids().iter().all(|node| cluster.is_running(*node)));
    });
}

#[test]
fn a_rejoining_node_drops_its_link_to_a_node_of_the_old_era() {
    run(180, async {
        let cluster = own_cluster(3).await;
        let (channel, ..) = filled_channel(&cluster).await;
        cluster.kill_all().unwrap();
        assert_done(&cluster.run_command(1, "recover", &["--yes"]).unwrap());
        lose_disks(&cluster, &[2]);
        rejoin_and_start(&cluster, &[2]);
        // Node 3 was only thought dead, and meets node 2 before that knows of the recovery.
        let links = || cluster.log(3).matches("link to peer is up").count();
        let before = links();
        cluster.start_node(3).unwrap();
        let linked = wait_until("a link to node 2", SOON, || async {
            (links() > before)
                .then_some(())
                .ok_or_else(|| cluster.log(3))
        });
        linked.await.unwrap();
        cluster.start_node(1).unwrap();
        assert_eq!(ended_with(&cluster, 3).await, Some(70));
        fill(&cluster.apis(&[1, 2]), &channel, "after", 3).await;
    });
}

#[test]
fn a_copy_that_rejoins_elsewhere_does_not_lock_the_running_node_out() {
    run(180, async {
        let cluster = own_cluster(3).await;
        let (channel, ..) = filled_channel(&cluster).await;
        // Its file has the real peer addresses of nodes 1 and 2, but other client ports.
        let drill = beside(&cluster, 3, &[1, 2]);
        rejoin_and_start(&drill, &[3]);
        for node in [1, 2] {
            wait_log(&cluster, node, "still runs at its configured address").await;
        }
        drill.kill(3).unwrap();
        cluster.stop(3, SOON).await.unwrap();
        cluster.restart(3).await.unwrap();
        fill(&cluster.apis(&[3]), &channel, "after", 3).await;
    });
}

#[test]
fn a_single_node_can_begin_a_new_era() {
    run(120, async {
        let cluster = cluster_of(1, 1).await;
        let channel = cluster.api(1).new_channel().await.unwrap();
        let before = era(&cluster, &channel).await;
        cluster.stop(1, SOON).await.unwrap();
        assert_done(&cluster.run_command(1, "recover", &["--yes"]).unwrap());
        cluster.restart(1).await.unwrap();
        assert_ne!(era(&cluster, &channel).await, before);
        fill(&cluster.apis(&[1]), &channel, "after", 3).await;
    });
}

/// Lists everything below `dir`, and `dir` itself.
fn tree(dir: &Path) -> Vec<PathBuf> {
    let entries = fs::read_dir(dir).into_iter().flatten();
    let mut paths: Vec<_> = entries.flat_map(|it| tree(&it.unwrap().path())).collect();
    paths.push(dir.to_path_buf());
    paths.sort();
    paths
}

#[test]
fn rejoin_deletes_only_the_node_s_own_store() {
    run(180, async {
        let cluster = own_cluster(3).await;
        let (channel, posted, _) = filled_channel(&cluster).await;
        cluster.stop(1, SOON).await.unwrap();
        let data = cluster.data_dir(1);
        let delete = |node, dir: &Path, more: &[&str]| {
            let flags = [&["--delete", "--data-dir", dir.to_str().unwrap()], more].concat();
            cluster.run_command(node, "rejoin", &flags).unwrap()
        };
        let before = tree(data);
        assert_refused(&delete(2, data, &[]), "belongs to node 1");
        let other_cluster = ["--cluster-name", "other"];
        assert_refused(&delete(1, data, &other_cluster), "belongs to cluster");
        assert_eq!(tree(data), before);
        // Earlier versions wrote no label.
        fs::remove_file(data.join("accord-store")).unwrap();
        assert_refused(&delete(2, data, &[]), "belongs to node 1");

        let foreign = cluster.directory().join("foreign");
        fs::create_dir_all(foreign.join("db")).unwrap();
        fs::write(foreign.join("db/shop.sqlite"), "mine").unwrap();
        let before = tree(&foreign);
        assert_refused(&delete(1, &foreign, &[]), "not part of an Accord store");
        assert_eq!(tree(&foreign), before);

        fs::write(data.join("monday.tar"), "mine").unwrap();
        assert!(assert_done(&delete(1, data, &[])).contains("Deleted"));
        assert!(data.join("monday.tar").exists());
        cluster.restart(1).await.unwrap();
        wait_caught_up(&cluster.api(1), &channel, &posted).await;
    });
}

#[test]
fn repairs_keep_the_folder_s_location_owner_and_mode() {
    run(180, async {
        let cluster = own_cluster(3).await;
        filled_channel(&cluster).await;
        cluster.kill_all().unwrap();
        let volume = tempfile::tempdir().unwrap();
        for parent in [volume.path(), cluster.directory()] {
            fs::set_permissions(parent, fs::Permissions::from_mode(0o755)).unwrap();
        }
        // Only root can give files away; anybody else tests location and mode.
        let service = match volume.path().metadata().unwrap() {
            own if own.uid() == 0 => (65_534, 65_533),
            own => (own.uid(), own.gid()),
        };
        for (node, command, flags) in [(1, "recover", &["--yes"][..]), (2, "rejoin", &[])] {
            let (link, real) = (cluster.data_dir(node), volume.path().join(command));
            copy(link, &real);
            fs::remove_dir_all(link).unwrap();
            symlink(&real, link).unwrap();
            fs::set_permissions(&real, fs::Permissions::from_mode(0o710)).unwrap();
            for path in tree(&real) {
                chown(path, Some(service.0), Some(service.1)).unwrap();
            }
            assert_done(&cluster.run_command(node, command, flags).unwrap());
            assert_eq!(fs::read_link(link).unwrap(), real);
            assert_eq!(real.metadata().unwrap().mode() & 0o777, 0o710);
            for path in tree(&real) {
                let file = path.metadata().unwrap();
                assert_eq!((file.uid(), file.gid()), service, "{}", path.display());
            }
            cluster.start_node(node).unwrap();
        }
        cluster.wait_ready(2).await.unwrap();
    });
}
