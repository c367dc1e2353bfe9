//! [`Node`], the handle through which the server uses the cluster.

mod agenda;
mod agents;
mod backup;
pub(crate) mod change;
mod cluster;
mod controllers;
mod create;
mod ephemeral;
mod find;
mod health;
mod links;
mod lost_results;
mod marks;
mod members;
mod metrics;
mod objects;
mod overview;
pub(crate) mod peers;
mod people;
pub(crate) mod post;
mod reads;
mod ready;
mod repair;
mod repeats;
mod rules;
mod safety;
mod scrub;
pub(crate) mod services;
mod start;
pub(crate) mod state;
mod state_hash;
mod status;
mod subscriptions;
#[cfg(test)]
mod tests;
mod usage;
pub(crate) mod users;
mod work;
pub(crate) mod write;

use std::sync::Arc;
use std::time::Duration;

use accord_machine::directory::RaiseLevel;
use accord_runtime::pause;
use accord_storage::GroupId;
use accord_transport::NodeId;
use accord_transport::PING_EVERY;
use tokio::time::Instant;

use crate::api::Channel;
use crate::api::ExecuteError;
use crate::api::UpgradeError;
use crate::api::format;
use crate::budget::Budget;
use crate::context::Context;
use crate::controllers::leadership::start_transfer;
use crate::groups::Groups;
use crate::groups::group::GroupHandle;
use crate::node::services::Services;
use crate::witness;
use crate::witness::ChannelEra;
use state_hash::StateHashes;

pub use marks::MarkCursor;
pub use ready::NotReady;
pub use repair::RepairError;

/// The number of leadership transfer rounds at shutdown, and the pause between them.
const HANDOVER_TRIES: usize = 8;
const HANDOVER_PAUSE: Duration = Duration::from_millis(100);
/// The interval for polling state that another node is about to change.
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// A cheaply cloneable handle to the local node.
#[derive(Clone)]
pub struct Node(Arc<Inner>);

struct Inner {
    services: Arc<Services>,
    hashes: StateHashes,
}

impl Node {
    pub fn id(&self) -> NodeId {
        self.ctx().node()
    }

    pub(crate) fn services(&self) -> &Arc<Services> {
        &self.0.services
    }

    fn ctx(&self) -> &Arc<Context> {
        &self.0.services.ctx
    }

    pub(crate) fn groups(&self) -> &Arc<Groups> {
        &self.0.services.groups
    }

    /// Returns the cluster time in Unix milliseconds: the median of the nodes' clocks.
    pub fn now_ms(&self) -> u64 {
        self.ctx().clocks.now_ms()
    }

    /// Returns the channel's era from memory, without waking the channel.
    pub fn era(&self, channel: &Channel) -> ChannelEra {
        self.services().witness.channel_era(GroupId(channel.group))
    }

    /// Returns the active feature level.
    pub fn feature_level(&self) -> u32 {
        self.services().witness.level()
    }

    /// Raises the feature level to this program's highest now, instead of ten minutes after all nodes support
    /// it. Older programs are rejected from then on. Returns the active level.
    ///
    /// # Errors
    /// See [`UpgradeError`].
    pub async fn raise_feature_level(&self) -> Result<u32, UpgradeError> {
        self.raise_feature_level_to(witness::SUPPORTED_LEVELS.highest)
            .await
    }

    async fn raise_feature_level_to(&self, level: u32) -> Result<u32, UpgradeError> {
        let in_force = self.feature_level();
        if in_force >= level {
            return Ok(in_force);
        }
        let behind = self.services().witness.behind(level);
        if !behind.is_empty() {
            return Err(UpgradeError::Behind(format::nodes(&behind)));
        }
        let raised = self
            .execute_in(&self.groups().directory(), &RaiseLevel { level })
            .await;
        raised.map_err(ExecuteError::into_write)?;
        Ok(level)
    }

    /// Returns the memory budget for clients' commands in flight. A submitted command is charged until it is
    /// answered, even if the budget is exhausted, so the task that reads from a client must check it first.
    pub fn commands(&self) -> &Arc<Budget> {
        self.groups().commands()
    }

    /// Returns the time within which a request gets a result or an error.
    #[must_use]
    pub fn request_timeout(&self) -> std::time::Duration {
        self.ctx().options.timing.request_timeout
    }

    /// Returns a beat about a second from now. Periodic work shares beats, so that an idle node wakes up
    /// rarely.
    pub fn next_beat(&self) -> Instant {
        self.ctx().next_beat(PING_EVERY.saturating_mul(3))
    }

    /// Rejects new writes and transfers leadership of this node's groups, for at most 0.8 seconds. Writes in
    /// flight complete.
    pub async fn drain(&self) {
        self.ctx().set_draining();
        // If all nodes stop at once, no node takes over, so the number of rounds is bounded.
        for _ in 0..HANDOVER_TRIES {
            let mut left = 0;
            for group in self.groups().open() {
                left += usize::from(start_transfer(&group).await);
            }
            if left == 0 {
                return;
            }
            pause(HANDOVER_PAUSE).await;
        }
        tracing::warn!(
            "stopping while this node still leads groups: the leadership transfer timed out"
        );
    }

    /// Stops the groups, then the transport, then the store.
    pub async fn stop(&self) {
        self.ctx().set_stopping();
        let (groups, closing) = self.groups().take_all();
        // A group that was requested again while closing has a new registry entry, which tracks the old
        // close.
        let before = groups.iter().filter_map(|group| group.before());
        for closing in closing.into_iter().chain(before) {
            closing.ended().await;
        }
        let stops =
            groups
                .iter()
                .filter_map(|group| group.open_replica())
                .map(|replica| async move {
                    replica.consensus.stop().await;
                });
        futures_util::future::join_all(stops).await;
        if let Some(transport) = self.ctx().transport() {
            transport.stop().await;
        }
        drop(groups);
        if let Err(error) = self.ctx().store.clone().close().await {
            tracing::error!(%error, "the store did not close cleanly");
        }
    }

    pub(crate) fn deadline(&self) -> Instant {
        Instant::now() + self.ctx().options.timing.request_timeout
    }

    pub(crate) fn group(&self, channel: &Arc<Channel>) -> GroupHandle {
        let group = self.groups().get(GroupId(channel.group));
        // The caller may have looked the record up before a deletion, which stops only the groups that are awake.
        if !group.has_record() && self.groups().is_deleted(group.id) == Ok(true) {
            group.set_deleted();
        }
        group.set_record(channel);
        group.touch();
        group
    }
}
