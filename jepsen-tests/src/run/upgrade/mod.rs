//! An episode that changes the program instead of injecting faults: a rolling upgrade, a rollback,
//! a second upgrade and its finalization.
//!
//! The episode's clients and checker cover safety. This module checks that the cluster serves in
//! every mix of versions. A step that fails is a breach of contract, and ends the upgrade.

mod library;

use std::error::Error;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use super::Say;
use crate::client::api::{Api, post_until_acknowledged};
use crate::client::wire::ChannelRef;
use crate::cluster::Cluster;
use crate::history::{Bite, FaultRecord};
use crate::wait::{moment, wait_until};
use crate::workload::changes;
use crate::workload::context::Context;
use crate::world::{PROBE_SERVER, World};
use library::Library;

/// How long the load runs in each state: enough for the others to cut their logs while a node is down.
const DWELL: Duration = Duration::from_secs(3);
const SERVES_WITHIN: Duration = Duration::from_secs(15);
const STOPS_WITHIN: Duration = Duration::from_secs(30);
/// The metric that counts a node's groups on the fast path.
const FAST_PATH_GROUPS: &str = "accord_groups_steady";
/// Method, path below a channel, and body of the writes that need a finalized upgrade.
const NEW_ROUTES: [(&str, &str, &str); 6] = [
    ("PATCH", "/messages/1", r#"{"message":"edited"}"#),
    ("PUT", "/messages/1/reactions/yes", ""),
    ("POST", "/messages/1/append", r#"{"index":0,"text":"more"}"#),
    ("DELETE", "/messages/1", ""),
    ("PATCH", "", r#"{"retention":{"max_messages":1}}"#),
    ("DELETE", "", ""),
];
/// The feature level at which the membership can change.
const MEMBERSHIP_LEVEL: u32 = 6;
/// Method, path and body of the changes that need that level.
const MEMBERSHIP_ROUTES: [(&str, &str, &str); 5] = [
    ("DELETE", "/api/cluster/nodes/1", ""),
    ("PUT", "/api/cluster/nodes/1/drain", ""),
    ("DELETE", "/api/cluster/nodes/1/drain", ""),
    ("PUT", "/api/cluster/replication", r#"{"replicas":1}"#),
    ("POST", "/api/cluster/rebalance", ""),
];

pub(super) type Failure = Box<dyn Error + Send + Sync>;

#[derive(Debug, Clone)]
pub struct Upgrade {
    /// The program to upgrade to. The cluster starts with the old one.
    pub new: PathBuf,
    /// Shell commands that run client libraries throughout.
    pub clients: Vec<String>,
    /// Runs the new program with `fast_path = false`. The old one keeps its default.
    pub no_fast_path: bool,
}

impl Upgrade {
    /// Returns one record for each restart.
    pub(super) async fn run(
        &self,
        world: &World,
        context: &Context,
        say: Say<'_>,
    ) -> Vec<FaultRecord> {
        let mut operator = Operator {
            cluster: world.cluster(),
            context,
            say,
            probes: Vec::new(),
            records: Vec::new(),
        };
        if let Err(error) = operator.upgrade(self).await {
            context.odd(format!("the upgrade failed: {error}"));
        }
        operator.records
    }
}

#[derive(Debug, Clone, Copy)]
enum Stop {
    Terminate,
    Kill,
}

#[derive(Debug)]
struct Program<'a> {
    binary: &'a Path,
    no_fast_path: bool,
}

struct Operator<'a> {
    cluster: &'a Cluster,
    context: &'a Context,
    say: Say<'a>,
    /// As many channels as nodes, so that each node leads one at first.
    probes: Vec<ChannelRef>,
    records: Vec<FaultRecord>,
}

impl Operator<'_> {
    async fn upgrade(&mut self, upgrade: &Upgrade) -> Result<(), Failure> {
        let old = &Program {
            binary: self.cluster.binary(),
            no_fast_path: false,
        };
        let new = &Program {
            binary: &upgrade.new,
            no_fast_path: upgrade.no_fast_path,
        };
        let api = self.cluster.api(1);
        self.probes = api
            .new_channels(PROBE_SERVER, self.cluster.ids().len())
            .await?;
        let mut libraries = Vec::new();
        for command in &upgrade.clients {
            libraries.push(Library::start(command, self.cluster).await?);
        }
        // As in a cluster that has run the old program for a while.
        let old_level = finalize(self.cluster, self.say).await?;
        moment(DWELL).await;

        self.roll("upgrade", Stop::Terminate, new).await?;
        self.roll("rollback", Stop::Kill, old).await?;
        self.roll("upgrade", Stop::Terminate, new).await?;
        if finalize(self.cluster, self.say).await? > old_level {
            self.check_refused(old, new).await?;
        }
        self.context.changes.enable();
        self.roll("restart", Stop::Kill, new).await?;

        for library in libraries {
            (self.say)(&library.finish(&self.cluster.api(1)).await?);
        }
        Ok(())
    }

    /// Restarts one node after the other with `program`.
    async fn roll(&mut self, kind: &str, stop: Stop, program: &Program<'_>) -> Result<(), Failure> {
        for node in self.cluster.ids() {
            let began = self.context.clock.now();
            let replaced = self.replace(node, stop, program).await;
            replaced.map_err(|error| format!("{kind} of node {node}: {error}"))?;
            let version = self.cluster.api(node).cluster().await?.version;
            let evidence = format!("node {node} runs {version}");
            (self.say)(&format!("{kind}: {evidence}"));
            self.records.push(FaultRecord {
                kind: kind.to_owned(),
                detail: format!(
                    "node {node} was restarted with {}",
                    program.binary.display()
                ),
                nodes: vec![node],
                began,
                ended: Some(self.context.clock.now()),
                clock_offsets_ms: Vec::new(),
                bite: Bite::Yes { evidence },
            });
            moment(DWELL).await;
        }
        Ok(())
    }

    async fn replace(&self, node: u64, stop: Stop, program: &Program<'_>) -> Result<(), Failure> {
        if let Some(status) = self.cluster.exit_status(node) {
            return Err(format!("it had ended by itself, {status}").into());
        }
        match stop {
            Stop::Kill => self.cluster.kill(node)?,
            Stop::Terminate => {
                let status = self.cluster.stop(node, STOPS_WITHIN).await?.status;
                if !status.success() {
                    return Err(format!("it stopped with {status}").into());
                }
            }
        }
        self.check_serving(&self.cluster.others(node)).await?;
        moment(DWELL).await;
        self.start(node, program)?;
        self.cluster.wait_ready(node).await?;
        self.check_serving(&self.cluster.ids()).await?;
        self.check_new_routes_refused(node).await?;
        if program.no_fast_path && self.cluster.api(node).metric(FAST_PATH_GROUPS).await? > 0.0 {
            return Err("it uses the fast path, which is disabled".into());
        }
        Ok(())
    }

    fn start(&self, node: u64, program: &Program<'_>) -> Result<(), Failure> {
        let disabled = ("ACCORD_FAST_PATH".to_owned(), "false".to_owned());
        let environment = program.no_fast_path.then_some(disabled);
        Ok(self
            .cluster
            .start_program(node, program.binary, environment.as_slice())?)
    }

    /// Each of these nodes acknowledges a write to each probe channel, and shows it.
    async fn check_serving(&self, nodes: &[u64]) -> Result<(), Failure> {
        for api in self.cluster.apis(nodes) {
            for channel in &self.probes {
                let key = self.context.clock.now().to_string();
                let through = std::slice::from_ref(&api);
                let posted =
                    post_until_acknowledged(through, channel, "probe", &key, &key, SERVES_WITHIN);
                let seq = Box::pin(posted).await?.seq;
                wait_until("a node to show a write", SERVES_WITHIN, || {
                    shows(&api, channel, seq)
                })
                .await?;
            }
        }
        Ok(())
    }

    /// Below their feature level, the routes that change messages or the membership must answer 501, or not exist.
    ///
    /// If one of them wrote to the log, the old program would fail on that entry after the rollback.
    async fn check_new_routes_refused(&self, node: u64) -> Result<(), Failure> {
        let api = self.cluster.api(node);
        let level = api.cluster().await?.feature_level;
        let channel = self.probes[0].path();
        let json = [("content-type", "application/json")];
        let mut routes = Vec::new();
        if level < changes::LEVEL {
            routes.extend(NEW_ROUTES.map(|(method, path, body)| {
                (method, format!("{channel}{path}?username=probe"), body)
            }));
        }
        if level < MEMBERSHIP_LEVEL {
            routes.extend(
                MEMBERSHIP_ROUTES.map(|(method, path, body)| (method, path.to_owned(), body)),
            );
        }
        for (method, target, body) in routes {
            let answer = api.send(method, &target, &json, body).await?;
            if !matches!(answer.status, 404 | 405 | 501) {
                return Err(format!(
                    "{method} {target} answered {} {}",
                    answer.status,
                    answer.text()
                )
                .into());
            }
        }
        Ok(())
    }

    /// The old program must refuse to start, and must leave the node's data usable.
    async fn check_refused(&self, old: &Program<'_>, new: &Program<'_>) -> Result<(), Failure> {
        let node = 1;
        self.cluster.stop(node, STOPS_WITHIN).await?;
        self.start(node, old)?;
        self.cluster
            .wait_ended(node, Instant::now(), SERVES_WITHIN)
            .await?;
        (self.say)("the old program is refused");
        self.start(node, new)?;
        Ok(self.cluster.wait_ready(node).await?)
    }
}

/// Raises the feature level as far as it goes, and waits until all nodes report it.
pub(super) async fn finalize(cluster: &Cluster, say: Say<'_>) -> Result<u32, Failure> {
    let apis = cluster.apis(&cluster.ids());
    let level = wait_until("the finalization", SERVES_WITHIN, || async {
        let answer = apis[0].send("POST", "/api/cluster/upgrade", &[], "").await;
        let answer = answer.map_err(|error| error.to_string())?;
        let body = answer.json::<serde_json::Value>().ok();
        let level = body.and_then(|body| u32::try_from(body["feature_level"].as_u64()?).ok());
        level.ok_or_else(|| answer.text())
    })
    .await?;
    for api in &apis {
        wait_until("the new feature level", SERVES_WITHIN, || async {
            match api.cluster().await {
                Ok(view) if view.feature_level == level => Ok(()),
                other => Err(format!("{other:?}")),
            }
        })
        .await?;
    }
    say(&format!("finalized at feature level {level}"));
    Ok(level)
}

async fn shows(api: &Api, channel: &ChannelRef, seq: u64) -> Result<(), String> {
    match Box::pin(api.messages(channel, "consistency=stale&limit=1")).await {
        Ok(newest) if newest.iter().any(|message| message.seq >= seq) => Ok(()),
        other => Err(format!("node {} shows {other:?}, not {seq}", api.node())),
    }
}
