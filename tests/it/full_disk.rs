//! Disks that run full: one costs nobody a write, and most of them refuse before they are.

use std::path::{Path, PathBuf};
use std::process::Command;

use accord_jepsen::{
    Api, ApiError, ChannelRef, Cluster, ClusterOptions, Message, Oddity, RaftOptions,
    post_until_acknowledged, wait_until,
};
use serde_json::{Value, json};

use crate::hibernation::asleep;
use crate::subscriptions::{Worker, summary};
use crate::support::{SOON, options, run};
use crate::writer::{Writer, assert_kept, fill, read_whole, wait_caught_up};

const MEBIBYTE: u64 = 1 << 20;
const DISK_BYTES: u64 = 160 * MEBIBYTE;
const FREE_BYTES_MIN: u64 = 48 * MEBIBYTE;

/// A small file system of its own, unmounted when dropped.
struct SmallDisk {
    at: PathBuf,
}

impl SmallDisk {
    fn mount(dir: &Path, name: &str) -> Result<SmallDisk, String> {
        let (image, at) = (dir.join(format!("{name}.img")), dir.join(name));
        let file = std::fs::File::create(&image).unwrap();
        file.set_len(DISK_BYTES).unwrap();
        std::fs::create_dir(&at).unwrap();
        let run = |command: &mut Command| match command.output() {
            Ok(output) if output.status.success() => Ok(()),
            other => Err(format!("{command:?}: {other:?}")),
        };
        run(Command::new("mkfs.ext4")
            .args(["-q", "-m", "0"])
            .arg(&image))?;
        run(Command::new("mount")
            .args(["-o", "loop"])
            .arg(&image)
            .arg(&at))?;
        Ok(SmallDisk { at })
    }

    fn filler(&self) -> PathBuf {
        self.at.join("filler")
    }

    /// Leaves so many bytes free.
    fn fill(&self, leave: u64) {
        let disk = rustix::fs::statvfs(&self.at).unwrap();
        let free = disk.f_bavail * disk.f_frsize;
        let had = self.filler().metadata().map_or(0, |file| file.len());
        let file = std::fs::File::options()
            .create(true)
            .append(true)
            .open(self.filler());
        let more = free.saturating_sub(leave);
        let fallocate = rustix::fs::FallocateFlags::empty();
        rustix::fs::fallocate(file.unwrap(), fallocate, had, more).unwrap();
    }

    fn free(&self) {
        std::fs::remove_file(self.filler()).unwrap();
    }
}

impl Drop for SmallDisk {
    fn drop(&mut self) {
        let unmounted = Command::new("umount").arg("-l").arg(&self.at).status();
        assert!(unmounted.is_ok_and(|status| status.success()));
    }
}

/// Three nodes on small disks of their own; `None`, with the reason on standard error, where there can be none.
struct Full {
    cluster: Cluster,
    disks: Vec<SmallDisk>,
    _dir: tempfile::TempDir,
}

impl Full {
    async fn start() -> Option<Full> {
        Full::start_as(options(3)).await
    }

    async fn start_as(mut options: ClusterOptions) -> Option<Full> {
        if !rustix::process::geteuid().is_root() {
            accord_jepsen::skip("only root can mount a small file system");
            return None;
        }
        let dir = tempfile::tempdir().unwrap();
        let mut disks = Vec::new();
        for node in 1..=3 {
            match SmallDisk::mount(dir.path(), &format!("disk-{node}")) {
                Ok(disk) => disks.push(disk),
                Err(why) => {
                    accord_jepsen::skip(why);
                    return None;
                }
            }
        }
        let free_bytes_min = ("ACCORD_FREE_BYTES_MIN", FREE_BYTES_MIN.to_string());
        options.environment = vec![(free_bytes_min.0.to_owned(), free_bytes_min.1)];
        let cluster = Cluster::prepare(options).unwrap();
        let full = Full {
            cluster,
            disks,
            _dir: dir,
        };
        for node in full.cluster.ids() {
            full.start_node(node);
        }
        full.cluster.wait_all_ready().await.unwrap();
        Some(full)
    }

    fn start_node(&self, node: u64) {
        let oddity = Oddity {
            data_dir: Some(self.disk(node).at.join("data")),
            ..Oddity::default()
        };
        self.cluster.start_odd(node, &oddity).unwrap();
    }

    fn disk(&self, node: u64) -> &SmallDisk {
        &self.disks[usize::try_from(node - 1).unwrap()]
    }
}

#[test]
fn one_full_disk_of_three_costs_nobody_a_write() {
    run(300, async {
        let Some(full) = Full::start().await else {
            return;
        };
        let cluster = &full.cluster;
        // Of three new channels each node leads one.
        let mut channels = Vec::new();
        let mut sockets = Vec::new();
        for api in cluster.apis(&[1, 2, 3]) {
            channels.push(api.new_channel().await.unwrap());
        }
        let (victim, other) = (cluster.api(2), cluster.api(3));
        for channel in &channels {
            sockets.push(victim.connect(channel, "listener").await.unwrap());
        }
        // A refusal for want of disk space ends a writer, and the test.
        let write = |channel| Writer::start(vec![victim.clone()], channel, "ann");
        let writers: Vec<_> = channels.iter().map(write).collect();
        for leave in [
            FREE_BYTES_MIN - 4 * MEBIBYTE,
            FREE_BYTES_MIN / 2 - 4 * MEBIBYTE,
        ] {
            full.disk(2).fill(leave);
            wait_led_elsewhere(&other, &channels, 2).await;
            for (channel, writer) in channels.iter().zip(&writers) {
                writer.wait_more(20, SOON).await;
                wait_taken(cluster, 1, channel).await;
            }
        }
        // Its replicas take no entries now. It serves all the same, also what it has not seen before.
        for (channel, socket) in channels.iter().zip(&mut sockets) {
            let last = wait_taken(cluster, 3, channel).await;
            while socket.message().await.unwrap() != last {}
            assert!(read_whole(&victim, channel).await.contains(&last));
        }
        let young = victim.new_channel().await.unwrap();
        let mut socket = victim.connect(&young, "listener").await.unwrap();
        let first = wait_taken(cluster, 2, &young).await;
        assert_eq!(socket.message().await.unwrap(), first);

        full.disk(2).free();
        let finished = writers.into_iter().map(Writer::finish);
        let acked = futures_util::future::join_all(finished).await;
        for (channel, acked) in channels.iter().zip(acked) {
            let whole = read_whole(&other, channel).await;
            assert_kept(&whole, &acked);
            wait_caught_up(&victim, channel, &whole).await;
        }
        // The feeds from other nodes end where the replicas go on.
        for (channel, socket) in channels.iter().zip(&mut sockets) {
            let last = wait_taken(cluster, 1, channel).await;
            while socket.message().await.unwrap() != last {}
        }
    });
}

#[test]
fn writes_are_refused_while_most_disks_are_full_and_go_on_when_space_is_freed() {
    run(300, async {
        let Some(full) = Full::start().await else {
            return;
        };
        let cluster = &full.cluster;
        let channel = cluster.api(1).new_channel().await.unwrap();
        let written = fill(&cluster.apis(&[1, 2, 3]), &channel, "before", 30).await;
        for leave in [
            FREE_BYTES_MIN - 4 * MEBIBYTE,
            FREE_BYTES_MIN / 2 - 4 * MEBIBYTE,
        ] {
            full.disk(2).fill(leave);
            full.disk(3).fill(leave);
            for node in cluster.ids() {
                wait_refused(cluster, node, &channel).await;
                let whole = read_whole(&cluster.api(node), &channel).await;
                assert!(written.iter().all(|message| whole.contains(message)));
            }
            for node in [2, 3] {
                full.disk(node).free();
            }
            for node in cluster.ids() {
                wait_taken(cluster, node, &channel).await;
            }
        }
        let whole = read_whole(&cluster.api(1), &channel).await;
        for node in cluster.ids() {
            assert!(cluster.is_running(node));
            wait_caught_up(&cluster.api(node), &channel, &whole).await;
        }
    });
}

#[test]
fn a_user_is_deleted_while_most_disks_are_full() {
    run(300, async {
        let Some(full) = Full::start().await else {
            return;
        };
        let (cluster, api) = (&full.cluster, full.cluster.api(1));
        let channel = api.new_channel().await.unwrap();
        wait_taken(cluster, 1, &channel).await;
        for node in [2, 3] {
            full.disk(node).fill(FREE_BYTES_MIN - 4 * MEBIBYTE);
        }
        wait_refused(cluster, 1, &channel).await;
        let requested = api.send("DELETE", "/api/users/bob", &[], String::new());
        let requested = requested.await.unwrap();
        assert_eq!(requested.status, 202, "{}", requested.text());
        let finished = wait_until("the deletion", SOON * 6, || async {
            let response = api.get("/api/users/bob/deletion").await.unwrap();
            let found: Value = response.json().unwrap();
            let is_deleted = found["deleted_at"].is_number();
            is_deleted.then(|| found.clone()).ok_or(found.to_string())
        });
        assert_eq!(finished.await.unwrap()["messages"], 1);
    });
}

#[test]
fn a_subscription_receives_a_sleeping_channel_whose_leader_has_a_full_disk() {
    run(300, async {
        let raft = RaftOptions {
            idle_ms: Some(300),
            ..RaftOptions::default()
        };
        let Some(full) = Full::start_as(ClusterOptions { raft, ..options(3) }).await else {
            return;
        };
        let (cluster, api) = (&full.cluster, full.cluster.api(1));
        let definition = json!({ "types": ["message"] });
        let worker = Worker::create(&api, "/api/subscriptions/w", definition).await;
        let channel = api.new_channel().await.unwrap();
        api.post(&channel, "ann", "last").await.unwrap();
        let leader = api.leader_of(&channel, SOON).await.unwrap();
        asleep(&cluster.apis(&cluster.ids())).await;
        full.disk(leader).fill(FREE_BYTES_MIN / 2 - 4 * MEBIBYTE);
        let noticed = wait_until("a full disk", SOON, || async {
            let api = cluster.api(leader);
            let free = api.metric("accord_storage_free_bytes").await.unwrap();
            let is_full = free < (FREE_BYTES_MIN / 2) as f64;
            is_full.then_some(()).ok_or(format!("{free} bytes"))
        });
        noticed.await.unwrap();

        let worker = worker.through(&cluster.api(cluster.others(leader)[0]));
        let batches = worker.pull(json!({})).await;
        assert_eq!(summary(&batches[0]), ["message last"]);
        worker.ack(&batches).await;
    });
}

async fn wait_led_elsewhere(api: &Api, channels: &[ChannelRef], than: u64) {
    for channel in channels {
        wait_until("another leader", SOON, || async {
            match api.leader_of(channel, SOON).await {
                Ok(leader) if leader != than => Ok(()),
                other => Err(format!("{other:?}")),
            }
        })
        .await
        .unwrap();
    }
}

async fn wait_refused(cluster: &Cluster, node: u64, channel: &ChannelRef) {
    let named = "The disks of nodes 2 and 3 are nearly full";
    wait_until("a refusal that names the full disks", SOON, || async {
        match cluster.api(node).post(channel, "ann", "too much").await {
            Err(ApiError::Refused { status, problem })
                if status == 507 && problem.detail.starts_with(named) =>
            {
                Ok(())
            }
            other => Err(format!("node {node}: {other:?}")),
        }
    })
    .await
    .unwrap();
}

/// What was written: each time something else.
async fn wait_taken(cluster: &Cluster, node: u64, channel: &ChannelRef) -> Message {
    let apis = [cluster.api(node)];
    let text = uuid::Uuid::now_v7().to_string();
    let taken = post_until_acknowledged(&apis, channel, "bob", &text, &text, SOON);
    taken.await.unwrap()
}
