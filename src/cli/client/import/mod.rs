//! `accord import`: validates a file, finds the records that are already in the channel, and posts the rest.
//!
//! The channel itself records the progress. An import can therefore resume from any machine, even after its
//! idempotency keys have expired.
//!
//! Invariant: every record is imported as it is, or has a [`Remark`], or fails the import before its first write.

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
mod pipeline;
mod plan;
mod preflight;
mod record;
mod references;
mod report;
mod slack;
mod state;
pub mod time;

use std::collections::BTreeSet;
use std::path::Path;
use std::path::PathBuf;

use uuid::Uuid;

use super::channel::Channel;
use super::directory::List;
use super::error::Error;
use super::nodes::Nodes;
use super::output::Output;
use crate::agents::command;
use builder::Settings;
use destination::Assignment;
use export_file::Export;
use export_file::Loaded;
use file::Input;
use plan::Plan;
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
    /// An export, or JSON or CSV with "username" and "message"; - is standard input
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
    /// Validate the file without writing anything
    #[arg(long)]
    dry_run: bool,
}

/// One pass over the input, which either writes or only checks.
struct Pass<'a> {
    nodes: &'a Nodes,
    options: &'a Options,
    writes: bool,
    report: Report,
}

pub async fn run(nodes: &Nodes, output: Output, options: Options) -> Result<(), Error> {
    let settings = Settings {
        default_user: options.user.as_deref(),
        keeps_times: options.keep_times,
    };
    let input = file::read(options.path(), settings);
    let report = match input.map_err(|error| options.in_file(error))? {
        Input::Messages(contents) => import_messages(nodes, &options, contents).await?,
        Input::Export(export) => import_export(nodes, &options, export).await?,
    };
    report.print(output, options.dry_run)
}

async fn import_messages(
    nodes: &Nodes,
    options: &Options,
    mut contents: Contents,
) -> Result<Report, Error> {
    let name = options.channel().ok_or_else(|| {
        let cause =
            "only a file from `accord export` names its channels; put a channel before the file";
        options.in_file(Error::Input(cause.to_owned()))
    })?;
    let server = List::Servers.resolve(nodes, &options.server).await?;
    let id = List::Channels(server).resolve(nodes, &name).await?;
    let mut pass = Pass::new(nodes, options, !options.dry_run);
    let channel = Channel::new(nodes, server, id);
    escape_commands(&mut contents);
    let plan = Plan::new(&channel, &mut contents, options.after).await?;
    pass.import(&channel, plan, &BTreeSet::new()).await?;
    pass.report.remarks.merge(contents.remarks);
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
    let mut pass = Pass::new(nodes, options, false);
    // A single channel is checked just before it is written.
    if options.dry_run || assignments.len() > 1 || server.is_none() {
        pass.import_all(&mut export, server, &assignments).await?;
    }
    if !options.dry_run {
        let server = match (server, &exported_server) {
            (None, Some(section)) => {
                Some(destination::create(nodes, List::Servers, &options.server, section).await?)
            }
            _ => server,
        };
        if let Some((id, section)) = server.zip(exported_server.as_ref()) {
            destination::describe(nodes, &format!("{}/{id}", List::Servers.path()), section)
                .await?;
        }
        pass = Pass::new(nodes, options, true);
        pass.import_all(&mut export, server, &assignments).await?;
    }
    let sections = exported_server
        .iter()
        .chain(assignments.iter().map(|it| &it.section));
    for section in sections.filter(|section| section.retention.is_some()) {
        pass.report
            .remarks
            .add(Remark::Retention, section.location());
    }
    if options.file.is_none() {
        pass.report.remarks.merge(export.remarks);
    }
    let skipped = pass.report.remarks.count(Remark::DirectInUse);
    pass.report.channels = (assignments.len() != 1).then(|| assignments.len() as u64 - skipped);
    Ok(pass.report)
}

impl Options {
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

impl<'a> Pass<'a> {
    fn new(nodes: &'a Nodes, options: &'a Options, writes: bool) -> Pass<'a> {
        Pass {
            nodes,
            options,
            writes,
            report: Report::default(),
        }
    }

    async fn import_all(
        &mut self,
        export: &mut Export,
        server: Option<Uuid>,
        assignments: &[Assignment],
    ) -> Result<(), Error> {
        for assignment in assignments {
            let section = &assignment.section;
            let loaded = export.load(section, self.options.keep_times);
            let Loaded {
                mut contents,
                members,
                state,
            } = loaded.map_err(|error| self.options.in_file(error))?;
            escape_commands(&mut contents);
            let Some(server) = server.filter(|_| self.writes || assignment.existing.is_some())
            else {
                self.report.imported += contents.records.len() as u64;
                self.report.remarks.merge(contents.remarks);
                continue;
            };
            let imported = async {
                let channel = assignment.open(self.nodes, server).await?;
                let plan = Plan::new(&channel, &mut contents, self.options.after).await?;
                if section.direct && assignments.len() > 1 && plan.check_unused().is_err() {
                    self.report
                        .remarks
                        .add(Remark::DirectInUse, section.location());
                    return Ok(());
                }
                let (is_own, is_repeat) = (plan.is_prefix, plan.pending.is_empty());
                let guests = match is_own && section.private && !section.direct {
                    true => members::guests(&channel, &plan).await?,
                    false => BTreeSet::new(),
                };
                self.import(&channel, plan, &guests).await?;
                self.report.remarks.merge(contents.remarks);
                match state::missing(&channel, &state)
                    .await?
                    .filter(|it| is_own || it.is_empty())
                {
                    Some(missing) if self.writes => state::write(&channel, missing).await?,
                    Some(_) => {}
                    None => self.report.remarks.add(Remark::State, section.location()),
                }
                if section.direct {
                    return Ok(());
                }
                // A repeated import must not undo the removal of a member.
                let is_in_use =
                    !is_own || is_repeat && members::have_changed(&channel, &members).await?;
                if is_in_use && !members.is_empty() {
                    self.report.remarks.add(Remark::Members, section.location());
                } else if self.writes {
                    // Members join last, so that they have no unread messages.
                    members::add(&channel, &members).await?;
                }
                if is_own && self.writes {
                    destination::describe(self.nodes, &channel.path, section).await?;
                }
                Ok::<_, Error>(())
            };
            let context = format!("the channel \"{}\"", section.name);
            imported.await.map_err(|error| error.context(context))?;
        }
        Ok(())
    }

    async fn import(
        &mut self,
        channel: &Channel<'_>,
        plan: Plan<'_>,
        guests: &BTreeSet<String>,
    ) -> Result<(), Error> {
        plan.check_unused()?;
        self.report.imported += plan.pending.len() as u64;
        self.report.already_present += (plan.records.len() - plan.pending.len()) as u64;
        if !self.writes {
            return preflight::check(channel, &plan, guests).await;
        }
        let write = async {
            preflight::check(channel, &plan, &BTreeSet::new()).await?;
            pipeline::write(channel, plan).await
        };
        members::with_guests(channel, guests, write).await
    }
}

/// Prefixes commands with a space, so that an imported `/ask` does not call its agent again. Every `/word` is
/// escaped, because the configured agents may differ between nodes and between runs. A streamed message, or one
/// with its own timestamp, calls no agent.
fn escape_commands(contents: &mut Contents) {
    for record in &mut contents.records {
        let may_call = record.timestamp.is_none() && !record.is_streamed();
        if may_call && command::parse_command(&record.message).is_some() {
            record.message.insert(0, ' ');
            contents.remarks.add(Remark::Command, record.location);
        }
    }
}
