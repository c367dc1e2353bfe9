//! `accord restore`: builds one node's store from the backups in a target.

use std::panic::resume_unwind;
use std::thread;

use accord_raft::machine::Channel;
use accord_raft::restore;
use accord_raft::restore::LEVEL_MAX;
use accord_raft::restore::Restore;
use accord_raft::restore::RestoreError;
use accord_raft::restore::RestoreOptions;
use accord_raft::restore::Restored;

use super::catalog;
use super::damage;
use super::gaps::Gaps;
use super::gaps::Needed;
use super::history::History;
use super::manifest::Manifest;
use super::parts::Reader;
use super::selection::Outline;
use super::selection::Selection;
use super::target::Target;
use super::time_text;
use crate::confirm::confirm;
use crate::data_owner;
use crate::error::Error;
use crate::import::time::rfc3339_ms;
use crate::output::Output;
use crate::output::counted;
use crate::output::note;
use crate::output::printable;
use crate::progress::Progress;

/// The maximum number of channels that a warning names.
const NAMED_MAX: usize = 20;
const OUTPUT: Output = Output { is_json: false };

#[derive(Debug, clap::Args)]
pub struct Options {
    /// The folder or the s3://BUCKET/PREFIX that holds the backups
    #[arg(value_name = "TARGET", value_parser = Target::parser())]
    source: Target,
    #[command(flatten)]
    node: crate::target::Target,
    /// Restore the state at this time, such as 2026-05-31T12:00:00Z
    #[arg(long, value_name = "TIME", value_parser = parse_time)]
    at: Option<u64>,
    /// Accept the nearest earlier state of the channels that cannot reach that time or backup
    #[arg(long)]
    nearest_earlier: bool,
    /// Restore this backup [default: the newest]
    #[arg(long, value_name = "NUMBER", conflicts_with = "at")]
    backup: Option<u64>,
    /// Skip the confirmation prompt
    #[arg(long)]
    yes: bool,
}

impl From<RestoreError> for Error {
    fn from(error: RestoreError) -> Error {
        Error::Backup(error.to_string())
    }
}

pub fn run(options: &Options) -> Result<(), Error> {
    // Only the restoring thread gives up root's rights, so this one can still record damage.
    let restored = thread::scope(|scope| scope.spawn(|| restore_node(options)).join());
    let restored = restored.unwrap_or_else(|panic| resume_unwind(panic));
    restored.inspect_err(|error| damage::record_and_advise(&options.source, error))
}

fn restore_node(options: &Options) -> Result<(), Error> {
    let (config, own) = options
        .node
        .load()
        .map_err(|error| Error::Input(error.to_string()))?;
    let settings = RestoreOptions {
        cluster: config.cluster.clone(),
        node: own.id,
        data_dir: own.data_dir.clone(),
        nodes: config
            .nodes
            .iter()
            .map(|node| (node.id, node.zone.clone()))
            .collect(),
        replication: config.replication,
    };
    // On a new machine, the right directory does not exist yet either.
    if let Err(doubt) = options.node.check_data_dir(&own) {
        note(&doubt);
    }
    restore::check_empty(&settings.data_dir)?;
    let history = History::read_existing(&options.source)?;
    let selection = match options.at {
        Some(time_ms) => Selection::at(&history, time_ms)?,
        None => Selection::whole(&history, options.backup.unwrap_or(history.newest()))?,
    };
    for manifest in selection.manifests() {
        check_level(manifest)?;
        manifest.check_sizes(history.target)?;
    }
    let outline = selection.outline(history.target)?;
    let later = history
        .unfinished()
        .find(|(number, _)| *number > history.newest());
    if let Some((number, _)) = later.filter(|_| options.at.or(options.backup).is_none()) {
        note(&format!(
            "backup {number} has not finished, or its manifest {} was lost",
            Manifest::name(*number)
        ));
    }
    // The owner of the data directory may not be allowed to read the backup.
    let target = history.target.keeping_rights();
    // This precedes any temporary store, because all stores of a process share their background threads.
    let switched = data_owner::switch_to_owner(&settings.data_dir);
    switched.map_err(|error| Error::Backup(error.to_string()))?;
    let gaps = Gaps {
        history: &history,
        target: &target,
        selection: &selection,
        outline: &outline,
        scratch: None,
        is_accepted: options.nearest_earlier,
    };
    gaps.check(Needed::Cluster)?;
    // A closed output must not look like a finished restore.
    let print = |text: &str| {
        OUTPUT
            .write(text)
            .map_err(|error| Error::Backup(error.to_string()))
    };
    print(&describe(&selection, &settings))?;
    if !options.yes {
        confirm().map_err(|error| Error::Backup(error.to_string()))?;
    }
    let restored = load(settings, &selection, &outline, &target)?;
    let mut same = match selection.cut {
        Some((time_ms, _)) => format!("--at {}", time_text(time_ms)),
        None => format!("--backup {}", selection.last_whole().number),
    };
    if options.nearest_earlier {
        same += " --nearest-earlier";
    }
    OUTPUT.write(&format!(
        "\nDone. Node {} holds {} of {}. Restore any other nodes with {same}, start all, check the data, and then \
         run `accord cluster resume`.\n",
        own.id,
        restored.replicas,
        counted(restored.channels, "channel")
    ))
}

fn load(
    settings: RestoreOptions,
    selection: &Selection<'_>,
    outline: &Outline,
    target: &Target,
) -> Result<Restored, Error> {
    let node = settings.node;
    let mut restore = Restore::begin(settings)?;
    let is_held = |channel: &Channel| channel.replicas.contains(&node);
    load_segments(
        &mut restore,
        selection,
        outline,
        target,
        "restored",
        is_held,
        || Ok(()),
    )?;
    warn_of_deleted(&restore, outline)?;
    let cut = selection.cut.as_ref().map(|(time_ms, _)| *time_ms);
    let mut source = format!("{} {cut:?}", selection.last_whole().id);
    // Copies of a target can continue with different gaps. Nodes that restore from them must refuse each other.
    if !outline.gaps.is_empty() {
        source += &format!(" {:?}", outline.gaps);
    }
    Ok(restore.finish(&source, selection.time_ms())?)
}

/// Loads the directory, and then the wanted channels. `verb` names the step in progress reports.
pub fn load_segments(
    restore: &mut Restore,
    selection: &Selection<'_>,
    outline: &Outline,
    target: &Target,
    verb: &'static str,
    is_wanted: impl Fn(&Channel) -> bool,
    check_interrupted: impl Fn() -> Result<(), Error>,
) -> Result<(), Error> {
    let (mut progress, mut done) = (Progress::of(verb, outline.segments, "segments"), 0);
    // The directory comes first, because it decides which channels are wanted.
    for is_directory in [true, false] {
        for manifest in selection.manifests() {
            let (records, mut reader) = (
                catalog::read(target, manifest)?,
                Reader::new(target, manifest),
            );
            for record in records
                .iter()
                .filter(|it| (it.header.group == 0) == is_directory)
            {
                if let Some(load) = selection.load(outline, manifest, &record.header)
                    && (is_directory
                        || restore
                            .channel(record.header.group)?
                            .is_some_and(|it| is_wanted(&it)))
                {
                    reader.seek(record)?;
                    restore.load(&record.header, load, || {
                        check_interrupted()?;
                        reader.next_frame()
                    })?;
                }
                done += 1;
                progress.update(done);
            }
        }
        if is_directory {
            restore.place_channels(selection.time_ms())?;
        }
    }
    Ok(())
}

/// Names the restored channels that were deleted before a backup could read their last messages.
fn warn_of_deleted(restore: &Restore, outline: &Outline) -> Result<(), Error> {
    let (mut names, mut count) = (Vec::new(), 0);
    for group in &outline.deleted_later {
        if let Some(channel) = restore.channel(*group)? {
            count += 1;
            names.extend((names.len() < NAMED_MAX).then(|| format!("{:?}", channel.name)));
        }
    }
    if count > 0 {
        note(&format!(
            "{} had been deleted when the next backup ran, and may lack what was written after the previous one: {}",
            counted(count, "channel"),
            names.join(", ")
        ));
    }
    Ok(())
}

pub fn check_level(manifest: &Manifest) -> Result<(), Error> {
    match manifest.feature_level {
        ..=LEVEL_MAX => Ok(()),
        level => Err(Error::Backup(format!(
            "backup {} is at feature level {level}, and this program supports levels up to {LEVEL_MAX}: use a newer version",
            manifest.number
        ))),
    }
}

fn describe(selection: &Selection<'_>, settings: &RestoreOptions) -> String {
    let nodes: Vec<u64> = settings.nodes.iter().map(|(node, _)| *node).collect();
    let plan = format!(
        "This restores the cluster {:?} as of {} into {}, for node {} of the new cluster {:?}. That cluster has {} \
         and keeps {} of each channel.",
        selection.last_whole().cluster,
        time_text(selection.time_ms()),
        settings.data_dir.display(),
        settings.node,
        settings.cluster,
        accord_raft::nodes_named(&nodes),
        counted(settings.replication().into(), "replica")
    );
    printable(&plan)
        + "\n\nWarning: the restore undoes everything since that time, including deletions and revocations. Deleted \
           messages and channels return, revoked grants apply again, and later bans are lifted.\n"
}

/// Requires a zone, because a local time would silently restore another hour.
pub fn parse_time(text: &str) -> Result<u64, &'static str> {
    let text = text.trim().to_ascii_uppercase();
    let has_zone = text
        .get("2026-05-31".len()..)
        .is_some_and(|time| time.contains(['Z', '+', '-']));
    rfc3339_ms(&text).filter(|_| has_zone).ok_or(
        "expected a time with a zone, such as 2026-05-31T12:00:00Z or 2026-05-31T14:00:00+02:00",
    )
}
