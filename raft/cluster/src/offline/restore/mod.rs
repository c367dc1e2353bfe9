//! Builds one node's store from a backup, before the node's first start (docs/adr/0042).
//!
//! The caller loads the directory, calls [`Restore::place_channels`], loads the channels that this node holds, and
//! calls [`Restore::finish`]. All calls block.
//!
//! Invariants:
//! - Nodes that restore the same segments with the same options store the same logs and rows, without contact.
//! - No node starts on a store whose restore has not finished.

mod data_dir;
mod writes;

use std::collections::BTreeSet;
use std::fmt::Display;
use std::path::PathBuf;

use accord_consensus::GroupRows;
use accord_consensus::Replay;
use accord_consensus::Takeover;
use accord_consensus::entry_time_ms;
use accord_machine::Channel;
use accord_machine::DIRECTORY;
use accord_machine::Kind;
use accord_machine::Overlay;
use accord_machine::channel;
use accord_machine::directory;
use accord_machine::directory::restore::Relocation;
use accord_machine::directory::rules;
use accord_storage as storage;
use accord_storage::GroupId;
use accord_storage::Store;
use accord_transport::NodeId;
use accord_transport::codec;

use crate::controllers::backup::frame;
use crate::controllers::backup::frame::Frame;
use crate::controllers::backup::frame::Header;
use crate::controllers::backup::hash64;
use crate::roster;
use crate::witness;
pub use data_dir::check_empty;
use writes::Writes;

/// The highest feature level of a backup that this program can restore.
pub const LEVEL_MAX: u32 = witness::SUPPORTED_LEVELS.highest;

/// The store's buffers are smaller than a node's, so that the command needs less than 256 MB.
const WRITE_BUFFERS_BYTES: usize = 48 << 20;
const CACHE_BYTES: usize = 16 << 20;
const QUEUE_BYTES_MAX: usize = 8 << 20;

#[derive(Clone, Debug)]
pub struct RestoreOptions {
    pub cluster: String,
    pub node: NodeId,
    pub data_dir: PathBuf,
    /// The id and zone of each node of the new cluster.
    pub nodes: Vec<(NodeId, Option<String>)>,
    /// The configured replication factor, if there is one.
    pub replication: Option<usize>,
}

#[derive(Debug, thiserror::Error)]
pub enum RestoreError {
    #[error("the data directory {} is not empty. A restore creates a new cluster, and overwrites nothing. To replace this data, stop the node and move the directory away first", .0.display())]
    NotEmpty(PathBuf),
    #[error(transparent)]
    Open(#[from] storage::OpenError),
    #[error("cannot restore into {}: {}", .0.display(), .1)]
    Write(PathBuf, String),
    /// The segment is not one that a node has written.
    #[error("the data of group {0} is invalid: {1}")]
    Invalid(u64, String),
}

/// The part of a segment to load.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Load {
    /// The group must be empty.
    Base,
    /// The entries before the first one that is later than this time.
    Entries { until_ms: u64 },
}

/// The contents of a restored store.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Restored {
    /// The number of channels in the cluster.
    pub channels: u64,
    /// The number of channels with a replica on this node.
    pub replicas: u64,
}

pub struct Restore {
    options: RestoreOptions,
    store: Store,
    directory: storage::Group,
    writes: Writes,
    /// The groups whose log has reached the time of the restore.
    complete: BTreeSet<u64>,
    /// The groups whose writes may still be in flight.
    pending: BTreeSet<u64>,
}

impl Restore {
    /// Creates the store.
    ///
    /// # Errors
    /// `NotEmpty`, or if the data directory cannot be written.
    pub fn begin(mut options: RestoreOptions) -> Result<Restore, RestoreError> {
        options.nodes.sort();
        data_dir::claim(&options)?;
        let store = Store::open(storage::Options {
            block_cache_bytes: CACHE_BYTES,
            recent_bytes_max: CACHE_BYTES,
            write_buffers_bytes: WRITE_BUFFERS_BYTES,
            queue_bytes_max: QUEUE_BYTES_MAX,
            ..storage::Options::for_inspection(&options.data_dir, &options.cluster, options.node)
        })?;
        let directory = store
            .group(DIRECTORY)
            .map_err(|error| options.failed(error))?;
        Ok(Restore {
            writes: Writes::new(store.clone()),
            options,
            store,
            directory,
            complete: BTreeSet::new(),
            pending: BTreeSet::new(),
        })
    }

    /// Loads a segment. `next` returns its frames after the header. A group's segments must come in order.
    ///
    /// # Errors
    /// The error of `next`, or a [`RestoreError`].
    pub fn load<E: From<RestoreError>>(
        &mut self,
        header: &Header,
        load: Load,
        next: impl FnMut() -> Result<Frame, E>,
    ) -> Result<(), E> {
        if self.complete.contains(&header.group) {
            return Ok(());
        }
        if self.pending.contains(&header.group) {
            self.wait()?;
        }
        let group = match GroupId(header.group) {
            DIRECTORY => self.directory.clone(),
            id => self
                .store
                .group(id)
                .map_err(|error| self.options.failed(error))?,
        };
        match load {
            Load::Base => self.install(&group, header, next)?,
            Load::Entries { until_ms } => self.replay(group, until_ms, next)?,
        }
        self.pending.insert(header.group);
        Ok(self
            .writes
            .check()
            .map_err(|error| self.options.failed(error))?)
    }

    /// Assigns the channels of the loaded directory to the new nodes. `moment_ms` is the time of the restored state.
    ///
    /// # Errors
    /// If the directory is missing, or the store fails.
    pub fn place_channels(&mut self, moment_ms: u64) -> Result<(), RestoreError> {
        self.wait()?;
        if self.directory.applied().is_none() {
            return Err(invalid(DIRECTORY.0, "the backup has no directory"));
        }
        self.directory.raise_format();
        let mut relocation =
            Relocation::new(&self.options.nodes, self.options.replication(), moment_ms);
        let (rows, takeover) = (
            self.directory_rows(),
            Takeover::begin(self.directory.clone()),
        );
        loop {
            let mut overlay = Overlay::new(&rows);
            let is_done = relocation
                .step(&mut overlay)
                .map_err(|error| invalid(DIRECTORY.0, error))?;
            takeover.write(overlay.into_writes(), || self.writes.done());
            self.wait()?;
            if is_done {
                break;
            }
        }
        let voters: Vec<NodeId> = self.options.nodes.iter().map(|(node, _)| *node).collect();
        let finished = takeover.finish(&voters, Vec::new(), || self.writes.done());
        finished.map_err(|error| self.options.failed(error))?;
        self.wait()
    }

    /// Returns the channel of a group, if the restored directory has it.
    ///
    /// # Errors
    /// If the directory cannot be read.
    pub fn channel(&self, group: u64) -> Result<Option<Channel>, RestoreError> {
        directory::channel_of_group(&self.directory_rows(), group)
            .map_err(|error| invalid(DIRECTORY.0, error))
    }

    /// Hands the channels to their new voters, and lets the node start. `source` identifies the backup and the time,
    /// and `moment_ms` is the time of the restored state.
    ///
    /// # Errors
    /// If the store fails.
    pub fn finish(mut self, source: &str, moment_ms: u64) -> Result<Restored, RestoreError> {
        self.wait()?;
        let groups = directory::next_group(&self.directory_rows());
        let mut restored = Restored::default();
        for group in 1..groups.map_err(|error| invalid(DIRECTORY.0, error))? {
            let Some(channel) = self.channel(group)? else {
                continue;
            };
            restored.channels += 1;
            if channel.replicas.contains(&self.options.node) {
                restored.replicas += 1;
                self.take_over(&channel)?;
            }
        }
        self.wait()?;
        let identity = hash64(codec::encode(&(
            source,
            &self.options.nodes,
            self.options.replication(),
        )));
        // Its fsync covers all earlier writes.
        witness::mark_restored(&self.store, moment_ms, identity)
            .map_err(|error| self.options.failed(error))?;
        data_dir::release(&self.options.data_dir)?;
        Ok(restored)
    }

    fn install<E: From<RestoreError>>(
        &mut self,
        group: &storage::Group,
        header: &Header,
        mut next: impl FnMut() -> Result<Frame, E>,
    ) -> Result<(), E> {
        let Some(last) = header.position.last() else {
            return Ok(());
        };
        let mut install = group
            .install()
            .map_err(|error| self.options.failed(error))?;
        loop {
            match next()? {
                Frame::Entries(_) => {}
                Frame::Chunk(chunk) => install.chunk(&chunk, self.writes.done()),
                Frame::End => break,
                _ => return Err(invalid(header.group, frame::Malformed).into()),
            }
            self.writes
                .check()
                .map_err(|error| self.options.failed(error))?;
        }
        // The fsync at the end of the restore covers this write.
        install.finish_unsynced(last, self.writes.done());
        Ok(())
    }

    fn replay<E: From<RestoreError>>(
        &mut self,
        group: storage::Group,
        until_ms: u64,
        mut next: impl FnMut() -> Result<Frame, E>,
    ) -> Result<(), E> {
        let id = group.id();
        let kind = if id == DIRECTORY {
            Kind::Directory
        } else {
            Kind::Channel
        };
        let mut replay = Replay::begin(kind, group).map_err(|error| invalid(id.0, error))?;
        let mut is_first = true;
        while !self.complete.contains(&id.0) {
            let mut entries = match next()? {
                Frame::Entries(body) => {
                    frame::entries(body).map_err(|error| invalid(id.0, error))?
                }
                Frame::Chunk(_) | Frame::End => break,
                _ => return Err(invalid(id.0, frame::Malformed).into()),
            };
            // A leader's clock can go back, so an entry after the first late one may be earlier again.
            if let Some(late) = entries
                .iter()
                .position(|entry| entry_time_ms(entry) > Some(until_ms))
            {
                entries.truncate(late);
                self.complete.insert(id.0);
            }
            if !std::mem::take(&mut is_first) {
                self.wait()?;
            }
            replay
                .apply(entries, || self.writes.done())
                .map_err(|error| invalid(id.0, error))?;
        }
        Ok(())
    }

    fn take_over(&mut self, channel: &Channel) -> Result<(), RestoreError> {
        let scope = channel.object().scope();
        let bans = rules::listed(
            &self.directory_rows(),
            rules::List::Bans,
            scope,
            "",
            usize::MAX,
        );
        let bans = bans.map_err(|error| invalid(DIRECTORY.0, error))?;
        let banned: Vec<String> = bans.into_iter().map(|(user, _)| user).collect();
        let group = self
            .store
            .group(GroupId(channel.group))
            .map_err(|error| self.options.failed(error))?;
        if group.is_pristine() && banned.is_empty() {
            // Its voters bootstrap it at its first use.
            return Ok(());
        }
        let rows = GroupRows::new(group.clone());
        let mut overlay = Overlay::new(&rows);
        channel::adapt_restored(&mut overlay, &banned)
            .map_err(|error| invalid(channel.group, error))?;
        let finished =
            Takeover::begin(group).finish(&channel.replicas, overlay.into_writes(), || {
                self.writes.done()
            });
        finished.map_err(|error| invalid(channel.group, error))?;
        self.writes
            .check()
            .map_err(|error| self.options.failed(error))
    }

    fn wait(&mut self) -> Result<(), RestoreError> {
        self.pending.clear();
        self.writes
            .wait()
            .map_err(|error| self.options.failed(error))
    }

    pub fn directory_rows(&self) -> GroupRows {
        GroupRows::new(self.directory.clone())
    }
}

impl RestoreOptions {
    pub fn replication(&self) -> u32 {
        roster::replication_or_default(self.replication, self.nodes.len())
    }

    fn failed(&self, error: impl Display) -> RestoreError {
        RestoreError::Write(self.data_dir.clone(), error.to_string())
    }
}

fn invalid(group: u64, error: impl Display) -> RestoreError {
    RestoreError::Invalid(group, error.to_string())
}
