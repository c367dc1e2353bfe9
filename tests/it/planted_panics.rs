//! A panic in any vital task or thread makes the node exit with the fatal exit code and log the task's name.
//! Run with `make planted`.
//!
//! The test reads the task names from the source code, so it covers new tasks automatically.

use std::collections::BTreeSet;
use std::convert::Infallible;
use std::fs;
use std::net::TcpListener;
use std::path::Path;
use std::time::Duration;
use std::time::Instant;

use accord_jepsen::{ChannelRef, Cluster, ClusterOptions, RaftOptions, wait_until};
use futures_util::future::join_all;

use crate::copies::copy;
use crate::rejoin::rejoin;
use crate::support::{SOON, options, run};

/// EX_SOFTWARE, the exit code after a fatal error.
const FATAL: i32 = 70;
/// One more than the replicas of a channel, so that one node has no replica.
const NODES: u64 = 4;
/// Long enough for several rounds of [`exercise`].
const PANICS_WITHIN: Duration = Duration::from_secs(150);
/// The maximum wait for a channel to hibernate. The test continues either way.
const ASLEEP_WITHIN: Duration = Duration::from_secs(5);
/// Leaves a channel several attempts to return to the fast path.
const RESTART_INTERVAL: Duration = Duration::from_secs(20);
/// The texts that precede the name of a vital task.
const STARTS: [&str; 4] = [
    "vital::run(",
    "vital::task(",
    "lifelong(",
    "const NAME: &'static str =",
];

/// This task starts only when the fast path itself switches to full Raft. `exercise` does not cause that reliably.
const RARE: &str = "takeover";
/// This task starts only in a channel that is busy on full Raft.
const RETURN: &str = "return";

#[test]
fn a_planted_panic_in_any_vital_task_ends_the_node() {
    let mut tasks = tasks();
    assert!(tasks.remove(RARE));
    assert!(tasks.len() > 20, "{tasks:?}");
    for task in tasks {
        run(180, ends_with_a_panic_in(&task));
    }
}

async fn ends_with_a_panic_in(task: &str) {
    let silent = TcpListener::bind("127.0.0.1:0").unwrap();
    let secret = tempfile::NamedTempFile::new().unwrap();
    fs::write(&secret, "hush").unwrap();
    let cluster = Cluster::launch(ClusterOptions {
        extra: format!(
            "[[endpoint]]\nname = 'sink'\nurl = 'http://{}/'\nsecret_file = {:?}\n",
            silent.local_addr().unwrap(),
            secret.path()
        ),
        environment: vec![("ACCORD_PLANTED".to_owned(), format!("panic_in:{task}"))],
        raft: RaftOptions {
            idle_ms: Some(300),
            ..RaftOptions::default()
        },
        ..options(NODES)
    })
    .unwrap();
    let reason = format!("vital task {task} panicked");
    let has_panicked = |node: &u64| {
        let status = cluster.exit_status(*node);
        let log = cluster.log(*node);
        status.is_some_and(|status| status.code() == Some(FATAL))
            && log.contains("a planted panic")
            && log.contains(&reason)
    };
    let what = format!("a panic in {task}");
    let ended = wait_until(&what, PANICS_WITHIN, || async {
        let mut nodes = cluster.ids().into_iter();
        let is_seen = nodes.any(|node| has_panicked(&node));
        is_seen
            .then_some(())
            .ok_or_else(|| "no node has exited with that panic".to_owned())
    });
    tokio::select! {
        ended = ended => ended.unwrap(),
        never = exercise(&cluster), if task != RETURN => match never {},
        never = restart_under_load(&cluster), if task == RETURN => match never {},
    }
}

/// Triggers every vital task. Any node may exit at any moment, so errors are ignored.
async fn exercise(cluster: &Cluster) -> Infallible {
    let apis = cluster.apis(&cluster.ids());
    loop {
        for victim in cluster.ids() {
            drop(cluster.wait_all_ready().await);
            let Ok(channel) = apis[0].new_channel().await else {
                continue;
            };
            let json = [("content-type", "application/json")];
            let pushed = r#"{"endpoint": "sink", "types": ["channel_deleted"]}"#;
            drop((apis[0].send("PUT", "/api/subscriptions/pushed", &json, pushed)).await);
            let mut sockets = Vec::new();
            for api in &apis {
                sockets.extend(api.connect(&channel, "ann").await);
                drop(api.post(&channel, "ann", "hello").await);
            }
            let asleep = wait_until("sleep", ASLEEP_WITHIN, || async {
                let view = apis[0].cluster().await;
                let open = view.map_err(|error| error.to_string())?.groups.open;
                (open <= 1).then_some(()).ok_or_else(|| open.to_string())
            });
            drop(asleep.await);
            drop(apis[0].post(&channel, "ann", "awake?").await);
            drop(cluster.kill(victim));
            for api in &apis {
                drop(api.post(&channel, "ann", "one is gone").await);
            }
            match victim {
                // This node loses its data.
                2 => drop(rejoin(cluster, victim)),
                3 => roll_back_data(cluster, victim, &channel).await,
                _ => {}
            }
            drop(cluster.start_node(victim));
        }
    }
}

/// Keeps a channel busy while its leader hands over and returns, again and again.
async fn restart_under_load(cluster: &Cluster) -> Infallible {
    cluster.wait_all_ready().await.unwrap();
    let apis = cluster.apis(&cluster.ids());
    let channel = apis[0].new_channel().await.unwrap();
    let posting = async {
        loop {
            drop(join_all(apis.iter().map(|api| api.post(&channel, "ann", "busy"))).await);
        }
    };
    let restarting = async {
        loop {
            if let Ok(leader) = apis[0].leader_of(&channel, SOON).await {
                drop(cluster.stop(leader, SOON).await);
                drop(cluster.restart(leader).await);
            }
            let exited = wait_until("an exit", RESTART_INTERVAL, || async {
                let mut statuses = cluster
                    .ids()
                    .into_iter()
                    .map(|node| cluster.exit_status(node));
                statuses.find_map(|status| status).ok_or_else(String::new)
            });
            if exited.await.is_ok() {
                // A restart would hide the exit.
                return std::future::pending().await;
            }
        }
    };
    tokio::select! {
        never = posting => never,
        never = restarting => never,
    }
}

/// Starts a node on an older copy of its data, which its peers reject.
async fn roll_back_data(cluster: &Cluster, node: u64, channel: &ChannelRef) {
    let (data, older) = (cluster.data_dir(node), cluster.directory().join("older"));
    copy(data, &older);
    drop(cluster.restart(node).await);
    for api in cluster.apis(&cluster.ids()) {
        drop(api.post(channel, "ann", "newer").await);
    }
    drop(cluster.kill(node));
    fs::remove_dir_all(data).unwrap();
    fs::rename(older, data).unwrap();
    drop(cluster.start_node(node));
    drop(cluster.wait_ended(node, Instant::now(), SOON).await);
    drop(cluster.kill(node));
    drop(rejoin(cluster, node));
}

/// Returns the names of all vital tasks.
fn tasks() -> BTreeSet<String> {
    let mut tasks = BTreeSet::new();
    for folder in ["src", "common", "raft", "storage/src"] {
        read(
            &Path::new(env!("CARGO_MANIFEST_DIR")).join(folder),
            &mut tasks,
        );
    }
    tasks
}

fn read(folder: &Path, tasks: &mut BTreeSet<String>) {
    for entry in fs::read_dir(folder).unwrap() {
        let path = entry.unwrap().path();
        if path.is_dir() {
            read(&path, tasks);
            continue;
        }
        if path.extension().is_none_or(|extension| extension != "rs") {
            continue;
        }
        let text = fs::read_to_string(&path).unwrap();
        for start in STARTS {
            let behind = text.split(start).skip(1);
            let names =
                behind.filter_map(|it| it.trim_start().strip_prefix('"')?.split('"').next());
            tasks.extend(names.map(str::to_owned));
        }
    }
}
