//! `accord import`: validates a file, finds the records that are already in the channel, and posts the rest.
//!
//! The channel itself records the progress. An import can therefore resume from any machine, even after its
//! idempotency keys have expired.

mod csv;
mod file;
mod json;
mod pipeline;
mod plan;
mod record;
mod slack;
pub mod time;

use std::path::PathBuf;

use serde::Serialize;
use uuid::Uuid;

use super::channel::Channel;
use super::channel::ChannelName;
use super::error::Error;
use super::message::Message;
use super::nodes::Nodes;
use super::output::Output;
use super::output::note;
use crate::agents::command;
use plan::Plan;
use record::Record;

#[derive(Debug, clap::Args)]
pub struct Options {
    #[command(flatten)]
    channel: ChannelName,
    /// JSON lines, a JSON array or CSV, with "username" and "message"; - is standard input
    file: PathBuf,
    /// The author of messages that have none
    #[arg(long, value_name = "NAME")]
    user: Option<String>,
    /// Append to a channel that is in use, after this message; posts one message at a time
    #[arg(long, value_name = "SEQ")]
    after: Option<u64>,
    /// Keep the messages' timestamps; needs the rights manage and impersonate
    #[arg(long)]
    keep_times: bool,
    /// Validate the file without writing anything
    #[arg(long)]
    dry_run: bool,
}

#[derive(Serialize)]
struct Summary {
    imported: usize,
    already_present: usize,
    without_text: usize,
    dry_run: bool,
}

pub async fn run(nodes: &Nodes, output: Output, options: Options) -> Result<(), Error> {
    let contents = file::read(&options.file, options.user.as_deref(), options.keep_times);
    let mut contents =
        contents.map_err(|error| error.context(options.file.display().to_string()))?;
    let channel = options.channel.resolve(nodes).await?;
    escape_commands(&mut contents.records);
    let plan = Plan::new(&channel, &contents.records, options.after).await?;
    preflight(&channel, &plan).await?;
    let summary = Summary {
        imported: plan.pending.len(),
        already_present: contents.records.len() - plan.pending.len(),
        without_text: contents.without_text,
        dry_run: options.dry_run,
    };
    if !options.dry_run {
        pipeline::write(&channel, plan).await?;
    }
    output.print(&summary, || summary.to_text())
}

/// Prefixes commands with a space, so that an imported `/ask` does not call its agent again. Every `/word` is
/// escaped, because the configured agents may differ between nodes and between runs.
fn escape_commands(records: &mut [Record]) {
    let mut count = 0;
    for record in records {
        if command::parse_command(&record.message).is_some() {
            record.message.insert(0, ' ');
            count += 1;
        }
    }
    if count > 0 {
        note(&format!(
            "texts that look like commands get a leading space, so that they call no agent ({count} in the file)"
        ));
    }
}

/// Runs the checks that only the cluster can make: the size limit, the right to post as several users, and
/// the range of timestamps.
async fn preflight(channel: &Channel<'_>, plan: &Plan<'_>) -> Result<(), Error> {
    let mut pending = plan.pending.iter().map(|index| &plan.records[*index]);
    let Some(first) = pending.clone().next() else {
        return Ok(());
    };
    let longest = pending
        .clone()
        .max_by_key(|record| record.size())
        .unwrap_or(first);
    let newer = pending.clone().find(|record| record.needs_changes());
    if newer.is_some() {
        channel.require_changes().await?;
    }
    if first.timestamp.is_some() {
        time::check_start(first, channel.head().await?.newest_ms)?;
    }
    let other_author = pending.find(|record| record.username != longest.username);
    for record in std::iter::once(longest).chain(other_author).chain(newer) {
        // No channel has this head, so a valid post gets a 412 and is not written.
        let request = channel
            .post_request(&Uuid::now_v7().to_string(), &record.post())
            .header("if-match", format!("\"{}\"", u64::MAX));
        match channel.nodes.fetch::<Message>(&request).await {
            Err(error) if error.status() == Some(412) => {}
            Err(error) => return Err(error.context(record.location.to_string())),
            Ok(_) => return Err(Error::Protocol("If-Match was ignored".to_owned())),
        }
    }
    Ok(())
}

impl Summary {
    fn to_text(&self) -> String {
        let verb = if self.dry_run {
            "Would import"
        } else {
            "Imported"
        };
        let noun = if self.imported == 1 {
            "message"
        } else {
            "messages"
        };
        let mut text = format!("{verb} {} {noun}", self.imported);
        if self.already_present > 0 {
            text += &format!("; {} already in the channel", self.already_present);
        }
        if self.without_text > 0 {
            text += &format!("; {} without text skipped", self.without_text);
        }
        text + "."
    }
}
