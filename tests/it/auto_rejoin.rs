//! `cluster.auto_rejoin`, and rejoins that a kill has interrupted.

use std::fs;
use std::path::PathBuf;

use accord_jepsen::{ChannelRef, Cluster, ClusterOptions, Message, wait_until};
use accord_storage::{Options, Store, list_set_aside};

use crate::membership::{bootstrap, join, machines, remove, start_joining};
use crate::rejoin::{assert_rejoined, ended_with, flip_a_bit_in_the_middle, largest};
use crate::rejoin::{rejoin_running, said, wait_equal, wait_log};
use crate::support::{SOON, options, run, started};
use crate::writer::{fill, read_whole, wait_caught_up};

const RESTARTED: &str = "restarts in order to rejoin";

fn automatic(mut options: ClusterOptions) -> ClusterOptions {
    let setting = ("ACCORD_AUTO_REJOIN".to_owned(), "true".to_owned());
    options.environment.push(setting);
    options
}

async fn filled(cluster: &Cluster) -> (ChannelRef, Vec<Message>) {
    let channel = cluster.api(1).new_channel().await.unwrap();
    let posted = fill(&cluster.apis(&[1, 2, 3]), &channel, "kept", 30).await;
    (channel, posted)
}

fn wipe(cluster: &Cluster, node: u64) {
    cluster.kill(node).unwrap();
    fs::remove_dir_all(cluster.data_dir(node)).unwrap();
}

/// Kills a node and takes its data away, as if its disk were not mounted. Returns the data's new place.
fn unmount(cluster: &Cluster, node: u64) -> PathBuf {
    cluster.kill(node).unwrap();
    let away = cluster.data_dir(node).with_extension("away");
    fs::rename(cluster.data_dir(node), &away).unwrap();
    away
}

#[test]
fn a_new_cluster_starts_and_an_emptied_node_returns() {
    run(180, async {
        let cluster = started(automatic(options(3))).await;
        let (channel, posted) = filled(&cluster).await;
        for node in cluster.ids() {
            assert!(!cluster.log(node).contains(RESTARTED));
        }
        wipe(&cluster, 3);
        cluster.start_node(3).unwrap();
        cluster.wait_ready(3).await.unwrap();
        wait_caught_up(&cluster.api(3), &channel, &posted).await;

        // An earlier start without the setting has created a store.
        wipe(&cluster, 3);
        let off = [("ACCORD_AUTO_REJOIN".to_owned(), "false".to_owned())];
        cluster.start_program(3, cluster.binary(), &off).unwrap();
        wait_log(&cluster, 3, "was emptied again").await;
        cluster.restart(3).await.unwrap();

        // That start has also recorded the refusal for good.
        wipe(&cluster, 3);
        let store = Store::open(Options::new(cluster.data_dir(3), options(3).name, 3)).unwrap();
        store.set_fact("disk is out of date", b"emptied").unwrap();
        drop(store);
        cluster.restart(3).await.unwrap();
        wait_caught_up(&cluster.api(3), &channel, &posted).await;
        wait_equal(&cluster, &channel).await;
        assert_eq!(list_set_aside(cluster.data_dir(3)), [] as [PathBuf; 0]);
    });
}

#[test]
fn a_majority_of_empty_disks_waits_and_locks_out_no_data() {
    run(180, async {
        let cluster = started(automatic(options(3))).await;
        let (channel, posted) = filled(&cluster).await;
        let away = [2, 3].map(|node| (node, unmount(&cluster, node)));
        for node in [2, 3] {
            cluster.start_node(node).unwrap();
        }
        wait_log(&cluster, 2, "auto_rejoin waits for nodes 1 and 3").await;
        wait_log(&cluster, 3, "auto_rejoin waits for nodes 1 and 2").await;
        let refused = cluster.api(2).create_server("second").await;
        assert_eq!(refused.unwrap_err().status(), Some(503));

        for (node, away) in &away {
            wipe(&cluster, *node);
            fs::rename(away, cluster.data_dir(*node)).unwrap();
        }
        for node in [2, 3] {
            cluster.start_node(node).unwrap();
        }
        cluster.wait_all_ready().await.unwrap();
        assert_eq!(read_whole(&cluster.api(2), &channel).await, posted);
    });
}

/// A peer that is rejoining accepts the empty disk, and then passes on the others' record of the real one.
#[test]
fn an_empty_store_with_a_verdict_does_not_skip_the_safety_check() {
    run(120, async {
        let cluster = started(automatic(options(3))).await;
        cluster.kill(3).unwrap();
        unmount(&cluster, 2);
        let store = Store::open(Options::new(cluster.data_dir(2), "accord-test", 2)).unwrap();
        store.set_fact("disk is out of date", b"empty").unwrap();
        drop(store);
        cluster.start_node(2).unwrap();
        assert_ne!(ended_with(&cluster, 2).await, Some(0));
        wait_log(&cluster, 2, "only 1 of the 3 nodes confirm").await;
    });
}

/// Three of five nodes are a majority of the cluster, but not of each channel.
#[test]
fn a_disk_that_a_channel_needs_is_not_given_up() {
    run(240, async {
        let cluster = started(automatic(options(5))).await;
        let (api, mut channels) = (cluster.api(1), Vec::new());
        let server = api.create_server("spread").await.unwrap().id;
        for number in 0..5 {
            let name = format!("channel-{number}");
            let channel = api.create_channel(&server, &name).await.unwrap().id;
            let server = server.clone();
            channels.push(ChannelRef { server, channel });
        }
        cluster.kill(3).unwrap();
        let away = unmount(&cluster, 2);
        cluster.start_node(2).unwrap();
        wait_log(&cluster, 2, "auto_rejoin waits for nodes 1, 3, 4 and 5").await;
        wipe(&cluster, 2);
        fs::rename(away, cluster.data_dir(2)).unwrap();

        let current = cluster.data_dir(2).join("db/CURRENT");
        let saved = fs::read(&current).unwrap();
        fs::write(&current, "MANIFEST-999999\n").unwrap();
        cluster.start_node(2).unwrap();
        assert_eq!(ended_with(&cluster, 2).await, Some(1));
        wait_log(&cluster, 2, "the cluster may need this store").await;

        fs::write(current, saved).unwrap();
        cluster.restart(2).await.unwrap();
        for channel in &channels {
            fill(&cluster.apis(&[1]), channel, "two of three", 1).await;
        }
    });
}

#[test]
fn the_survivor_of_a_lost_majority_is_recovered_while_the_others_run() {
    run(180, async {
        let cluster = started(automatic(options(3))).await;
        let (channel, posted) = filled(&cluster).await;
        wait_caught_up(&cluster.api(1), &channel, &posted).await;
        for node in [2, 3] {
            wipe(&cluster, node);
        }
        for node in [2, 3] {
            cluster.start_node(node).unwrap();
        }
        wait_log(&cluster, 2, "auto_rejoin waits for nodes 1 and 3").await;
        wait_log(&cluster, 3, "auto_rejoin waits for nodes 1 and 2").await;
        cluster.stop(1, SOON).await.unwrap();
        let recovered = cluster.run_command(1, "recover", &["--yes"]).unwrap();
        assert!(recovered.status.success(), "{}", said(&recovered));
        cluster.start_node(1).unwrap();
        for node in [2, 3] {
            rejoin_running(&cluster, node).await;
        }
        cluster.wait_all_ready().await.unwrap();
        assert_eq!(read_whole(&cluster.api(3), &channel).await, posted);
    });
}

#[test]
fn a_second_process_does_not_replace_the_running_node() {
    run(180, async {
        let cluster = started(automatic(options(3))).await;
        let second = Cluster::prepare(automatic(options(3))).unwrap();
        for node in [1, 2] {
            second.set_addresses(node, cluster.addresses(node));
        }
        second.update_config(3).unwrap();
        second.start_node(3).unwrap();
        wait_log(&second, 3, "auto_rejoin waits for nodes 1 and 2").await;
        let refused = second.run_command(3, "rejoin", &[]).unwrap();
        assert!(said(&refused).contains("node 3 is running"), "{refused:?}");
        assert!(!second.log(3).contains(RESTARTED));
        second.kill(3).unwrap();
        cluster.restart(3).await.unwrap();
    });
}

#[test]
fn an_added_node_joins_and_rejoins_until_it_is_removed() {
    run(240, async {
        let cluster = bootstrap(automatic(machines(4, 3, 0)), 3).await;
        let (channel, posted) = filled(&cluster).await;
        join(&cluster, 4).await;
        assert!(!cluster.log(4).contains(RESTARTED));
        wipe(&cluster, 4);
        start_joining(&cluster, 4);
        cluster.wait_ready(4).await.unwrap();
        assert_eq!(read_whole(&cluster.api(4), &channel).await, posted);

        remove(&cluster.api(1), 4).await;
        assert_eq!(ended_with(&cluster, 4).await, Some(69));
        wipe(&cluster, 4);
        start_joining(&cluster, 4);
        assert_eq!(ended_with(&cluster, 4).await, Some(69));
        assert_eq!(cluster.log(4).matches(RESTARTED).count(), 1);
    });
}

#[test]
fn a_damaged_store_is_set_aside_twice_at_most() {
    run(240, async {
        let cluster = started(automatic(options(3))).await;
        let (channel, posted) = filled(&cluster).await;
        let dir = cluster.data_dir(3);
        cluster.kill(3).unwrap();
        flip_a_bit_in_the_middle(&largest(dir, "journal", "log"));
        cluster.restart(3).await.unwrap();

        cluster.kill(3).unwrap();
        fs::write(dir.join("db/CURRENT"), "MANIFEST-999999\n").unwrap();
        cluster.restart(3).await.unwrap();
        wait_caught_up(&cluster.api(3), &channel, &posted).await;
        let old = list_set_aside(dir);
        assert_eq!(old.len(), 2);

        cluster.kill(3).unwrap();
        fs::write(dir.join("db/CURRENT"), "MANIFEST-999999\n").unwrap();
        cluster.start_node(3).unwrap();
        assert_eq!(ended_with(&cluster, 3).await, Some(1));
        wait_log(&cluster, 3, "already hold old stores").await;
        assert_eq!(list_set_aside(dir), old);
        fs::remove_dir_all(&old[0]).unwrap();
        cluster.restart(3).await.unwrap();
    });
}

#[test]
fn a_damaged_store_stays_if_no_other_node_has_data() {
    run(120, async {
        let two = ClusterOptions {
            replication: 2,
            ..options(2)
        };
        let cluster = started(automatic(two)).await;
        cluster.kill(1).unwrap();
        wipe(&cluster, 2);
        cluster.start_node(2).unwrap();
        let responding = wait_until("node 2", SOON, || async {
            let response = cluster.api(2).get("/livez").await;
            response.map_err(|error| error.to_string())
        });
        responding.await.unwrap();
        let dir = cluster.data_dir(1);
        fs::write(dir.join("db/CURRENT"), "MANIFEST-999999\n").unwrap();
        cluster.start_node(1).unwrap();
        assert_eq!(ended_with(&cluster, 1).await, Some(1));
        wait_log(&cluster, 1, "This may be the only copy").await;
        assert_eq!(list_set_aside(dir), [] as [PathBuf; 0]);
    });
}

#[test]
fn a_majority_of_damaged_stores_stays_until_it_can_be_opened_again() {
    run(180, async {
        let cluster = started(automatic(options(3))).await;
        let (channel, posted) = filled(&cluster).await;
        let current = |node| cluster.data_dir(node).join("db/CURRENT");
        let saved = [2, 3].map(|node| {
            cluster.kill(node).unwrap();
            (node, fs::read(current(node)).unwrap())
        });
        for node in [2, 3] {
            fs::write(current(node), "MANIFEST-999999\n").unwrap();
            cluster.start_node(node).unwrap();
            assert_eq!(ended_with(&cluster, node).await, Some(1));
            wait_log(&cluster, node, "only 1 of the 3 nodes confirm").await;
        }
        for (node, bytes) in saved {
            fs::write(current(node), bytes).unwrap();
            cluster.start_node(node).unwrap();
        }
        cluster.wait_all_ready().await.unwrap();
        wait_caught_up(&cluster.api(3), &channel, &posted).await;
    });
}

/// Rebuilds what a kill in the middle of the move leaves, from the result of a whole move.
#[test]
fn the_next_start_finishes_an_interrupted_move() {
    run(180, async {
        let cluster = started(options(3)).await;
        let (channel, posted) = filled(&cluster).await;
        wait_caught_up(&cluster.api(3), &channel, &posted).await;
        cluster.stop(3, SOON).await.unwrap();
        let dir = cluster.data_dir(3);
        let open = |dir| Store::open(Options::new(dir, options(3).name, 3)).unwrap();
        let identity = open(dir).identity();
        assert_rejoined(&cluster, 3);
        let [old] = list_set_aside(dir).try_into().unwrap();
        fs::remove_dir_all(dir).unwrap();
        fs::rename(&old, dir).unwrap();
        fs::create_dir_all(old.join("db")).unwrap();
        fs::rename(dir.join("db/CURRENT"), old.join("db/CURRENT")).unwrap();
        let (_, stamp) = old.to_str().unwrap().rsplit_once('-').unwrap();
        fs::write(dir.join(format!("REJOIN-moving-{stamp}")), "").unwrap();

        cluster.restart(3).await.unwrap();
        wait_caught_up(&cluster.api(3), &channel, &posted).await;
        assert_eq!(open(&old).identity(), identity);
        assert_eq!(list_set_aside(dir).len(), 1);
    });
}
