//! Fetches the replicas that the store has set aside, under the rules for a lost disk (docs/adr/0012).

use std::sync::Arc;
use std::time::Duration;

use accord_consensus::completion;
use accord_consensus::force_voters;
use accord_machine::DIRECTORY;
use accord_runtime::lock::lock;
use accord_storage::GroupId;
use futures_util::StreamExt;
use futures_util::stream;

use super::Scrub;
use super::blocking;
use crate::api::ReadError;
use crate::api::storage_error;
use crate::controllers::recovery::catch_up::become_voter;
use crate::controllers::recovery::catch_up::catch_up;
use crate::controllers::recovery::news;
use crate::controllers::runner::Controller;
use crate::controllers::runner::Next;
use crate::groups::group::GroupHandle;
use crate::groups::holding;
use crate::groups::recovery::promise::INQUIRY_DEADLINE;
use crate::groups::recovery::promise::others;
use crate::rpc::positions;

/// The maximum number of groups that are fetched concurrently, as in a rejoin.
const CONCURRENT_GROUPS_MAX: usize = 16;
/// The pause before the groups that could not be fetched are tried again.
const RETRY_DELAY: Duration = Duration::from_secs(1);

pub(crate) struct Refill(pub(crate) Arc<Scrub>);

impl Controller for Refill {
    const NAME: &'static str = "refill";
    const BACKOFF_MAX: Duration = RETRY_DELAY;

    async fn step(&mut self) -> Result<Next, ReadError> {
        let scrub = &self.0;
        let mut waiting = scrub.ctx.store.groups_set_aside();
        if waiting.is_empty() {
            return Ok(Next::Never);
        }
        // Only a current directory tells which channels this node needs.
        let directory = scrub.groups.directory();
        match waiting.contains(&DIRECTORY) {
            true => scrub.fetch(&directory).await?,
            false => directory.is_caught_up().await?,
        }
        scrub.resume_participation(false);
        waiting.retain(|id| *id != DIRECTORY);
        let attempt = |id| async move {
            let group = scrub.groups.get(id);
            let error = scrub.refill(&group).await.err()?;
            tracing::debug!(group = id.0, %error, "a damaged replica is not repaired yet");
            (!has_intact_peer(&group).await).then_some(id)
        };
        let attempts = stream::iter(waiting)
            .map(attempt)
            .buffer_unordered(CONCURRENT_GROUPS_MAX);
        let stranded = attempts.filter_map(std::future::ready).collect().await;
        lock(&scrub.state).stranded = stranded;
        scrub.resume_participation(true);
        Ok(Next::after(RETRY_DELAY))
    }
}

impl Scrub {
    async fn refill(&self, group: &GroupHandle) -> Result<(), ReadError> {
        let (id, node) = (group.id, self.ctx.node());
        group.load_checked()?;
        let is_held = group.placement().is_some_and(|it| it.is_held_by(node));
        if self.groups.is_deleted(id)? || self.ctx.store.is_destroyed(id).map_err(storage_error)? {
            return self.finish(id, false).await;
        }
        if !is_held {
            // This node is admitted to no group that it has set aside.
            self.groups.release(id, || Ok(true)).await?;
            return self.finish(id, false).await;
        }
        if self.groups.witness.repair_source(id) == Some(node) {
            // An operator has decided that the channel continues from what this replica has now.
            self.begin_log_if_empty(group).await?;
            self.finish(id, false).await?;
            group
                .open_replica()
                .inspect(|replica| become_voter(group, replica));
            return Ok(());
        }
        match others(group, None).is_empty() {
            true => Err(ReadError::Damaged),
            false => self.fetch(group).await,
        }
    }

    /// Writes the first entry. A replica that has kept its vote would never bootstrap by itself.
    async fn begin_log_if_empty(&self, group: &GroupHandle) -> Result<(), ReadError> {
        let (store, node) = (&self.ctx.store, self.ctx.node());
        let exclusive = group.lock_replica().await;
        if store
            .position(group.id)
            .map_err(storage_error)?
            .last
            .is_some()
        {
            return Ok(());
        }
        if group.release_replica(&exclusive).await {
            self.groups.record_closed();
        }
        holding::set_admission_index(store, group.id, 0);
        let (stored, voters) = (
            store.group(group.id).map_err(storage_error)?,
            self.voters(group.id)?,
        );
        blocking(move || force_voters(&stored, node, &voters).map_err(storage_error)).await
    }

    async fn fetch(&self, group: &GroupHandle) -> Result<(), ReadError> {
        let replica = catch_up(&self.recovery, group, None).await?;
        tracing::info!(group = group.id.0, "a damaged replica was repaired");
        self.finish(group.id, true).await?;
        become_voter(group, &replica);
        Ok(())
    }

    async fn finish(&self, id: GroupId, was_fetched: bool) -> Result<(), ReadError> {
        let (done, written) = completion();
        self.ctx.store.finish_repair(id, was_fetched, done);
        written.wait().await.map_err(storage_error)
    }

    /// Tells the peers that this node takes part in channels again, once few enough would reject their requests.
    fn resume_participation(&self, has_tried_all: bool) {
        let recovery = &self.recovery;
        if recovery.is_complete() && (has_tried_all || !recovery.has_set_aside_much()) {
            news::resume_participation(recovery, &self.groups.witness);
        }
    }
}

/// Whether another replica is reachable, and has not lost its state.
async fn has_intact_peer(group: &GroupHandle) -> bool {
    for peer in others(group, None)
        .into_iter()
        .filter_map(|node| group.ctx.peer(node))
    {
        let reports = positions::fetch(&peer, &[group.id], INQUIRY_DEADLINE).await;
        if reports.is_ok_and(|reports| reports.iter().any(|it| !it.is_recovering)) {
            return true;
        }
    }
    false
}
