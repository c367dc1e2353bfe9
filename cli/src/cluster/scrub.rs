//! `accord cluster scrub`: verifies all data now, and waits for the repairs.

use std::time::Duration;

use reqwest::Method;

use super::counted;
use super::view::Member;
use super::view::NodeScrub;
use super::view::Scrubs;
use super::view::View;
use crate::error::Error;
use crate::http::Request;
use crate::nodes::Nodes;
use crate::output::Output;
use crate::output::note;
use crate::output::printable;
use crate::progress::StatusLine;

const POLL_INTERVAL: Duration = Duration::from_millis(500);

#[derive(Debug, clap::Args)]
pub struct Options {
    /// Wait until all data is verified and repaired, and show the progress
    #[arg(long)]
    wait: bool,
}

pub async fn run(nodes: &Nodes, output: Output, options: Options) -> Result<(), Error> {
    let request = Request::write(Method::POST, "api/cluster/scrub");
    let begun: Scrubs = nodes.fetch(&request).await?.into_body();
    if !options.wait {
        let count = counted(begun.scrubs_pending, "node");
        return output.print(&begun, || {
            format!("A scrub has begun on {count}. `accord status` shows its result.")
        });
    }
    let (view, scrubs) = wait(nodes).await?;
    let printed = output.print(&scrubs, || summary(scrubs, view.nodes.iter()));
    let missed = missed(&view);
    if missed.is_empty() && scrubs.replicas_damaged + scrubs.replicas_diverged == 0 {
        return printed;
    }
    view.problems.iter().for_each(|it| note(&printable(it)));
    for node in missed {
        note(&format!(
            "node {node} is down, and scrubs its data when it returns"
        ));
    }
    Err(Error::Degraded)
}

/// Returns the nodes that are down for another reason than a repair.
fn missed(view: &View) -> Vec<u64> {
    let is_missed = |member: &&Member| member.scrub.is_none() && !member.is("joining");
    let missed = view.nodes.iter().filter(is_missed);
    missed.map(|member| member.id).collect()
}

/// Waits until no work is left that the nodes can do by themselves.
async fn wait(nodes: &Nodes) -> Result<(View, Scrubs), Error> {
    let mut line = StatusLine::new();
    loop {
        let view: View = nodes.fetch(&View::request()).await?.into_body();
        // A node that has just restarted knows nothing of its peers yet.
        if let Some(scrubs) = view.scrubs.filter(|_| view.directory.leader.is_some()) {
            // A repair can need a node that is down.
            let is_stuck = scrubs.channels_without_copy > 0 || !missed(&view).is_empty();
            if scrubs.scrubs_pending == 0 && (scrubs.replicas_damaged == 0 || is_stuck) {
                return Ok((view, scrubs));
            }
            let (pending, damaged) = (
                counted(scrubs.scrubs_pending, "node"),
                counted(scrubs.replicas_damaged, "replica"),
            );
            line.show(format!("{pending} scrubbing, {damaged} to repair"), None);
        }
        accord_raft::pause(POLL_INTERVAL).await;
    }
}

/// Describes the last scrub, the damage and the repairs.
pub fn summary<'a>(scrubs: Scrubs, members: impl Iterator<Item = &'a Member>) -> String {
    let nodes: Vec<_> = members.filter_map(|member| member.scrub).collect();
    let total = |count: fn(&NodeScrub) -> u64| nodes.iter().map(count).sum();
    let last = scrubs
        .last_scrub
        .map_or_else(|| "none yet".to_owned(), accord_raft::utc);
    let mut text = format!("Last scrub: {last}.");
    if scrubs.scrubs_pending > 0 {
        text += &format!(" Scrubbing on {}.", counted(scrubs.scrubs_pending, "node"));
    }
    for (label, files, replicas) in [
        (
            "Damaged",
            total(|it| it.files_damaged),
            scrubs.replicas_damaged,
        ),
        (
            "Repaired so far",
            total(|it| it.files_repaired),
            total(|it| it.replicas_repaired),
        ),
    ] {
        if files + replicas > 0 {
            text += &format!(
                " {label}: {}, {}.",
                counted(files, "file"),
                counted(replicas, "replica")
            );
        }
    }
    if scrubs.replicas_diverged > 0 {
        text += &format!(
            " Replicas differ in {}.",
            counted(scrubs.replicas_diverged, "group")
        );
    }
    text
}
