//! Lookups in the directory. Every node holds a replica, so existing records are found locally. Only a miss
//! needs a linearizable read.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use accord_machine::DIRECTORY;
use accord_machine::EncodedCommand;
use accord_machine::MachineError;
use accord_machine::ToCommand;
use accord_machine::View;
use accord_machine::directory;
use accord_machine::directory::blocks;
use accord_machine::directory::deletion;
use accord_machine::directory::members::ChannelIds;
use accord_machine::directory::roster;
use accord_runtime::pause;
use accord_storage::GroupId;
use uuid::Uuid;

use super::Groups;
use crate::api::Channel;
use crate::api::Consistency;
use crate::api::Page;
use crate::api::ReadError;
use crate::api::Server;
use crate::api::storage_error;
use crate::groups::group::GroupHandle;
use crate::groups::group::Replica;

/// The maximum number of items in one page of a list.
const PAGE_MAX: usize = 1_000;
/// The interval at which background tasks check whether the directory has opened.
const OPEN_POLL_INTERVAL: Duration = Duration::from_millis(50);
/// The interval between checks for a quorum at startup.
const QUORUM_POLL_INTERVAL: Duration = Duration::from_millis(50);

impl Groups {
    pub fn directory(&self) -> GroupHandle {
        self.get(DIRECTORY)
    }

    /// Waits until another task has opened the directory's replica.
    pub async fn opened_directory(&self) -> Arc<Replica> {
        loop {
            match self.directory().open_replica() {
                Some(replica) => return replica,
                None => pause(OPEN_POLL_INTERVAL).await,
            }
        }
    }

    /// Waits until a majority of the nodes is available, and the cluster is not paused after a restore. A pause never
    /// begins in a running cluster, so one wait per process is enough.
    pub async fn wait_until_resumed(&self) {
        let directory = self.directory();
        let replica = loop {
            match directory.caught_up(Consistency::Linearizable).await {
                Ok(replica) => break replica,
                Err(_) => pause(QUORUM_POLL_INTERVAL).await,
            }
        };
        let mut progress = replica.consensus.progress();
        while !directory::Backups::of(&replica.rows).is_ok_and(|backups| !backups.is_paused) {
            if progress.changed().await.is_err() {
                // The node is stopping.
                std::future::pending::<()>().await;
            }
        }
    }

    /// Whether the local copy of the directory shows that the group's channel was deleted.
    ///
    /// # Errors
    /// Fails if the directory cannot be read.
    pub fn is_deleted(&self, group: GroupId) -> Result<bool, ReadError> {
        deletion::is_group_deleted(&self.ctx.directory_rows(), group.0).map_err(storage_error)
    }

    /// Waits until the groups of all deletions in the local copy of the directory have stopped.
    ///
    /// # Errors
    /// Fails if the directory cannot be read, or the node stops.
    pub async fn wait_for_deletions(&self) -> Result<(), ReadError> {
        let count = deletion::count(&self.ctx.directory_rows()).map_err(storage_error)?;
        let mut stopped = self.deletions_stopped.subscribe();
        let mut stopping = self.ctx.stopping.subscribe();
        tokio::select! {
            biased;
            Ok(_) = stopped.wait_for(|stopped| *stopped >= count) => Ok(()),
            _ = stopping.wait_for(|stopping| *stopping) => Err(ReadError::Stopping),
        }
    }

    /// See [`blocks::is_blocked_in`]. It costs one cached read for a user whom nobody blocks.
    ///
    /// # Errors
    /// Fails if the directory is not open, or cannot be read.
    pub fn is_blocked_in(&self, user: &str, direct: ChannelIds) -> Result<bool, ReadError> {
        let counts = blocks::Counts::of(&self.ctx.directory_rows(), user).map_err(storage_error)?;
        if counts.received == 0 {
            return Ok(false);
        }
        let replica = self.directory().open_replica().ok_or(ReadError::NoLeader)?;
        blocks::is_blocked_in(&replica.rows, user, direct).map_err(storage_error)
    }

    /// Looks up a group's channel in the local copy of the directory.
    pub(super) fn channel_of_group(&self, group: GroupId) -> Option<Channel> {
        let directory = self.directory().open_replica()?;
        let found = directory::channel_of_group(&directory.rows, group.0);
        found.unwrap_or_else(|error| {
            tracing::error!(%error, "the directory cannot be read");
            None
        })
    }

    /// Looks up a channel by id.
    ///
    /// # Errors
    /// Returns `NotFound`, or the error from reading the directory.
    pub async fn find_channel(&self, id: Uuid) -> Result<Arc<Channel>, ReadError> {
        let found = self
            .find(|rows| directory::channel(rows, id.as_bytes()).map_err(storage_error))
            .await?;
        found.map(Arc::new).ok_or(ReadError::NotFound)
    }

    /// Looks up a server by id.
    ///
    /// # Errors
    /// Fails if the directory cannot be read.
    pub async fn find_server(&self, id: Uuid) -> Result<Option<Server>, ReadError> {
        self.find(|rows| directory::server(rows, id.as_bytes()).map_err(storage_error))
            .await
    }

    /// Runs `get` locally, and after a miss again with linearizable consistency. A miss may be a record that
    /// another node has just created. A hit may be a record that was deleted while this node was unreachable;
    /// its group then has no quorum (`controllers::deletion::confirm`).
    async fn find<T>(
        &self,
        get: impl Fn(&accord_consensus::GroupRows) -> Result<Option<T>, ReadError>,
    ) -> Result<Option<T>, ReadError> {
        let directory = self.directory();
        if let Some(replica) = directory.open_replica()
            && let Some(found) = get(&replica.rows)?
        {
            return Ok(Some(found));
        }
        let replica = directory.caught_up(Consistency::Linearizable).await?;
        get(&replica.rows)
    }

    /// Returns a page of servers.
    ///
    /// # Errors
    /// Fails if the directory cannot be read.
    pub async fn servers(
        &self,
        consistency: Consistency,
        after: Option<u64>,
        limit: usize,
    ) -> Result<Page<Server>, ReadError> {
        let limit = limit.min(PAGE_MAX);
        let replica = self.directory().caught_up(consistency).await?;
        let found = directory::servers(&replica.rows, after, limit + 1).map_err(storage_error)?;
        Ok(page(found, limit))
    }

    /// Returns a page of a server's channels.
    ///
    /// # Errors
    /// Returns `NotFound` for an unknown server, or the error from reading the directory.
    pub async fn channels(
        &self,
        server: Uuid,
        consistency: Consistency,
        after: Option<u64>,
        limit: usize,
    ) -> Result<Page<Channel>, ReadError> {
        let limit = limit.min(PAGE_MAX);
        let replica = self.directory().caught_up(consistency).await?;
        let known = directory::server(&replica.rows, server.as_bytes()).map_err(storage_error)?;
        if known.is_none() {
            return Err(ReadError::NotFound);
        }
        let found = directory::channels(&replica.rows, server.as_bytes(), after, limit + 1)
            .map_err(storage_error)?;
        Ok(page(found, limit))
    }

    /// Returns a page of the records that `get` finds for `ids`, in creation order.
    ///
    /// # Errors
    /// Fails if the directory cannot be read.
    pub async fn page_by_ids<T>(
        &self,
        ids: &BTreeSet<[u8; 16]>,
        after: Option<u64>,
        limit: usize,
        get: impl Fn(&dyn View, &[u8; 16]) -> Result<Option<(u64, T)>, MachineError>,
    ) -> Result<Page<T>, ReadError> {
        let replica = self.directory().caught_up(Consistency::Stale).await?;
        let found = ids
            .iter()
            .filter_map(|id| get(&replica.rows, id).transpose());
        let mut found = found
            .collect::<Result<Vec<_>, _>>()
            .map_err(storage_error)?;
        found.retain(|(ordinal, _)| Some(*ordinal) > after);
        found.sort_by_key(|(ordinal, _)| *ordinal);
        Ok(page(found, limit.min(PAGE_MAX)))
    }

    /// Returns the number of channels and the total number of their replicas, or `None` if the directory
    /// cannot be read.
    pub fn channels_and_replicas(&self) -> Option<(u64, u64)> {
        let replica = self.directory().open_replica()?;
        let nodes = directory::nodes(&replica.rows).ok()?;
        // Every channel has one preferred leader.
        let channels = nodes.iter().map(|node| node.preferred).sum();
        Some((channels, nodes.iter().map(|node| node.channels).sum()))
    }

    /// Whether the directory has recorded the nodes. Until the roster is managed, their zones and the replication
    /// factor must match the configuration.
    pub fn knows_nodes(&self) -> bool {
        let Some(replica) = self.directory().open_replica() else {
            return false;
        };
        let roster = roster::of(&replica.rows).ok().flatten();
        if roster.as_ref().is_some_and(|roster| roster.is_managed) {
            return true;
        }
        let wanted = Some(self.ctx.roster.configured_replication());
        let replication = directory::replication(&replica.rows).ok();
        let nodes = directory::nodes(&replica.rows).unwrap_or_default();
        let mut known: Vec<_> = nodes.into_iter().map(|node| (node.id, node.zone)).collect();
        let nodes = self.ctx.options.nodes.iter();
        let mut configured: Vec<_> = nodes
            .map(|record| (record.node, record.zone.clone()))
            .collect();
        if roster.is_some() {
            // The roster decides which nodes exist.
            configured.retain(|(node, _)| known.iter().any(|it| it.0 == *node));
            known.retain(|(node, _)| configured.iter().any(|it| it.0 == *node));
        }
        known.sort();
        configured.sort();
        replication == wanted && known == configured
    }

    /// Proposes steps in order, and waits until their rows can be read. The caller learns the results from those rows.
    pub async fn reconcile(&self, steps: &[impl ToCommand]) {
        if steps.is_empty() {
            return;
        }
        let directory = self.directory();
        let submit = |step| directory.lane().submit(ToCommand::to_command(step));
        futures_util::future::join_all(steps.iter().filter_map(submit)).await;
        let _ = directory.caught_up(Consistency::Stale).await;
    }

    /// Builds the command that records the configured nodes in the directory.
    pub fn set_nodes(&self) -> EncodedCommand {
        let nodes = self.ctx.options.nodes.iter();
        directory::SetNodes {
            replication: self.ctx.roster.configured_replication(),
            nodes: nodes
                .map(|record| (record.node, record.zone.as_deref()))
                .collect(),
        }
        .to_command()
    }
}

fn page<T>(mut found: Vec<(u64, T)>, limit: usize) -> Page<T> {
    let more = found.len() > limit;
    found.truncate(limit);
    Page {
        next: found.last().filter(|_| more).map(|(ordinal, _)| *ordinal),
        items: found.into_iter().map(|(_, item)| item).collect(),
    }
}
