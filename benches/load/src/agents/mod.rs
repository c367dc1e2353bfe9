//! The cost of workers' jobs: the delay of a claim, many answers that stream at once, and many jobs that wait.
//!
//! Each measurement has a cluster of its own, with one server and one streaming worker agent.

mod claiming;
mod streaming;
mod waiting;

use std::path::PathBuf;
use std::time::Duration;

use accord_jepsen::run::Say;
use accord_jepsen::{Api, ChannelRef, Cluster, ClusterOptions, post_until_acknowledged};
use futures_util::{StreamExt, TryStreamExt, stream};
use serde::Deserialize;
use serde_json::{Value, json};

use crate::channels::usage::cpu_time;
use crate::links::{Failure, SOON};

const AGENT: &str = "work";
const USER: &str = "ann";
const NODES: u64 = 3;
/// Below the timeout of a request.
const CLAIM_WAIT_MS: u64 = 10_000;
/// So long that no lease expires while a measurement is prepared.
const LEASE_MS: u64 = 600_000;
/// The number of requests in flight while a measurement is prepared.
const REQUESTS_MAX: usize = 64;

/// A count of 0 leaves its measurement out.
#[derive(Debug, Clone)]
pub struct Settings {
    pub commands: usize,
    pub answers: usize,
    pub tokens_per_second: u32,
    pub waiting_jobs: usize,
    /// The length of each answer, and the time for which the waiting jobs are watched.
    pub period: Duration,
    pub binary: PathBuf,
}

/// A running cluster with the agent.
struct Site {
    cluster: Cluster,
    apis: Vec<Api>,
    server: String,
}

/// The response to a claim.
#[derive(Deserialize)]
struct Claim {
    job: String,
    channel: String,
    lease: String,
    input: Option<Value>,
}

/// Returns whether all channels with waiting jobs hibernated. A wrong text or a refused request is an error.
pub async fn run(settings: &Settings, say: Say<'_>) -> Result<bool, Failure> {
    if settings.commands > 0 {
        Box::pin(claiming::run(&Site::start(settings).await?, settings, say)).await?;
    }
    if settings.answers > 0 {
        Box::pin(streaming::run(&Site::start(settings).await?, settings, say)).await?;
    }
    if settings.waiting_jobs == 0 {
        return Ok(true);
    }
    Box::pin(waiting::run(&Site::start(settings).await?, settings, say)).await
}

impl Site {
    async fn start(settings: &Settings) -> Result<Self, Failure> {
        let options = ClusterOptions {
            binary: Some(settings.binary.clone()),
            ..ClusterOptions::new(NODES)
        };
        let cluster = Box::pin(Cluster::start(options)).await?;
        let apis = cluster.apis(&cluster.ids());
        let api = apis[0].retrying();
        let server = api.create_server("agents").await?.id;
        let target = format!("/api/servers/{server}/agents/{AGENT}");
        let definition = json!({"kind": "worker", "reply": "stream"}).to_string();
        let headers = [("content-type", "application/json")];
        let response = api.send("PUT", &target, &headers, definition).await?;
        if response.status != 200 {
            return Err(format!("cannot add an agent: {}", response.text()).into());
        }
        Ok(Self {
            cluster,
            apis,
            server,
        })
    }

    /// Returns each node in turn.
    fn api(&self, number: usize) -> &Api {
        &self.apis[number % self.apis.len()]
    }

    fn channel(&self, id: &str) -> ChannelRef {
        ChannelRef {
            server: self.server.clone(),
            channel: id.to_owned(),
        }
    }

    async fn create_channel(&self, number: usize) -> Result<ChannelRef, Failure> {
        let name = format!("channel-{number}");
        let api = self.api(number).retrying();
        let created = api.create_channel(&self.server, &name).await?;
        Ok(self.channel(&created.id))
    }

    /// Creates a channel with a command, and claims a job. Concurrent callers may get each other's jobs.
    async fn start_job(&self, number: usize) -> Result<Claim, Failure> {
        let (channel, text) = (self.create_channel(number).await?, format!("/{AGENT} go"));
        post_until_acknowledged(&self.apis, &channel, USER, &text, "command", SOON).await?;
        self.claim(self.api(number)).await
    }

    async fn claim(&self, api: &Api) -> Result<Claim, Failure> {
        let target = format!("/api/servers/{}/agents/{AGENT}/claim", self.server);
        let body = json!({"wait_ms": CLAIM_WAIT_MS, "lease_ms": LEASE_MS});
        let response = api.post_json(&target, &body, &[]).await?;
        match response.status {
            200 => Ok(response.json()?),
            status => Err(format!("a claim got {status}: {}", response.text()).into()),
        }
    }

    async fn act(
        &self,
        api: &Api,
        claim: &Claim,
        action: &str,
        body: Value,
    ) -> Result<Value, Failure> {
        let channel = self.channel(&claim.channel);
        let target = format!("{}/jobs/{}/{action}", channel.path(), claim.job);
        let headers = [("accord-lease", claim.lease.as_str())];
        let response = api.post_json(&target, &body, &headers).await?;
        match response.status {
            200 => Ok(response.json()?),
            status => Err(format!("{action} got {status}: {}", response.text()).into()),
        }
    }

    /// Returns the CPU time that all nodes have used so far.
    fn cpu_time(&self) -> Result<Duration, Failure> {
        let nodes = self.cluster.ids().into_iter();
        let pids = nodes.filter_map(|node| self.cluster.pid(node));
        Ok(pids.map(cpu_time).sum::<Result<_, _>>()?)
    }
}

/// Runs a task for each number below `count`, a few at a time.
async fn prepare<T>(
    count: usize,
    task: impl AsyncFn(usize) -> Result<T, Failure>,
) -> Result<Vec<T>, Failure> {
    let tasks = stream::iter(0..count).map(|number| task(number));
    tasks.buffer_unordered(REQUESTS_MAX).try_collect().await
}
