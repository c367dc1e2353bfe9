//! One log filter follows a write across all nodes, on the fast path and with openraft.

use accord_jepsen::{Cluster, ClusterOptions, wait_until};
use serde_json::Value;

use super::lively_channel;
use crate::support::{SOON, options, run, started};

const TEXT: &str = "private text";
/// The steps that every replica logs.
const REPLICATED: [&str; 3] = ["appended", "committed", "applied"];

/// The nodes and the position of one traced write.
struct Write {
    edge: u64,
    leader: u64,
    group: u64,
    seq: u64,
}

async fn cluster(environment: &[(&str, &str)]) -> Cluster {
    let environment = environment.iter();
    started(ClusterOptions {
        environment: environment
            .map(|(key, value)| ((*key).to_owned(), (*value).to_owned()))
            .collect(),
        ..options(3)
    })
    .await
}

/// Posts one message through a follower of a new channel.
async fn post(cluster: &Cluster) -> Write {
    let apis = cluster.apis(&cluster.ids());
    let (channel, leader) = lively_channel(&apis).await;
    let edge = cluster.others(leader)[0];
    let api = cluster.api(edge);
    let seq = api.post(&channel, "ada", TEXT).await.unwrap().seq;
    let group = api.channel_view(&channel.channel).await.unwrap().group;
    Write {
        edge,
        leader,
        group,
        seq,
    }
}

/// Waits until `find` returns a value for the node's log.
async fn wait_logged<T>(cluster: &Cluster, node: u64, find: impl Fn(&str) -> Option<T>) -> T {
    let found = wait_until("the trace to be logged", SOON, || async {
        let log = cluster.log(node);
        find(&log).ok_or_else(|| format!("node {node} has logged:\n{log}"))
    });
    found.await.unwrap()
}

impl Write {
    fn steps_on(&self, node: u64) -> Vec<&'static str> {
        let mut steps = REPLICATED.to_vec();
        if node == self.edge {
            steps.extend(["accepted", "forwarded", "answered"]);
        }
        steps.extend((node == self.leader).then_some("proposed"));
        steps
    }
}

#[test]
fn one_filter_shows_a_write_on_the_fast_path_on_all_nodes() {
    run(120, async {
        // The first channel is group 1.
        let cluster = cluster(&[("ACCORD_LOG", "accord::write[write{group=1}]=trace")]).await;
        let write = post(&cluster).await;
        assert_eq!(write.group, 1);
        let applied = format!(" applied head={} ", write.seq);
        let request = wait_logged(&cluster, write.leader, |log| {
            let line = log.lines().find(|line| line.contains(&applied))?;
            let field = line.split(' ').find(|it| it.starts_with("request="));
            field.map(str::to_owned)
        })
        .await;
        assert!(request.starts_with(&format!("request={}-", write.edge)));
        for node in cluster.ids() {
            for step in write.steps_on(node) {
                let line = wait_logged(&cluster, node, |log| {
                    let has = |line: &str, word: &str| line.split(' ').any(|it| it == word);
                    let mut lines = log.lines();
                    let line = lines.find(|line| has(line, &request) && has(line, step));
                    line.map(str::to_owned)
                })
                .await;
                println!("node {node}: {line}");
                assert!(line.contains(" group=1 term="), "{line}");
                assert_eq!(line.contains(" index="), REPLICATED.contains(&step));
                assert_eq!(line.contains("engine=fast_path"), step == "appended");
            }
            let log = cluster.log(node);
            assert!(!log.contains(TEXT));
            let mut traced = log.lines().filter(|line| line.contains("request="));
            assert!(traced.all(|line| line.contains(" group=1 ")), "{log}");
        }
    });
}

#[test]
fn one_filter_shows_a_write_with_openraft_on_all_nodes_as_json() {
    run(120, async {
        let cluster = cluster(&[
            ("ACCORD_LOG", "accord::write=trace"),
            ("ACCORD_LOG_FORMAT", "json"),
            ("ACCORD_FAST_PATH", "false"),
        ])
        .await;
        let write = post(&cluster).await;
        let find = |log: &str, wanted: &dyn Fn(&Value) -> bool| {
            let events = log.lines().map(serde_json::from_str::<Value>);
            let mut events = events.filter_map(Result::ok);
            events.find(|event| event["span"]["group"] == write.group && wanted(event))
        };
        let is_applied = |event: &Value| event["head"] == write.seq;
        let applied = wait_logged(&cluster, write.leader, |log| find(log, &is_applied)).await;
        let span = &applied["span"];
        assert!(
            span["request"].is_string() && span["index"].is_u64(),
            "{span}"
        );
        for node in cluster.ids() {
            for step in write.steps_on(node) {
                let is_step = |event: &Value| {
                    event["message"] == step && event["span"]["request"] == span["request"]
                };
                let event = wait_logged(&cluster, node, |log| find(log, &is_step)).await;
                println!("node {node}: {event}");
                assert!(event["span"]["term"].is_u64(), "{event}");
                assert_eq!(event["engine"] == "openraft", step == "appended");
                if REPLICATED.contains(&step) {
                    assert_eq!(event["span"], *span);
                }
            }
            assert!(!cluster.log(node).contains(TEXT));
        }
    });
}
