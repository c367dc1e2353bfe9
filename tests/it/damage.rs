//! Damaged table files: reads and backups use another replica, and the node repairs itself.

mod patches;
mod safety;
pub mod tables;

use std::io::ErrorKind;
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::time::Duration;

use accord_jepsen::{Api, ChannelRef, Cluster, ClusterOptions, Message, RaftOptions, wait_until};
use serde_json::Value;

use crate::disk::noise;
use crate::rejoin::{said, wait_equal};
use crate::support::{SOON, assert_problem, options, own_cluster, run, started};
use crate::writer::{Writer, assert_kept, read_whole};

/// Enough for several blocks per channel.
const MESSAGES: u64 = 30;
const TEXT_BYTES: usize = 3_000;
/// A node may wait a minute for a peer's repair. This is shorter than the longest lease of a leader.
const REPAIRED_WITHIN: Duration = Duration::from_secs(115);
/// Enough for the last few starts of a node.
const LOG_LINES: usize = 40;

pub struct Filled {
    pub channel: ChannelRef,
    pub messages: Vec<Message>,
}

/// Creates channels, and scrubs once, which moves their messages into table files. Those files stay in use until
/// an erasure or three more flushes.
pub async fn fill(cluster: &Cluster, channels: u64) -> Vec<Filled> {
    let (api, mut filled) = (cluster.api(1), Vec::new());
    for place in 0..channels {
        let channel = api.new_channel().await.unwrap();
        for number in 0..MESSAGES {
            let text = noise(place * MESSAGES + number, TEXT_BYTES);
            api.post(&channel, "ann", &text).await.unwrap();
        }
        let messages = read_whole(&api, &channel).await;
        filled.push(Filled { channel, messages });
    }
    scrub(&api).await;
    wait_healthy(cluster, &api).await;
    tables::wait_rewritten(cluster, &filled[0].channel).await;
    filled
}

/// Flips a bit in every copy of a message in a node's table files. A second call undoes that.
fn flip(data_dir: &Path, message: &Message) {
    // A compressed block has only some parts of the text unchanged.
    let mut parts = message.message.as_bytes()[100..].chunks_exact(30);
    let is_found = parts.any(|part| flip_text(data_dir, part));
    assert!(is_found, "the message is in no file");
}

/// Returns whether any file has the text.
fn flip_text(data_dir: &Path, wanted: &[u8]) -> bool {
    let mut flips = 0;
    for file in std::fs::read_dir(data_dir.join("db")).unwrap() {
        let path = file.unwrap().path();
        let bytes = std::fs::read(&path).unwrap_or_default();
        if let Some(at) = bytes.windows(wanted.len()).position(|it| it == wanted) {
            // A running node must not see the file truncated.
            let file = match std::fs::File::options().write(true).open(path) {
                // RocksDB can delete the input of a finished compaction late.
                Err(error) if error.kind() == ErrorKind::NotFound => continue,
                file => file.unwrap(),
            };
            let at = at + wanted.len();
            file.write_all_at(&[bytes[at] ^ 1], at as u64).unwrap();
            flips += 1;
        }
    }
    flips > 0
}

/// Restarts a node with a flipped bit, so that no cache hides it.
pub async fn flip_while_stopped(cluster: &Cluster, node: u64, message: &Message) {
    cluster.stop(node, SOON).await.unwrap();
    flip(cluster.data_dir(node), message);
    cluster.start_node(node).unwrap();
    cluster.wait_ready(node).await.unwrap();
}

/// Breaks a node's configuration, so that it postpones its repair. Returns the function that restores the file.
pub fn prevent_restart(cluster: &Cluster, node: u64) -> impl FnOnce() {
    // The harness starts each node with a copy of its file.
    let mut path = cluster.config_path(node).as_os_str().to_owned();
    path.push(".started");
    let valid = std::fs::read(&path).unwrap();
    std::fs::write(&path, "not a configuration").unwrap();
    move || std::fs::write(path, valid).unwrap()
}

async fn scrub(api: &Api) {
    let response = api
        .send("POST", "/api/cluster/scrub", &[], "")
        .await
        .unwrap();
    assert_eq!(response.status, 202, "{}", response.text());
}

async fn wait_for_view(
    cluster: &Cluster,
    api: &Api,
    what: &str,
    holds: impl Fn(&Value) -> bool,
) -> Value {
    let reached = wait_until(what, REPAIRED_WITHIN, || async {
        let response = api.get("/api/cluster").await.map_err(|it| it.to_string())?;
        let view: Value = response.json().unwrap();
        holds(&view).then(|| view.clone()).ok_or(view.to_string())
    });
    let reached = reached.await;
    reached.unwrap_or_else(|error| panic!("{error}{}", exits(cluster)))
}

/// Describes the nodes that have exited by themselves, with the end of their logs.
fn exits(cluster: &Cluster) -> String {
    let describe = |node| {
        let (status, log) = (cluster.own_exit(node)?, cluster.log(node));
        let lines = Vec::from_iter(log.lines());
        let last = lines[lines.len().saturating_sub(LOG_LINES)..].join("\n");
        Some(format!("\nnode {node} has exited ({status}):\n{last}"))
    };
    cluster.ids().into_iter().filter_map(describe).collect()
}

fn total(view: &Value, field: &str) -> u64 {
    let nodes = view["nodes"].as_array().unwrap().iter();
    nodes.filter_map(|node| node["scrub"][field].as_u64()).sum()
}

fn is_healthy(view: &Value) -> bool {
    view["scrubs_pending"] == 0
        && view["replicas_damaged"] == 0
        && view["problems"] == Value::Array(Vec::new())
}

pub async fn wait_healthy(cluster: &Cluster, api: &Api) -> Value {
    let view = wait_for_view(cluster, api, "a verified cluster", is_healthy).await;
    cluster.wait_all_ready().await.unwrap();
    view
}

async fn assert_intact(cluster: &Cluster, filled: &Filled) {
    for api in cluster.apis(&cluster.ids()) {
        let read = read_whole(&api, &filled.channel).await;
        assert!(read.starts_with(&filled.messages));
    }
    wait_equal(cluster, &filled.channel).await;
}

async fn scrub_and_wait(cluster: &Cluster) -> std::process::Output {
    let urls: Vec<_> = cluster
        .ids()
        .into_iter()
        .map(|it| cluster.api_url(it))
        .collect();
    let mut command = std::process::Command::new(cluster.binary());
    command.args(["cluster", "scrub", "--wait", "--urls", &urls.join(",")]);
    let output = tokio::task::spawn_blocking(move || command.output());
    output.await.unwrap().unwrap()
}

#[test]
fn a_scrub_repairs_several_nodes_in_turn_and_fetches_only_the_damaged_replicas() {
    run(240, async {
        let cluster = own_cluster(3).await;
        let filled = fill(&cluster, 4).await;
        let pids = cluster.ids().into_iter().map(|it| cluster.pid(it));
        let pids: Vec<_> = pids.collect();
        // Two of the three copies of one channel, and one of another.
        for (node, channel, message) in [(1, 0, 10), (2, 0, 20), (3, 2, 15)] {
            flip(cluster.data_dir(node), &filled[channel].messages[message]);
        }
        let writer = Writer::start(cluster.apis(&cluster.ids()), &filled[3].channel, "bob");
        let output = scrub_and_wait(&cluster).await;
        assert!(output.status.success(), "{}", said(&output));
        assert!(
            said(&output).contains("Repaired so far: 3 files, 3 replicas."),
            "{}",
            said(&output)
        );
        writer.wait_more(5, SOON).await;
        let acked = writer.finish().await;
        let view = wait_healthy(&cluster, &cluster.api(1)).await;
        assert_eq!(view["replicas_diverged"], 0);
        for each in &filled {
            assert_intact(&cluster, each).await;
        }
        assert_kept(
            &read_whole(&cluster.api(2), &filled[3].channel).await,
            &acked,
        );
        for (node, pid) in cluster.ids().into_iter().zip(pids) {
            assert!(cluster.is_running(node) && cluster.pid(node) == pid);
        }
        let time = |node, text| {
            let log = cluster.log(node);
            let line = log.lines().find(|it| it.contains(text)).unwrap();
            line.split(' ').next().unwrap().to_owned()
        };
        // A node restarts after another's fetch. Nodes 1 and 2 only need each other to be running, because the fetch
        // of one can halt the other's replica, which then carries nothing.
        let (salvaged, fetched) = ("the salvage is complete", "a damaged replica was repaired");
        for (nodes, end) in [([1, 2], salvaged), ([1, 3], fetched), ([2, 3], fetched)] {
            let mut periods = nodes.map(|it| (time(it, "restarting to repair"), time(it, end)));
            periods.sort();
            assert!(periods[0].1 <= periods[1].0, "{nodes:?}: {periods:?}");
        }
    });
}

#[test]
fn a_node_that_could_not_start_again_postpones_its_repair_and_delays_no_other() {
    run(240, async {
        let cluster = own_cluster(3).await;
        let (filled, api) = (fill(&cluster, 2).await, cluster.api(1));
        let allow_restart = prevent_restart(&cluster, 1);
        for (node, each) in [1, 2].into_iter().zip(&filled) {
            flip(cluster.data_dir(node), &each.messages[15]);
        }
        scrub(&api).await;
        let is_postponed = |view: &Value| {
            let problems = view["problems"].to_string();
            total(view, "files_repaired") == 1 && problems.contains("cannot restart")
        };
        wait_for_view(&cluster, &api, "the repair of node 2", is_postponed).await;
        assert!(!cluster.log(1).contains("restarting to repair"));
        allow_restart();
        assert_eq!(
            total(&wait_healthy(&cluster, &api).await, "files_repaired"),
            2
        );
    });
}

#[test]
fn a_leader_whose_replica_halts_is_replaced_while_its_node_stays_up() {
    repairs_beside_a_damaged_leader(RaftOptions::default());
}

#[test]
fn a_leader_that_cannot_read_its_snapshot_hands_over() {
    repairs_beside_a_damaged_leader(RaftOptions {
        snapshot_after_entries: Some(10),
        snapshot_keep_entries: Some(10),
        ..RaftOptions::default()
    });
}

/// A follower fetches its replica again, while the leader cannot read all of it and does not restart.
fn repairs_beside_a_damaged_leader(mut raft: RaftOptions) {
    run(240, async {
        // The election must not depend on a timeout, which only some followers have.
        raft.election_timeout_ms = Some(60_000);
        let cluster = started(ClusterOptions { raft, ..options(3) }).await;
        let filled = fill(&cluster, 1).await.remove(0);
        let channel = &filled.channel;
        let (leader, follower, intact) = (3, 1, 2);
        // A leader's search for the end of a returning node's log can read its second half, which would halt it too soon.
        flip_while_stopped(&cluster, leader, &filled.messages[9]).await;
        let allow_restart = prevent_restart(&cluster, leader);
        // Node 3 is the first candidate when another leader of the first channel dies.
        let damaged = cluster.api(leader);
        loop {
            cluster.wait_all_ready().await.unwrap();
            damaged.post(channel, "ann", "awake").await.unwrap();
            let current = damaged.leader_of(channel, SOON).await.unwrap();
            if current == leader {
                break;
            }
            cluster.kill(current).unwrap();
            damaged.post(channel, "ann", "elected").await.unwrap();
            cluster.start_node(current).unwrap();
        }
        flip(cluster.data_dir(follower), &filled.messages[10]);
        let api = cluster.api(intact);
        scrub(&api).await;
        // No client uses the channel meanwhile, because a refused request also starts an election.
        let is_fetched = |view: &Value| total(view, "replicas_repaired") == 1;
        wait_for_view(&cluster, &api, "the follower's repair", is_fetched).await;
        assert_ne!(api.leader_of(channel, SOON).await.unwrap(), leader);
        cluster.wait_all_ready().await.unwrap();
        for api in cluster.apis(&[leader, follower, intact]) {
            api.post(channel, "ann", "two of three").await.unwrap();
            assert!(
                read_whole(&api, channel)
                    .await
                    .starts_with(&filled.messages)
            );
        }

        allow_restart();
        let view = wait_healthy(&cluster, &api).await;
        assert_eq!(total(&view, "files_repaired"), 2);
        assert_intact(&cluster, &filled).await;
        // The repaired replica counts again.
        cluster.kill(intact).unwrap();
        let api = cluster.api(follower);
        api.post(channel, "ann", "the other two").await.unwrap();
    });
}

#[test]
fn reads_and_backups_use_an_intact_replica() {
    run(240, async {
        let cluster = own_cluster(3).await;
        let filled = fill(&cluster, 2).await;
        flip_while_stopped(&cluster, 1, &filled[0].messages[15]).await;
        flip_while_stopped(&cluster, 2, &filled[1].messages[15]).await;
        let target = format!(
            "{}?limit=100&consistency=stale",
            filled[1].channel.messages()
        );
        let page: Vec<Message> = cluster.api(2).get(&target).await.unwrap().json().unwrap();
        assert_eq!(page.len(), filled[1].messages.len());
        let backups = cluster.directory().join("backups");
        for verb in ["create", "verify"] {
            let mut command = std::process::Command::new(cluster.binary());
            command
                .args(["backup", verb])
                .arg(&backups)
                .env("ACCORD_URLS", cluster.api_url(1));
            let output = command.output().unwrap();
            assert!(output.status.success(), "{}", said(&output));
        }
        let is_repaired = |view: &Value| is_healthy(view) && total(view, "replicas_repaired") == 2;
        wait_for_view(&cluster, &cluster.api(3), "two repairs", is_repaired).await;
        cluster.wait_all_ready().await.unwrap();
        for each in &filled {
            assert_intact(&cluster, each).await;
        }
    });
}

#[test]
fn scans_of_many_channels_use_an_intact_replica() {
    run(240, async {
        let cluster = own_cluster(3).await;
        let filled = fill(&cluster, 2).await;
        flip_while_stopped(&cluster, 1, &filled[0].messages[15]).await;
        flip_while_stopped(&cluster, 2, &filled[1].messages[15]).await;
        cluster.wait_all_ready().await.unwrap();
        let search = format!(
            "/api/servers/{}/search?author=ann",
            filled[0].channel.server
        );
        let (first, second) = (cluster.api(1), cluster.api(2));
        // The nodes restart for their repairs, so a request may be refused, but never because of the damage.
        let read = async |api: &Api, target: &str| {
            let reading = wait_until(target, SOON * 3, || async {
                let pages = api.all_pages::<Value>(target).await;
                assert_ne!(pages.as_ref().err().and_then(|it| it.status()), Some(500));
                pages.map_err(|error| error.to_string())
            });
            let pages = reading.await;
            let pages = pages.unwrap_or_else(|error| panic!("{error}{}", exits(&cluster)));
            pages.len() as u64
        };
        let counts = tokio::join!(
            read(&first, &search),
            read(&second, "/api/users/ann/export")
        );
        assert_eq!(counts, (MESSAGES, 1 + 2 * MESSAGES));
    });
}

#[test]
fn a_channel_without_an_intact_copy_says_so_and_keeps_its_data() {
    run(400, async {
        for nodes in [1, 3] {
            let cluster = own_cluster(nodes).await;
            let (filled, api) = (fill(&cluster, 2).await, cluster.api(1));
            // No node may run meanwhile, or it would remove its file in favor of a copy that is still intact.
            for node in cluster.ids() {
                cluster.stop(node, SOON).await.unwrap();
                flip(cluster.data_dir(node), &filled[0].messages[15]);
                // Neither a later term nor a lagging follower may make a replica depend on its old entries.
                if (nodes, node) == (3, 1) {
                    let other = cluster.api(2);
                    other.post(&filled[0].channel, "ann", "late").await.unwrap();
                }
            }
            for node in cluster.ids() {
                cluster.start_node(node).unwrap();
            }
            cluster.wait_all_ready().await.unwrap();
            let target = format!("{}?limit=100", filled[0].channel.messages());
            let response = api.get(&target).await.unwrap();
            assert_problem(&response, 500);
            assert!(response.text().contains("channel-damaged"));
            let output = scrub_and_wait(&cluster).await;
            assert_eq!(output.status.code(), Some(6), "{}", said(&output));
            assert!(
                said(&output).contains("no reachable replica is intact"),
                "{}",
                said(&output)
            );
            api.post(&filled[0].channel, "ann", "the rest still works")
                .await
                .unwrap();
            assert_intact(&cluster, &filled[1]).await;

            // One copy becomes readable again, and repairs the others.
            flip_while_stopped(&cluster, 1, &filled[0].messages[15]).await;
            wait_healthy(&cluster, &api).await;
            assert_intact(&cluster, &filled[0]).await;
        }
    });
}

#[test]
fn a_file_that_would_stall_the_node_is_removed_and_only_its_channel_stops() {
    run(240, async {
        let cluster = own_cluster(1).await;
        let (filled, api) = (fill(&cluster, 2).await, cluster.api(1));
        flip_while_stopped(&cluster, 1, &filled[0].messages[15]).await;
        // Each scrub flushes another file, which the blocked compaction cannot merge.
        let removed = wait_until("the file's removal", SOON * 4, || async {
            for each in &filled {
                let _ = api.post(&each.channel, "ann", &noise(0, 100)).await;
            }
            let _ = api.send("POST", "/api/cluster/scrub", &[], "").await;
            let is_removed = cluster.log(1).contains("a damaged table file was removed");
            is_removed
                .then_some(())
                .ok_or("it is still there".to_owned())
        });
        let removed = removed.await;
        removed.unwrap_or_else(|error| panic!("{error}{}", exits(&cluster)));
        wait_for_view(&cluster, &api, "the report", |view| {
            view["channels_without_copy"] == 1
        })
        .await;
        let response = api.get(&filled[0].channel.messages()).await.unwrap();
        assert!(
            response.text().contains("channel-damaged"),
            "{}",
            response.text()
        );
        let refused = api.post(&filled[0].channel, "ann", "no").await.unwrap_err();
        assert!(
            format!("{refused:?}").contains("This channel is damaged"),
            "{refused:?}"
        );
        api.post(&filled[1].channel, "ann", "yes").await.unwrap();
        assert_intact(&cluster, &filled[1]).await;
        let kept = crate::rejoin::largest(cluster.data_dir(1), "db", "damaged");

        // The operator gives the messages up, and the channel continues empty.
        cluster.stop(1, SOON).await.unwrap();
        let recovered = cluster
            .run_command(1, "recover", &["--channels", "--yes"])
            .unwrap();
        assert!(recovered.status.success(), "{}", said(&recovered));
        cluster.start_node(1).unwrap();
        wait_healthy(&cluster, &api).await;
        assert_eq!(
            api.post(&filled[0].channel, "ann", "anew")
                .await
                .unwrap()
                .seq,
            1
        );
        assert!(!kept.exists());
    });
}

#[test]
fn the_periodic_scrub_repairs_the_directory_and_the_metadata_of_a_node() {
    run(240, async {
        let environment = vec![("ACCORD_SCRUB_INTERVAL_MS".into(), "2000".into())];
        let cluster = started(ClusterOptions {
            environment,
            ..options(3)
        })
        .await;
        let (filled, api) = (fill(&cluster, 2).await, cluster.api(1));
        // The name of a column family is in the properties of its files. Their damage makes a whole file unreadable.
        for family in ["default", "rows"] {
            let before = total(&wait_healthy(&cluster, &api).await, "files_repaired");
            cluster.kill(3).unwrap();
            let property = format!("name{family}").into_bytes();
            for file in std::fs::read_dir(cluster.data_dir(3).join("db")).unwrap() {
                let path = file.unwrap().path();
                let mut bytes = std::fs::read(&path).unwrap();
                let found = bytes.windows(property.len()).rposition(|it| it == property);
                if let Some(at) = found.filter(|_| path.extension().is_some_and(|it| it == "sst")) {
                    bytes[at] ^= 1;
                    std::fs::write(path, bytes).unwrap();
                }
            }
            api.post(&filled[0].channel, "ann", family).await.unwrap();
            cluster.start_node(3).unwrap();
            wait_for_view(&cluster, &api, "a repair", |view| {
                is_healthy(view) && total(view, "files_repaired") > before
            })
            .await;
            cluster.wait_all_ready().await.unwrap();
            for each in &filled {
                assert_intact(&cluster, each).await;
            }
        }
        // Node 3 votes again.
        cluster.kill(1).unwrap();
        cluster
            .api(3)
            .post(&filled[1].channel, "ann", "two of three")
            .await
            .unwrap();
        cluster.api(3).new_channel().await.unwrap();
    });
}

#[cfg(feature = "planted-bugs")]
#[test]
fn a_divergence_is_reported_in_busy_and_idle_channels_and_all_copies_stay() {
    run(240, async {
        let raft = RaftOptions {
            snapshot_after_entries: Some(10),
            snapshot_keep_entries: Some(1),
            ..RaftOptions::default()
        };
        let environment = vec![(
            "ACCORD_PLANTED".into(),
            "deleted_revived_by_snapshot".into(),
        )];
        let cluster = started(ClusterOptions {
            raft,
            environment,
            ..options(3)
        })
        .await;
        let api = cluster.api(1);
        let channels = [
            api.new_channel().await.unwrap(),
            api.new_channel().await.unwrap(),
        ];
        cluster.kill(3).unwrap();
        for channel in &channels {
            let message =
                crate::erasure::post(&api, channel, serde_json::json!({ "message": "gone" })).await;
            crate::erasure::delete(&api, &message).await;
        }
        // Erasure purges the log, so node 3 gets a snapshot, from which the bug drops the deletion.
        crate::erasure::request_erasure(&api).await;
        crate::erasure::wait_erased(&api, 2).await;
        cluster.start_node(3).unwrap();
        cluster.wait_ready(3).await.unwrap();
        for channel in &channels {
            read_whole(&cluster.api(3), channel).await;
        }
        let writer = Writer::start(vec![api.clone()], &channels[0], "bob");
        writer.wait_more(5, SOON).await;
        let output = scrub_and_wait(&cluster).await;
        writer.finish().await;
        assert_eq!(output.status.code(), Some(6), "{}", said(&output));
        for channel in &channels {
            let problem = format!("the replicas of channel {}", channel.channel);
            assert!(said(&output).contains(&problem), "{}", said(&output));
        }
        cluster.restart(3).await.unwrap();
        let view = wait_for_view(&cluster, &cluster.api(3), "the report", |view| {
            view["replicas_diverged"] == 2
        })
        .await;
        assert_eq!(
            (
                total(&view, "replicas_repaired"),
                total(&view, "replicas_damaged")
            ),
            (0, 0)
        );
    });
}
