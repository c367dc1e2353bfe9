//! `accord import`: validates a file, finds the records that are already in the channel, and posts the rest.
//!
//! The channel itself records the progress. An import can therefore resume from any machine, even after its
//! idempotency keys have expired.
//!
//! Invariant: every record is imported as it is, or has a [`Remark`], or fails the import before its first write.

mod apps;
mod archive;
mod bans;
mod builder;
mod changes;
mod csv;
mod destination;
mod export_file;
mod fields;
mod file;
mod json;
mod members;
mod number;
mod order;
mod parts;
mod pass;
mod pipeline;
mod plan;
mod preflight;
mod present;
mod record;
mod references;
mod report;
mod retention;
mod slack;
mod state;
pub mod time;
mod workspace;

use std::path::Path;
use std::path::PathBuf;

use super::channel::Channel;
use super::directory::List;
use super::error::Error;
use super::nodes::Nodes;
use super::output::Output;
use builder::Settings;
use export_file::Export;
use file::Input;
use pass::Pass;
use record::Contents;
use report::Remark;
use report::Report;

#[derive(Debug, clap::Args)]
#[command(override_usage = "accord import [OPTIONS] <SERVER> [CHANNEL] <FILE>")]
pub struct Options {
    /// The server's name or id
    server: String,
    /// The channel's name or id; for an export, the default is each channel's own name
    // Without a channel, this is the file. clap can skip a positional argument only if no flag follows it.
    #[arg(required = false, required_unless_present = "file")]
    channel: PathBuf,
    /// An export, Slack's ZIP file or folder, or JSON or CSV with "username" and "message"; - is standard input
    file: Option<PathBuf>,
    /// The author of messages that have none
    #[arg(long, value_name = "NAME")]
    user: Option<String>,
    /// Append to a channel that is in use, after this message; posts one message at a time
    #[arg(long, value_name = "SEQ")]
    after: Option<u64>,
    /// Keep the messages' timestamps; needs the rights manage and impersonate
    #[arg(long)]
    keep_times: bool,
    /// Recover a deleted channel or server without its retention policy
    #[arg(long)]
    skip_retention: bool,
    /// The name or id of the chat to import from the export of a whole Telegram account
    #[arg(long, value_name = "NAME")]
    chat: Option<String>,
    /// Validate the file without writing anything
    #[arg(long)]
    dry_run: bool,
}

pub async fn run(nodes: &Nodes, output: Output, options: Options) -> Result<(), Error> {
    let input = file::read(options.path(), options.settings());
    let report = match input.map_err(|error| options.in_file(error))? {
        Input::Messages(contents) => import_messages(nodes, &options, contents).await?,
        Input::Export(export) => import_export(nodes, &options, export).await?,
    };
    report.print(output, options.dry_run)
}

async fn import_messages(
    nodes: &Nodes,
    options: &Options,
    contents: Contents,
) -> Result<Report, Error> {
    let name = options.channel().ok_or_else(|| {
        let cause =
            "only an export of Accord or of a Slack workspace names its channels; put a channel before the file";
        options.in_file(Error::Input(cause.to_owned()))
    })?;
    let server = List::Servers.resolve(nodes, &options.server).await?;
    let id = List::Channels(server).resolve(nodes, &name).await?;
    let mut pass = Pass::new(nodes, options, !options.dry_run);
    let channel = Channel::new(nodes, server, id);
    pass.import_messages(&channel, contents).await?;
    Ok(pass.report)
}

async fn import_export(
    nodes: &Nodes,
    options: &Options,
    mut export: Export,
) -> Result<Report, Error> {
    let found = List::Servers.resolve(nodes, &options.server).await;
    let exported_server = export.server.take().filter(|_| options.file.is_none());
    let server = match exported_server {
        Some(_) => destination::optional(found)?,
        None => Some(found?),
    };
    let assignments = match options.channel() {
        Some(name) => vec![destination::assign_one(nodes, server, &export.channels, &name).await?],
        None => destination::assign_all(nodes, server, &export.channels, |_| true).await?,
    };
    if options.after.is_some() && assignments.len() > 1 {
        return Err(Error::Input(
            "--after applies to one channel; put its name before the file".to_owned(),
        ));
    }
    if let Some(private) = assignments.iter().find(|it| it.section.private) {
        private.check_support(nodes).await?;
    }
    destination::check_names(nodes, &assignments).await?;
    destination::check_agents(nodes, server, &assignments).await?;
    let mut pass = Pass::new(nodes, options, false);
    // A single channel is checked just before it is written.
    if options.dry_run || assignments.len() > 1 || server.is_none() {
        pass.import_channels(&mut export, server, &assignments)
            .await?;
    }
    if !options.dry_run {
        pass = Pass::new(nodes, options, true);
        match &exported_server {
            Some(section) => {
                pass.write_server(&mut export, section, server, &assignments)
                    .await?
            }
            None => {
                pass.import_channels(&mut export, server, &assignments)
                    .await?
            }
        }
    }
    // The remarks on the whole export may explain why a selected channel is empty.
    if options.file.is_none() || pass.report.imported + pass.report.already_present == 0 {
        pass.report.remarks.merge(export.remarks);
    }
    let skipped = pass.report.remarks.count(Remark::DirectInUse);
    pass.report.channels = (assignments.len() != 1).then(|| assignments.len() as u64 - skipped);
    Ok(pass.report)
}

impl Options {
    fn settings(&self) -> Settings<'_> {
        Settings {
            default_user: self.user.as_deref(),
            chat: self.chat.as_deref(),
            keeps_times: self.keep_times,
        }
    }

    fn path(&self) -> &Path {
        self.file.as_ref().unwrap_or(&self.channel)
    }

    fn channel(&self) -> Option<String> {
        self.file
            .as_ref()
            .map(|_| self.channel.display().to_string())
    }

    fn in_file(&self, error: Error) -> Error {
        error.context(self.path().display().to_string())
    }
}
