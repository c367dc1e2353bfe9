//! `accord status`: combines the nodes' views of the cluster into one table.

use futures_util::future::join_all;
use serde::Deserialize;
use serde::Serialize;
use serde::de::IgnoredAny;

use super::error::Error;
use super::http::Node;
use super::http::Request;
use super::nodes::Nodes;
use super::nodes::none_reachable;
use super::output::Output;
use super::output::note;
use super::output::printable;
use super::output::table;

/// The response to `GET /api/cluster`, and the node's readiness.
#[derive(Deserialize)]
struct View {
    cluster: String,
    node: u64,
    nodes: Vec<Member>,
    groups: Groups,
    directory: Directory,
    problems: Vec<String>,
    #[serde(skip)]
    is_ready: bool,
}

#[derive(Clone, Deserialize, Serialize)]
struct Member {
    id: u64,
    api: Option<String>,
    zone: Option<String>,
    up: bool,
}

#[derive(Clone, Copy, Deserialize, Serialize)]
struct Groups {
    open: u64,
    leading: u64,
}

#[derive(Deserialize)]
struct Directory {
    leader: Option<u64>,
}

#[derive(Serialize)]
struct Report<'a> {
    cluster: &'a str,
    health: &'static str,
    directory_leader: Option<u64>,
    nodes: Vec<Row<'a>>,
    problems: Vec<&'a String>,
}

/// A row of the table. `ready` and `groups` are known only for nodes that responded.
#[derive(Serialize)]
struct Row<'a> {
    #[serde(flatten)]
    member: &'a Member,
    ready: Option<bool>,
    groups: Option<Groups>,
}

pub async fn run(nodes: &Nodes, output: Output) -> Result<(), Error> {
    let views = fetch_views(nodes).await?;
    // Prefer a ready node: a partitioned one reports all others as down.
    let best = views.iter().find(|view| view.is_ready).unwrap_or(&views[0]);
    let problems: Vec<_> = views.iter().flat_map(|view| &view.problems).collect();
    let (health, verdict) = if !best.is_ready {
        (
            "unavailable",
            Err(Error::Unavailable("no node is ready".to_owned())),
        )
    } else if problems.is_empty() && best.nodes.iter().all(|member| member.up) {
        ("healthy", Ok(()))
    } else {
        ("degraded", Err(Error::Degraded))
    };
    let rows = best.nodes.iter().map(|member| {
        let own = views.iter().find(|view| view.node == member.id);
        Row {
            member,
            ready: own.map(|view| view.is_ready),
            groups: own.map(|view| view.groups),
        }
    });
    let report = Report {
        cluster: &best.cluster,
        health,
        directory_leader: best.directory.leader,
        nodes: rows.collect(),
        problems,
    };
    let printed = output.print(&report, || report.to_text());
    verdict.and(printed)
}

/// Returns at least one view. Does not retry, because the command reports the current state.
async fn fetch_views(nodes: &Nodes) -> Result<Vec<View>, Error> {
    let responses = join_all(nodes.all().iter().map(fetch_view)).await;
    let mut views = Vec::new();
    let mut failure = none_reachable();
    for (node, response) in nodes.all().iter().zip(responses) {
        match response {
            Ok(view) => views.push(view),
            Err(error) if matches!(error.status(), Some(401 | 403)) => return Err(error),
            Err(error) => {
                note(&format!("{}: {error}", node.url));
                if !matches!(error, Error::Unreachable(_)) {
                    failure = Error::Unavailable("no node reported its status".to_owned());
                }
            }
        }
    }
    if views.is_empty() {
        Err(failure)
    } else {
        Ok(views)
    }
}

async fn fetch_view(node: &Node) -> Result<View, Error> {
    let mut view: View = node.fetch(&Request::get("api/cluster")).await?.into_body();
    // The texts say "this node", so add its id.
    for problem in &mut view.problems {
        *problem = format!("node {}: {problem}", view.node);
    }
    match node.fetch::<IgnoredAny>(&Request::get("readyz")).await {
        Ok(_) => view.is_ready = true,
        Err(error) => view
            .problems
            .push(format!("node {} is not ready: {error}", view.node)),
    }
    Ok(view)
}

impl Report<'_> {
    fn to_text(&self) -> String {
        let header = [
            "NODE",
            "STATE",
            "ADDRESS",
            "GROUPS AWAKE",
            "LEADING",
            "ZONE",
        ];
        let nodes = table(header, self.nodes.iter().map(Row::cells));
        let mut text = format!(
            "Cluster \"{}\" is {}.\n\n{nodes}",
            printable(self.cluster),
            self.health
        );
        if !self.problems.is_empty() {
            text.push_str("\n\nProblems:");
            text.extend(
                self.problems
                    .iter()
                    .map(|problem| format!("\n- {}", printable(problem))),
            );
        }
        text
    }
}

impl Row<'_> {
    fn cells(&self) -> [String; 6] {
        let state = match (self.ready, self.member.up) {
            (Some(true), _) => "ready",
            (Some(false), _) => "not ready",
            (None, true) => "up",
            (None, false) => "down",
        };
        [
            self.member.id.to_string(),
            state.to_owned(),
            or_dash(self.member.api.as_ref()),
            or_dash(self.groups.map(|groups| groups.open)),
            or_dash(self.groups.map(|groups| groups.leading)),
            or_dash(self.member.zone.as_ref()),
        ]
    }
}

fn or_dash(value: Option<impl ToString>) -> String {
    value.map_or_else(|| "-".to_owned(), |value| value.to_string())
}
