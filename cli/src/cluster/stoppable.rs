//! `accord cluster stoppable`: asks whether a node can stop, or waits until it can.

use std::time::Duration;
use std::time::Instant;

use serde::Deserialize;
use serde::Serialize;

use super::counted;
use crate::error::Error;
use crate::error::Problem;
use crate::http::Request;
use crate::nodes::Nodes;
use crate::output::Output;
use crate::output::printable;
use crate::progress::StatusLine;

const POLL_INTERVAL: Duration = Duration::from_millis(500);

#[derive(Debug, clap::Args)]
pub struct Options {
    /// The node's id [default: the only node in --urls]
    #[arg(long, value_name = "ID")]
    node: Option<u64>,
    /// Wait until the node can stop, and show why it is needed
    #[arg(long)]
    wait: bool,
    /// Wait at least this long, so that a load balancer can stop using the node meanwhile
    #[arg(long, value_name = "TIME", requires = "wait", value_parser = humantime::parse_duration)]
    at_least: Option<Duration>,
}

#[derive(Debug, Deserialize, Serialize)]
struct Stoppable {
    stoppable: bool,
    node: u64,
    small_groups: u64,
}

#[derive(Debug, Serialize)]
struct Refusal<'a> {
    stoppable: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    node: Option<u64>,
    /// Null if the check could not finish.
    groups: Option<u64>,
    reason: &'a str,
}

pub async fn run(nodes: &Nodes, output: Output, options: Options) -> Result<(), Error> {
    let request = Request::get(match options.node {
        Some(node) => format!("stoppable?node={node}"),
        None if nodes.all().len() == 1 => "stoppable".to_owned(),
        None => return Err(Error::Input("specify the node with --node".to_owned())),
    });
    let (mut line, began) = (StatusLine::new(), Instant::now());
    let found = loop {
        match ask(nodes, &request).await? {
            Ok(found) if began.elapsed() >= options.at_least.unwrap_or_default() => break found,
            Ok(_) => {}
            Err(needed) if options.wait => line.show(printable(&needed.detail), None),
            Err(needed) => {
                if output.is_json {
                    let refusal = Refusal {
                        stoppable: false,
                        node: options.node,
                        groups: needed.groups,
                        reason: &needed.detail,
                    };
                    // The exit code must report the refusal even if the output is closed.
                    let _ = output.print(&refusal, String::new);
                }
                return Err(Error::Rejected(needed));
            }
        }
        accord_raft::pause(POLL_INTERVAL).await;
    };
    line.clear();
    output.print(&found, || match found.small_groups {
        0 => format!("Node {} can stop.", found.node),
        small => format!(
            "Node {} can stop. That takes the majority from {} of one or two replicas.",
            found.node,
            counted(small, "group")
        ),
    })
}

/// Returns the first node's verdict. The inner error is a refusal, which is no reason to ask another node.
async fn ask(nodes: &Nodes, request: &Request) -> Result<Result<Stoppable, Problem>, Error> {
    let mut retry = nodes.retry();
    loop {
        match nodes.current().fetch(request).await {
            Ok(response) => return Ok(Ok(response.into_body())),
            Err(Error::Rejected(problem)) if problem.kind == "/problems/not-stoppable" => {
                return Ok(Err(problem));
            }
            Err(error) => retry.wait_after(error).await?,
        }
    }
}
