//! `accord cluster remove`, `drain`, `undrain`, `replication` and `rebalance`.

use reqwest::Method;
use serde::Deserialize;
use serde::Serialize;
use serde_json::json;

use super::counted;
use super::goal::Goal;
use super::wait;
use crate::error::Error;
use crate::http::Request;
use crate::nodes::Nodes;
use crate::output::Output;

#[derive(Clone, Copy, Debug, clap::Args)]
pub struct Mode {
    /// Check the change and show its effect, without making it
    #[arg(long, conflicts_with = "wait")]
    pub dry_run: bool,
    /// Wait until the change is complete, and show its progress
    #[arg(long)]
    pub wait: bool,
}

#[derive(Debug, clap::Args)]
pub struct NodeOptions {
    /// The node's id
    #[arg(value_name = "ID")]
    node: u64,
    #[command(flatten)]
    mode: Mode,
}

#[derive(Debug, clap::Args)]
pub struct ReplicationOptions {
    /// The number of replicas of each channel
    replicas: u64,
    #[command(flatten)]
    mode: Mode,
}

/// A change, and the words that describe it.
struct Change {
    request: Request,
    goal: Goal,
    /// The end of the sentence "Would …".
    planned: String,
    accepted: String,
}

#[derive(Deserialize, Serialize)]
struct Accepted {
    #[serde(skip_deserializing)]
    dry_run: bool,
    moves: u64,
    #[serde(default, skip_serializing)]
    applied: u64,
}

pub async fn remove(nodes: &Nodes, output: Output, options: NodeOptions) -> Result<(), Error> {
    let NodeOptions { node, mode } = options;
    let change = Change {
        request: mode.request(Method::DELETE, &format!("nodes/{node}")),
        goal: Goal::Gone(node),
        planned: format!("remove node {node}"),
        accepted: format!("Removing node {node}"),
    };
    change.make(nodes, output, mode).await
}

pub async fn drain(nodes: &Nodes, output: Output, options: NodeOptions) -> Result<(), Error> {
    let NodeOptions { node, mode } = options;
    let change = Change {
        request: mode.request(Method::PUT, &format!("nodes/{node}/drain")),
        goal: Goal::Drained(node),
        planned: format!("drain node {node}"),
        accepted: format!("Draining node {node}"),
    };
    change.make(nodes, output, mode).await
}

pub async fn undrain(nodes: &Nodes, output: Output, options: NodeOptions) -> Result<(), Error> {
    let NodeOptions { node, mode } = options;
    let change = Change {
        request: mode.request(Method::DELETE, &format!("nodes/{node}/drain")),
        goal: Goal::Active(node),
        planned: format!("return node {node} to service"),
        accepted: format!("Returning node {node} to service"),
    };
    change.make(nodes, output, mode).await
}

pub async fn replication(
    nodes: &Nodes,
    output: Output,
    options: ReplicationOptions,
) -> Result<(), Error> {
    let ReplicationOptions { replicas, mode } = options;
    let request = mode.request(Method::PUT, "replication");
    let each = format!("{} of each channel", counted(replicas, "replica"));
    let change = Change {
        request: request.json(&json!({ "replicas": replicas })),
        goal: Goal::Moved,
        planned: format!("change to {each}"),
        accepted: format!("Changing to {each}"),
    };
    change.make(nodes, output, mode).await
}

pub async fn rebalance(nodes: &Nodes, output: Output, mode: Mode) -> Result<(), Error> {
    let change = Change {
        request: mode.request(Method::POST, "rebalance"),
        goal: Goal::Moved,
        planned: "rebalance the replicas".to_owned(),
        accepted: "Rebalancing the replicas".to_owned(),
    };
    change.make(nodes, output, mode).await
}

impl Mode {
    /// Creates a write to a path below `/api/cluster`. All its retries have the same idempotency key.
    pub fn request(self, method: Method, path: &str) -> Request {
        let query = if self.dry_run { "?dry_run=true" } else { "" };
        Request::write(method, format!("api/cluster/{path}{query}"))
    }
}

impl Change {
    async fn make(self, nodes: &Nodes, output: Output, mode: Mode) -> Result<(), Error> {
        // A node may exit right after it has accepted its own removal, so find the other nodes first.
        let watch = wait::Watch::begin_if(mode.wait, nodes).await?;
        let mut accepted: Accepted = nodes.fetch(&self.request).await?.into_body();
        accepted.dry_run = mode.dry_run;
        let watch = watch.map(|watch| watch.after(accepted.applied));
        let moves = match accepted.moves {
            0 => String::new(),
            moves => format!(", with about {} to move", counted(moves, "channel")),
        };
        let printed = output.print(&accepted, || match mode.dry_run {
            true => format!("Would {}{moves}. Nothing was changed.", self.planned),
            false => format!("{}{moves}.", self.accepted),
        });
        wait::finish(watch, self.goal).await.and(printed)
    }
}
