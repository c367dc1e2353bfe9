//! `accord user delete`: starts the deletion of a user's data, and follows it.

use std::time::Duration;

use accord_raft::nodes_named;
use reqwest::Method;
use serde::Deserialize;
use serde_json::Value;
use uuid::Uuid;

use super::path_of;
use crate::directory::confirm_deletion;
use crate::error::Error;
use crate::http::Request;
use crate::nodes::Nodes;
use crate::output::Output;
use crate::output::counted;
use crate::output::printable;
use crate::people::parse_user;
use crate::progress::StatusLine;

const POLL_INTERVAL: Duration = Duration::from_millis(500);

#[derive(Debug, clap::Args)]
pub struct Options {
    /// The user's name
    #[arg(value_parser = parse_user)]
    name: String,
    /// Delete without asking
    #[arg(long)]
    yes: bool,
    /// Wait until every node has erased the data, and show the progress
    #[arg(long)]
    wait: bool,
    /// Start nothing, and show the user's last deletion
    #[arg(long, conflicts_with = "yes")]
    status: bool,
}

#[derive(Deserialize)]
struct Deletion {
    #[serde(flatten)]
    state: State,
    messages: u64,
    reactions: u64,
    scheduled: u64,
    jobs: u64,
    #[serde(default)]
    unreadable_channels: Vec<Unreadable>,
}

#[derive(Deserialize)]
struct Unreadable {
    id: Uuid,
    name: String,
}

#[derive(Deserialize, PartialEq, Eq)]
#[serde(tag = "state", rename_all = "snake_case")]
enum State {
    Queued {
        ahead: u64,
    },
    Deleting {
        channels_scanned: u64,
        channels: u64,
    },
    Erasing {
        nodes_down: Vec<u64>,
    },
    Done,
}

pub async fn run(nodes: &Nodes, output: Output, options: Options) -> Result<(), Error> {
    let path = path_of(&options.name);
    let progress = Request::get(format!("{path}/deletion"));
    if !options.yes && !options.status {
        let what = format!("the data of the user \"{}\" in all servers", options.name);
        confirm_deletion(&what)?;
    }
    let first = match options.status {
        true => &progress,
        false => &Request::write(Method::DELETE, path),
    };
    let mut json: Value = nodes.fetch(first).await?.into_body();
    let mut line = StatusLine::new();
    loop {
        let deletion = Deletion::deserialize(&json)?;
        if deletion.state == State::Done || !options.wait {
            line.clear();
            return output.print(&json, || deletion.describe());
        }
        line.show(deletion.describe(), None);
        accord_raft::pause(POLL_INTERVAL).await;
        json = nodes.fetch(&progress).await?.into_body();
    }
}

impl Deletion {
    fn describe(&self) -> String {
        let channels = self.unreadable_channels.iter();
        let names: Vec<String> = channels
            .map(|it| format!("{:?} ({})", it.name, it.id))
            .collect();
        match names.is_empty() {
            true => self.describe_state(),
            false => printable(&format!(
                "{} It cannot finish until these channels are readable or deleted: {}.",
                self.describe_state(),
                names.join(", ")
            )),
        }
    }

    fn describe_state(&self) -> String {
        let removed = format!(
            "{}, {}, {} and {}",
            counted(self.messages, "message"),
            counted(self.reactions, "reaction"),
            counted(self.scheduled, "scheduled message"),
            counted(self.jobs, "job")
        );
        match &self.state {
            State::Queued { ahead } => {
                format!("Queued behind {}.", counted(*ahead, "other deletion"))
            }
            State::Deleting {
                channels_scanned,
                channels,
            } => {
                let all = counted(*channels, "channel");
                format!("Deleting: scanned {channels_scanned} of {all}.")
            }
            State::Erasing { nodes_down } if nodes_down.is_empty() => {
                format!("Deleted {removed}. Erasing.")
            }
            State::Erasing { nodes_down } => {
                format!(
                    "Deleted. The erasure waits for {} to return.",
                    nodes_named(nodes_down)
                )
            }
            State::Done => format!("Deleted and erased {removed}."),
        }
    }
}
