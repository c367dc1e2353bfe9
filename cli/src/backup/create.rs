//! `accord backup create`: reads the changed groups from any node, and stores them as the next backup.

use std::collections::BTreeMap;
use std::collections::BTreeSet;
use std::time::Duration;
use std::time::Instant;

use accord_raft::backup::GROUPS_MAX;
use accord_raft::backup::Position;
use accord_raft::backup::frame::Frame;
use accord_raft::backup::frame::Malformed;
use bytes::BytesMut;
use reqwest::Method;
use serde::Serialize;
use tokio::time::timeout;
use uuid::Uuid;

use super::catalog;
use super::catalog::Record;
use super::damage;
use super::discovery::Discovery;
use super::history::History;
use super::manifest::FORMAT;
use super::manifest::Manifest;
use super::parts::Writer;
use super::size_text;
use super::target::Target;
use super::time_text;
use crate::error::Error;
use crate::http::Request;
use crate::nodes::Nodes;
use crate::output::Output;
use crate::output::counted;
use crate::output::note;
use crate::progress::StatusLine;
use accord_common::backup::Begun;
use accord_common::backup::FinishRequest;
use accord_common::backup::Group;
use accord_common::backup::ReadRequest;

/// A backup is full once the last full one is this old, or has this many increments. That bounds the time of a
/// restore, and lets `prune` delete erased text.
const CHAIN_AGE_MS_MAX: u64 = 7 * 24 * 60 * 60 * 1_000;
const INCREMENTS_MAX: usize = 200;
/// Longer than a node waits for another, so that the node's own error arrives first.
const STALL_TIMEOUT: Duration = Duration::from_secs(40);
/// The pause before unreadable channels are asked for again.
const RETRY_INTERVAL: Duration = Duration::from_millis(500);
/// The interval between reports of progress.
const REPORT_INTERVAL: Duration = Duration::from_secs(2);

#[derive(Debug, clap::Args)]
pub struct Options {
    /// The folder for the backups, which is created if necessary, or s3://BUCKET/PREFIX
    #[arg(value_parser = Target::parser())]
    target: Target,
    /// Store everything, so that the backup depends on no earlier one
    #[arg(long)]
    full: bool,
    #[command(flatten)]
    pub discovery: Discovery,
}

#[derive(Serialize)]
struct Summary {
    backup: u64,
    full: bool,
    continuous: bool,
    began: u64,
    ended: u64,
    /// The number of channels whose data the backup stores.
    channels: u64,
    unreadable_channels: u64,
    bytes: u64,
}

/// The state that the earlier backups hold.
#[derive(Default)]
struct Previous {
    positions: BTreeMap<u64, Position>,
    /// The groups whose deletion is recorded.
    deleted: BTreeSet<u64>,
    /// The files whose existence would mark one of these backups as damaged.
    markers: BTreeSet<String>,
    is_due_for_full: bool,
    /// Whether the newest one has all channels.
    is_complete: bool,
}

/// One backup in progress.
struct Run<'a> {
    nodes: &'a Nodes,
    previous: Option<Previous>,
    writer: Writer<'a>,
    records: Vec<Record>,
    /// The groups that the last pass could not read, with the reasons.
    unreadable: BTreeMap<u64, String>,
    line: StatusLine,
    reported_at: Instant,
}

pub async fn run(nodes: &Nodes, output: Output, options: Options) -> Result<(), Error> {
    let target = &options.target;
    let history = History::read(target)?;
    let begun = begin(nodes).await?;
    check_same_cluster(&history, &begun)?;
    let previous = match previous(&history, &begun) {
        Err(error) if error.damaged_file().is_some() => {
            damage::record(target, &error);
            note(&format!("this backup is full, because {error}"));
            None
        }
        Err(error) if !options.full => {
            return Err(error.context("cannot continue the backups (--full starts anew)"));
        }
        previous => previous.ok().flatten(),
    };
    let manifest = Manifest {
        format: FORMAT,
        number: history.newest().saturating_add(1),
        id: Uuid::now_v7(),
        cluster: begun.cluster,
        cluster_id: begun.cluster_id,
        era: begun.era,
        began: begun.timestamp,
        full: options.full || previous.as_ref().is_none_or(|it| it.is_due_for_full),
        groups: begun.groups,
        ..Manifest::default()
    };
    target.create_folder(&manifest.folder())?;
    options.discovery.remember(nodes).await;
    let mut run = Run {
        nodes,
        previous,
        writer: Writer::new(target, manifest),
        records: Vec::new(),
        unreadable: BTreeMap::new(),
        line: StatusLine::new(),
        reported_at: Instant::now(),
    };
    let (stored, manifest) = (run.store(target).await, &run.writer.manifest);
    stored.map_err(|error| abandon(target, manifest, false, error))?;
    let committed = manifest.commit(target);
    committed.map_err(|error| abandon(target, manifest, target.has_late_writes(), error))?;
    // If other backups have overtaken this one, a prune may have deleted its files just before the commit.
    let present = manifest.check_sizes(target);
    present.inspect_err(|error| damage::record(target, error))?;
    let (summary, manifest) = (run.summary(), manifest.clone());
    drop(run);
    if !manifest.is_complete() {
        // A closed output must not turn this into a success.
        let _ = output.print(&summary, || summary.to_text());
        return Err(Error::Unavailable(manifest.unreadable_text()));
    }
    let finish = FinishRequest {
        began: summary.began,
    };
    let request = Request::write(Method::POST, "api/cluster/backups/finish").json(&finish);
    if let Err(error) = nodes.fetch::<()>(&request).await {
        note(&format!(
            "the backup is complete, but the cluster's metric does not show it: {error}"
        ));
    }
    output.print(&summary, || summary.to_text())
}

async fn begin(nodes: &Nodes) -> Result<Begun, Error> {
    let request = Request::write(Method::POST, "api/cluster/backups/begin");
    Ok(nodes.fetch(&request).await?.into_body())
}

fn check_same_cluster(history: &History<'_>, begun: &Begun) -> Result<(), Error> {
    let mut manifests = history
        .numbers()
        .filter_map(|number| history.get(number).ok());
    match manifests.find(|manifest| manifest.cluster_id != begun.cluster_id) {
        Some(other) => Err(Error::Input(format!(
            "{} holds the backups of another cluster, named {:?}. Each cluster needs its own target, even one that was restored",
            history.target, other.cluster
        ))),
        None => Ok(()),
    }
}

/// Returns `None` if there is no backup, or if the cluster has been recovered since the last one.
fn previous(history: &History<'_>, begun: &Begun) -> Result<Option<Previous>, Error> {
    if history.newest() == 0 || history.get(history.newest())?.era != begun.era {
        return Ok(None);
    }
    let chain = history.sound_chain(history.newest())?;
    let mut previous = Previous {
        is_due_for_full: chain.len() > INCREMENTS_MAX
            || begun.timestamp.saturating_sub(chain[0].began) > CHAIN_AGE_MS_MAX,
        is_complete: chain.last().is_some_and(|it| it.is_complete()),
        markers: chain
            .iter()
            .map(|it| damage::marker(&it.folder()))
            .collect(),
        ..Previous::default()
    };
    for manifest in chain {
        manifest.check_sizes(history.target)?;
        for Record { header, .. } in catalog::read(history.target, manifest)? {
            if header.is_deleted {
                previous.positions.remove(&header.group);
                previous.deleted.insert(header.group);
            } else {
                previous.positions.insert(header.group, header.position);
            }
        }
    }
    Ok(Some(previous))
}

/// Deletes the files of a failed backup, and returns the error to report. Keeps them if its manifest may still arrive.
fn abandon(target: &Target, own: &Manifest, may_arrive: bool, error: Error) -> Error {
    let Ok(names) = target.list() else {
        return error;
    };
    // The manifest may be in place although its commit has failed.
    let is_absent = !names.contains(&Manifest::name(own.number));
    let is_taken = Manifest::read(target, own.number).is_ok_and(|it| it.id != own.id);
    if (is_absent && !may_arrive || is_taken)
        && let Err(error) = target.delete(&own.folder())
    {
        note(&error.to_string());
    }
    match is_taken {
        true => Error::Backup(format!(
            "another backup into {target} has finished first, so this one was discarded"
        )),
        false => error,
    }
}

impl Run<'_> {
    /// Writes all files except the manifest.
    async fn store(&mut self, target: &Target) -> Result<(), Error> {
        self.read_channels(1..self.writer.manifest.groups).await?;
        self.retry_unreadable().await?;
        // The directory comes last, so that it lists every channel that was read.
        self.read(BTreeSet::from([0])).await?;
        let ended = begin(self.nodes).await?;
        self.writer.flush()?;
        let manifest = &mut self.writer.manifest;
        if (&ended.cluster_id, &ended.era) != (&manifest.cluster_id, &manifest.era) {
            return Err(Error::Backup(
                "the cluster was recovered meanwhile, or --urls names two clusters".to_owned(),
            ));
        }
        (manifest.ended, manifest.feature_level) = (ended.timestamp, ended.feature_level);
        manifest.set_unreadable(std::mem::take(&mut self.unreadable));
        manifest.continuous = manifest.is_complete()
            && self.previous.as_ref().is_some_and(|it| it.is_complete)
            && !self.records.iter().any(Record::has_gap);
        manifest.catalog = catalog::write(target, manifest, &self.records)?;
        // The number is free again if other backups have overtaken this one, and were pruned.
        let is_later = |name: &String| Manifest::number_of(name) >= Some(manifest.number);
        let names = target.list()?;
        if names.iter().any(is_later) {
            return Err(Error::Backup(format!(
                "another backup into {target} has finished first"
            )));
        }
        let needed = self.previous.as_ref().filter(|_| !manifest.full);
        if needed.is_some_and(|it| names.iter().any(|name| it.markers.contains(name))) {
            return Err(Error::Backup(format!(
                "an earlier backup in {target} was found damaged meanwhile. Run the command again for a full backup"
            )));
        }
        Ok(())
    }

    async fn read_channels(&mut self, mut groups: impl Iterator<Item = u64>) -> Result<(), Error> {
        loop {
            let batch: BTreeSet<u64> = groups.by_ref().take(GROUPS_MAX).collect();
            if batch.is_empty() {
                return Ok(());
            }
            self.read(batch).await?;
        }
    }

    /// Asks for the unreadable channels again, until no node has read one of them for `--timeout`. So an election or
    /// one damaged replica does not make a backup incomplete.
    async fn retry_unreadable(&mut self) -> Result<(), Error> {
        let (mut since, mut passes) = (Instant::now(), 0);
        while !self.unreadable.is_empty()
            && (since.elapsed() < self.nodes.timeout() || passes < self.nodes.all().len())
        {
            accord_raft::pause(RETRY_INTERVAL).await;
            self.nodes.switch();
            let groups = std::mem::take(&mut self.unreadable);
            self.read_channels(groups.keys().copied()).await?;
            passes += 1;
            if self.unreadable.len() < groups.len() {
                (since, passes) = (Instant::now(), 0);
            }
        }
        Ok(())
    }

    /// Stores the segments of these groups. After a failure it asks again for those that are not complete.
    async fn read(&mut self, mut groups: BTreeSet<u64>) -> Result<(), Error> {
        let mut retry = None;
        loop {
            let left = groups.len();
            let Err(error) = self.attempt(&mut groups).await else {
                return Ok(());
            };
            // An attempt can take longer than `--timeout`, so that counts from the first failure without progress.
            retry.take_if(|_| groups.len() < left);
            retry
                .get_or_insert_with(|| self.nodes.retry())
                .wait_after(error)
                .await?;
        }
    }

    async fn attempt(&mut self, groups: &mut BTreeSet<u64>) -> Result<(), Error> {
        let after = |group| self.previous.as_ref()?.positions.get(group);
        let body = ReadRequest {
            cluster_id: Some(self.writer.manifest.cluster_id.clone()),
            groups: groups
                .iter()
                .map(|group| Group::new(*group, after(group)))
                .collect(),
            entries: self.previous.is_some(),
            base: self.writer.manifest.full,
            // Nothing can be restored without the directory.
            skip_unreadable: !groups.contains(&0),
        };
        let request = Request::write(Method::POST, "api/cluster/backups/read").json(&body);
        let mut response = self.nodes.current().send(&request).await?;
        let (mut received, mut open) = (BytesMut::new(), None);
        loop {
            let Some(size) = Frame::size(&received).map_err(malformed)? else {
                let chunk = timeout(STALL_TIMEOUT, response.chunk()).await??;
                received.extend_from_slice(
                    &chunk.ok_or(Error::Unavailable("the response was cut off".to_owned()))?,
                );
                self.report(groups.first());
                continue;
            };
            let frame = Frame::take(&mut received.split_to(size).freeze()).map_err(malformed)?;
            match (&frame, open) {
                (Frame::Failed(reason), _) => return Err(Error::Unavailable(reason.clone())),
                (Frame::Done, None) => return Ok(()),
                (Frame::Unreadable { group, reason }, _)
                    if groups.contains(group)
                        && open.is_none_or(|it: Record| it.header.group == *group) =>
                {
                    groups.remove(group);
                    open = None;
                    self.unreadable.insert(*group, reason.clone());
                }
                (Frame::Header(header), None) if groups.contains(&header.group) => {
                    let (part, offset) = self.writer.append(&frame)?;
                    open = Some(Record {
                        header: *header,
                        part,
                        offset,
                    });
                }
                (Frame::Entries(_) | Frame::Chunk(_), Some(_)) => drop(self.writer.append(&frame)?),
                // Only now does the catalog get the segment, so no restore reads one that a failure has cut off.
                (Frame::End, Some(record)) => {
                    self.writer.append(&frame)?;
                    groups.remove(&record.header.group);
                    open = None;
                    if !self.is_known_deletion(&record) {
                        self.records.push(record);
                    }
                }
                _ => return Err(malformed(Malformed)),
            }
        }
    }

    /// Whether an earlier backup of this one's chain has recorded the deletion.
    fn is_known_deletion(&self, record: &Record) -> bool {
        let previous = self
            .previous
            .as_ref()
            .filter(|_| !self.writer.manifest.full);
        record.header.is_deleted
            && previous.is_some_and(|it| it.deleted.contains(&record.header.group))
    }

    fn report(&mut self, group: Option<&u64>) {
        if self.reported_at.elapsed() >= REPORT_INTERVAL {
            self.reported_at = Instant::now();
            let manifest = &self.writer.manifest;
            let total = manifest.groups.saturating_sub(1);
            let done = group
                .and_then(|group| group.checked_sub(1))
                .unwrap_or(total);
            let written = size_text(manifest.bytes());
            self.line.show(
                format!("read {done} of {total} channels, wrote {written}"),
                None,
            );
        }
    }

    fn summary(&self) -> Summary {
        let manifest = &self.writer.manifest;
        let headers = self.records.iter().map(|record| record.header);
        Summary {
            backup: manifest.number,
            full: manifest.full,
            continuous: manifest.continuous,
            began: manifest.began,
            ended: manifest.ended,
            channels: headers.filter(|it| it.group != 0 && !it.is_deleted).count() as u64,
            unreadable_channels: manifest.unreadable.len() as u64,
            bytes: manifest.bytes(),
        }
    }
}

fn malformed(error: Malformed) -> Error {
    Error::Protocol(error.to_string())
}

impl Summary {
    fn to_text(&self) -> String {
        let kind = if self.full { "full" } else { "incremental" };
        let contents = match self.unreadable_channels {
            0 => "holds everything",
            _ => "is incomplete, and holds only the readable channels",
        };
        let mut text = format!(
            "Backup {} ({kind}) {contents} up to {}. It wrote {}, for {}.",
            self.backup,
            time_text(self.began),
            size_text(self.bytes),
            counted(self.channels, "channel")
        );
        if self.backup > 1 && !self.continuous {
            text += "\nNot everything can be restored to the time since the previous backup. `accord backup list` has the details.";
        }
        text
    }
}
