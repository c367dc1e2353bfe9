//! `accord cluster add`: registers a node, and prints its configuration and the command that starts it.

use accord_common::config::node::host_of;
use accord_common::config::node::suggested_api_listen;
use reqwest::Method;
use serde::Deserialize;
use serde::Serialize;

use super::change::Mode;
use super::goal::Goal;
use super::wait;
use crate::error::Error;
use crate::nodes::Nodes;
use crate::output::Output;
use crate::output::printable;

#[derive(Debug, clap::Args)]
pub struct Options {
    #[command(flatten)]
    node: NewNode,
    #[command(flatten)]
    mode: Mode,
}

#[derive(Debug, clap::Args, Serialize)]
struct NewNode {
    /// The address that clients connect to
    #[arg(long, value_name = "HOST:PORT")]
    api: String,
    /// The address that the other nodes connect to
    #[arg(long, value_name = "HOST:PORT")]
    peer: String,
    /// The node's id [default: the highest id ever used, plus one]
    #[arg(long)]
    #[serde(skip_serializing_if = "Option::is_none")]
    id: Option<u64>,
    /// The node's failure domain, such as a rack or an availability zone
    #[arg(long)]
    #[serde(skip_serializing_if = "Option::is_none")]
    zone: Option<String>,
}

#[derive(Deserialize)]
struct Registered {
    id: u64,
    #[serde(default)]
    applied: u64,
}

#[derive(Serialize)]
struct Report {
    dry_run: bool,
    id: u64,
    /// The node's section of `cluster.toml`.
    section: String,
    command: String,
}

pub async fn run(nodes: &Nodes, output: Output, options: Options) -> Result<(), Error> {
    let Options { node, mode } = options;
    let watch = wait::Watch::begin_if(mode.wait, nodes).await?;
    let request = mode.request(Method::POST, "nodes").json(&node);
    let Registered { id, applied } = nodes.fetch(&request).await?.into_body();
    let watch = watch.map(|watch| watch.after(applied));
    let report = Report {
        dry_run: mode.dry_run,
        id,
        section: node.section(id),
        command: format!("accord serve --config cluster.toml --node {id} --join"),
    };
    let printed = output.print(&report, || report.to_text(&node));
    wait::finish(watch, Goal::Active(id)).await.and(printed)
}

impl NewNode {
    fn init_command(&self, id: u64) -> String {
        let [api, peer] =
            [&self.api, &self.peer].map(|address| address.rsplit(':').next().unwrap_or_default());
        format!(
            "accord init --hosts {} --join {id} --api-port {api} --peer-port {peer} --config cluster/MEMBER/cluster.toml",
            host_of(&self.api)
        )
    }

    fn section(&self, id: u64) -> String {
        let line = |key: &str, value: &str| format!("{key} = {}\n", toml::Value::from(value));
        let mut text = format!("[[node]]\nid = {id}\n");
        text += &line("api", &self.api);
        text.extend(suggested_api_listen(&self.api).map(|address| line("api_listen", &address)));
        text += &line("peer", &self.peer);
        text += &line("data_dir", &format!("data/node-{id}"));
        text.extend(self.zone.iter().map(|zone| line("zone", zone)));
        text
    }
}

impl Report {
    fn to_text(&self, node: &NewNode) -> String {
        let Report { id, command, .. } = self;
        if self.dry_run {
            return format!("Would add node {id}. Nothing was changed.");
        }
        let init = node.init_command(*id);
        let init = printable(&init);
        let section: Vec<_> = self.section.lines().map(printable).collect();
        format!(
            "Added node {id}. If `accord init --hosts` created the cluster, this writes the node's folder from a \
             member's:\n\n  \
             {init}\n\n\
             Otherwise, copy a member's cluster.toml to the machine, with the files that it names, such as \
             token.secret and ca.pem. Append:\n\n{}\n\n\
             This data_dir is relative to the node's working directory. For a service, change it to an absolute path.\n\
             If the cluster uses TLS, `accord cert new --node {id}` issues its certificate. Then start it:\n\n  \
             {command}\n\n\
             When it is active, `accord cluster rebalance` moves existing replicas to it.",
            section.join("\n")
        )
    }
}
