//! Exports from a backup. It restores the directory to resolve the names, and then only the selected channels.

use accord_raft::machine::Channel;
use accord_raft::machine::DIRECTORY;
use accord_raft::restore::Restore;
use accord_raft::restore::RestoreOptions;

use super::Options;
use super::Scope;
use crate::backup::damage;
use crate::backup::gaps::Gaps;
use crate::backup::gaps::Needed;
use crate::backup::history::History;
use crate::backup::restore::check_level;
use crate::backup::restore::load_segments;
use crate::backup::restore::parse_time;
use crate::backup::scratch::Scratch;
use crate::backup::selection::Outline;
use crate::backup::selection::Selection;
use crate::backup::target::Target;
use crate::backup::time_text;
use crate::error::Error;
use crate::output::note;

#[derive(Debug, clap::Args)]
pub struct Source {
    /// Read the backups in this target instead of a running cluster
    #[arg(long, value_name = "TARGET", value_parser = Target::parser())]
    pub from: Option<Target>,
    /// Export the state at this time, such as 2026-05-31T12:00:00Z
    #[arg(long, value_name = "TIME", requires = "from", value_parser = parse_time)]
    at: Option<u64>,
    /// Accept the nearest earlier state of the channels that cannot reach that time or backup
    #[arg(long, requires = "from")]
    nearest_earlier: bool,
    /// Export from this backup [default: the newest]
    #[arg(long, value_name = "NUMBER", requires = "from", conflicts_with = "at")]
    backup: Option<u64>,
}

struct Loader<'a> {
    history: &'a History<'a>,
    accepts_earlier: bool,
    selection: Selection<'a>,
    outline: Outline,
    scratch: &'a Scratch,
}

pub fn export(target: &Target, options: &Options) -> Result<(), Error> {
    restore_and_write(target, options).inspect_err(|error| damage::record_and_advise(target, error))
}

fn restore_and_write(target: &Target, options: &Options) -> Result<(), Error> {
    let history = History::read_existing(target)?;
    let selection = match (options.backup.at, options.backup.backup) {
        (Some(time_ms), _) => Selection::at(&history, time_ms)?,
        (None, number) => Selection::whole(&history, number.unwrap_or(history.newest()))?,
    };
    selection.manifests().try_for_each(check_level)?;
    let (scratch, time) = (Scratch::new("export")?, time_text(selection.time_ms()));
    let loader = Loader {
        history: &history,
        accepts_earlier: options.backup.nearest_earlier,
        outline: selection.outline(target)?,
        selection,
        scratch: &scratch,
    };
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()?;
    let nodes = scratch.serve(|settings| loader.restore(settings, None))?;
    let scope = runtime.block_on(options.resolve(&nodes));
    let listed_at = match loader.outline.gaps.get(&DIRECTORY.0) {
        Some(number) => {
            format!("backup {number}, which has the last list of channels before {time}")
        }
        None => time.clone(),
    };
    let scope = scope.map_err(|error| match error {
        Error::NotFound(_) => Error::NotFound(format!(
            "{target} has no \"{}\" as of {listed_at}; --at or --backup selects another time",
            [Some(&options.server), options.channel.as_ref()]
                .into_iter()
                .flatten()
                .map(String::as_str)
                .collect::<Vec<_>>()
                .join("\" / \"")
        )),
        error => error,
    })?;
    note(&format!("reading {target} as of {time}"));
    let nodes = scratch.serve(|settings| loader.restore(settings, Some(scope)))?;
    runtime.block_on(super::write(&nodes, scope))
}

impl Loader<'_> {
    /// Restores the directory, and the channels in `scope`. All other channels stay empty.
    fn restore(&self, settings: RestoreOptions, scope: Option<Scope>) -> Result<(), Error> {
        let is_wanted = |channel: &Channel| scope.is_some_and(|scope| scope.contains(channel));
        if let Some(scope) = scope {
            let gaps = Gaps {
                history: self.history,
                target: self.history.target,
                selection: &self.selection,
                outline: &self.outline,
                scratch: Some(self.scratch),
                is_accepted: self.accepts_earlier,
            };
            gaps.check(match scope.channel {
                Some(id) => Needed::Channel(id.into_bytes()),
                None => Needed::Server(scope.server.into_bytes()),
            })?;
        }
        let mut restore = Restore::begin(settings)?;
        load_segments(
            &mut restore,
            &self.selection,
            &self.outline,
            self.history.target,
            "read",
            is_wanted,
            || self.scratch.check_interrupted(),
        )?;
        for group in &self.outline.deleted_later {
            if let Some(Channel { name, .. }) = restore.channel(*group)?.filter(is_wanted) {
                note(&format!(
                    "\"{name}\" had been deleted when the next backup ran, and may lack what was written after \
                     the previous one"
                ));
            }
        }
        restore.finish("export", self.selection.time_ms())?;
        Ok(())
    }
}

impl Scope {
    fn contains(self, channel: &Channel) -> bool {
        channel.server == self.server.into_bytes()
            && self.channel.is_none_or(|id| channel.id == id.into_bytes())
    }
}
