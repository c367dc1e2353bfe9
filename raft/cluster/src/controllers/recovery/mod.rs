//! The task that recovers the groups of a rejoining node: first the directory, then every channel that the
//! directory places on this node, a few at a time.

pub(crate) mod catch_up;
pub(crate) mod news;
pub(crate) mod plan;

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use accord_machine::directory;
use accord_machine::directory::moves;
use accord_storage as storage;
use accord_storage::GroupId;
use accord_transport::NodeId;
use accord_transport::Rejection;
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use tokio::time::Instant;

use crate::api::ReadError;
use crate::api::storage_error;
use crate::context::Context;
use crate::groups::Groups;
use crate::groups::group::Group;
use crate::groups::group::GroupHandle;
use crate::groups::group::Replica;
use crate::groups::recovery::survivors::old_stores::OldStores;
use crate::groups::recovery::survivors::source;
use crate::health::recovery::Recovery;
use crate::witness::Witness;
use catch_up::become_voter;
use catch_up::catch_up;
use catch_up::wait_to_retry;

/// The maximum number of groups that recover concurrently: enough to hide network latency, and few enough
/// that each receives its snapshot soon.
const CONCURRENT_GROUPS_MAX: usize = 16;
/// The interval between progress messages in the log.
const LOG_INTERVAL: Duration = Duration::from_secs(10);

/// Recovers all groups. Returns early if the node stops or its store fails.
pub(crate) async fn run(
    groups: Arc<Groups>,
    recovery: Arc<Recovery>,
    witness: Arc<Witness>,
    old_stores: Arc<OldStores>,
) {
    tracing::warn!(
        incarnation = recovery.incarnation(),
        "this node has rejoined with an empty disk: it will not vote in a group until it has caught up"
    );
    let began = Instant::now();
    let rejoin = Rejoin {
        ctx: Arc::clone(&groups.ctx),
        groups,
        recovery,
        witness,
        old_stores,
    };
    match rejoin.recover_all().await {
        Ok(groups) => {
            let took_ms = u64::try_from(began.elapsed().as_millis()).unwrap_or(u64::MAX);
            tracing::info!(
                groups,
                took_ms,
                "all groups of this node have recovered: the rejoin is complete"
            );
        }
        Err(ReadError::Stopping) => {}
        Err(error) => tracing::error!(%error, "the recovery of this node failed"),
    }
}

struct Rejoin {
    ctx: Arc<Context>,
    groups: Arc<Groups>,
    recovery: Arc<Recovery>,
    witness: Arc<Witness>,
    old_stores: Arc<OldStores>,
}

impl Rejoin {
    async fn recover_all(&self) -> Result<usize, ReadError> {
        let directory = self.groups.directory();
        let recovers = self.recovery.may_affect(directory.id);
        let replica = loop {
            let attempt = async {
                let source = self.source_of(&directory).await?;
                catch_up(&self.recovery, &directory, source).await
            };
            match attempt.await {
                // Retry indefinitely: no channel can recover before the directory.
                Err(ReadError::Recovering) => {}
                other => break other?,
            }
        };
        if recovers {
            let unaffected_from = directory::next_group(&replica.rows).map_err(storage_error)?;
            self.persist(move |recovery| recovery.mark_directory_recovered(unaffected_from))
                .await?;
            become_voter(&directory, &replica);
            self.report_lost_writes(&directory).await;
        }
        let here = self.groups_to_recover(&replica).await?;
        let total = here.len();
        self.recovery.set_groups_left(total as u64);
        tracing::info!(groups = total, "the directory has recovered");
        let mut waiting = VecDeque::from(here);
        let mut recovering = FuturesUnordered::new();
        let mut logged_at = Instant::now();
        let mut blocked_in_a_row = 0;
        loop {
            while recovering.len() < CONCURRENT_GROUPS_MAX
                && let Some(id) = waiting.pop_front()
            {
                recovering.push(async move { (id, self.recover(id).await) });
            }
            match recovering.next().await {
                None => break,
                // The group may be waiting for a node that stays down for long. Requeue it, so that other
                // groups can proceed.
                Some((id, Err(ReadError::Recovering))) => {
                    waiting.push_back(id);
                    blocked_in_a_row += 1;
                    // All remaining groups are blocked, so start participating in the recovered groups.
                    if blocked_in_a_row > waiting.len() + recovering.len() {
                        self.resume_participation();
                    }
                    continue;
                }
                Some((_, recovered)) => recovered?,
            }
            blocked_in_a_row = 0;
            let left = self.recovery.count_recovered();
            if logged_at.elapsed() >= LOG_INTERVAL {
                logged_at = Instant::now();
                tracing::info!(left, total, "groups are recovering");
            }
        }
        self.persist(Recovery::complete).await?;
        self.resume_participation();
        let old_stores = Arc::clone(&self.old_stores);
        drop(accord_runtime::blocking(move || old_stores.close()));
        Ok(total)
    }

    fn resume_participation(&self) {
        news::resume_participation(&self.recovery, &self.witness);
    }

    /// Lists the local groups that still need recovery. Returns only ids, because the list can be very long
    /// and few groups are processed at a time.
    async fn groups_to_recover(&self, replica: &Arc<Replica>) -> Result<Vec<GroupId>, ReadError> {
        let (recovery, replica) = (Arc::clone(&self.recovery), Arc::clone(replica));
        let (this_node, store) = (self.ctx.node(), self.ctx.store.clone());
        let scan = move || {
            let mut here = Vec::new();
            for id in 1..recovery.unaffected_from() {
                let found = moves::placed_channel(&replica.rows, id).map_err(storage_error)?;
                // A partial copy from before a restart must be released, if its channel has moved away since.
                let has_local_replica = found.is_some_and(|(_, placement)| {
                    placement.is_held_by(this_node)
                        || (placement.has_moved
                            && store.vote(GroupId(id)).is_ok_and(|it| it.is_some()))
                });
                if has_local_replica && !recovery.is_marked(GroupId(id)) {
                    here.push(GroupId(id));
                }
            }
            Ok(here)
        };
        let scanned = accord_runtime::blocking(scan).await;
        scanned.unwrap_or(Err(ReadError::Stopping))
    }

    async fn recover(&self, id: GroupId) -> Result<(), ReadError> {
        if self.groups.is_deleted(id)? {
            return Ok(());
        }
        // The group has committed a membership without this node since the loss, so nothing that was lost matters.
        // This node is admitted to no group before its recovery is complete.
        if self.groups.has_moved_away(id)?
            || self.ctx.store.is_destroyed(id).map_err(storage_error)?
        {
            return self.groups.release(id, || Ok(true)).await;
        }
        let group = &self.groups.get(id);
        group.load_checked()?;
        let holders = group.holders().unwrap_or_default();
        let source = self.source_of(group).await?;
        if source.is_some_and(|source| !holders.contains(&source)) {
            // No copy has survived, and all replicas start empty.
            self.report_lost_writes(group).await;
            self.persist(move |recovery| recovery.mark(id)).await?;
            group.set_recovered();
            if let Some(replica) = group.open_replica() {
                become_voter(group, &replica);
            }
            return Ok(());
        }
        if let Some(source) = self.witness.repair_source(id) {
            // The source needs this node's vote.
            self.resume_participation();
            if source == self.ctx.node() {
                // This node is the source: no replica has more than it has already fetched, which may be
                // nothing.
                self.persist(move |recovery| recovery.mark(id)).await?;
                group.set_recovered();
                if let Some(replica) = group.open_replica() {
                    become_voter(group, &replica);
                }
                return Ok(());
            }
        }
        let replica = catch_up(&self.recovery, group, source).await?;
        self.persist(move |recovery| recovery.mark(id)).await?;
        become_voter(group, &replica);
        self.report_lost_writes(group).await;
        tracing::debug!(group = group.id.0, "a group has recovered");
        Ok(())
    }

    /// Returns the only node whose state of the group matters after `accord recover`. If that is this node, imports
    /// its old copy.
    ///
    /// # Errors
    /// `Recovering` if the call must be retried.
    async fn source_of(&self, group: &GroupHandle) -> Result<Option<NodeId>, ReadError> {
        let sole = self.witness.sole_source();
        if sole.is_none() && !self.old_stores.predate_recovery() {
            return Ok(None);
        }
        let found = match source::chosen(&self.witness, group.id).await {
            Ok(Some(node)) if node == self.ctx.node() => {
                self.import(group).await.map(|()| Some(node))
            }
            chosen => chosen.map(|chosen| sole.map(|sole| chosen.unwrap_or(sole))),
        };
        if let Err(why) = &found {
            if self.recovery.should_log() {
                tracing::warn!(group = group.id.0, "a group cannot recover yet: {why}");
            }
            wait_to_retry(&self.ctx).await?;
        }
        found.map_err(|_| ReadError::Recovering)
    }

    async fn import(&self, group: &GroupHandle) -> Result<(), Rejection> {
        if self.witness.repairs.are_incomplete() {
            return Err("the records of channel repairs are still arriving".into());
        }
        // The other voters need this node.
        self.resume_participation();
        let _closed = group.lock_replica().await;
        if self
            .ctx
            .store
            .vote(group.id)
            .map_err(Rejection::of)?
            .is_some()
        {
            return Ok(());
        }
        let stored = self.ctx.store.group(group.id).map_err(Rejection::of)?;
        let (old_stores, into) = (Arc::clone(&self.old_stores), stored.clone());
        let voters = group.placement().map(|it| it.voters.clone());
        let imported =
            accord_runtime::blocking(move || old_stores.import(&into, voters.as_deref()));
        let imported = imported.await.map_err(Rejection::of)?;
        if let Err(error) = &imported
            && stored.is_pristine()
        {
            tracing::error!(group = group.id.0, %error, "the recovery continues without this node's old copy of a group");
            source::withdraw(&self.witness, group.id).await?;
        }
        stored.released().await;
        imported
    }

    /// Warns if the recovery has continued a group without writes that this node's old store has.
    async fn report_lost_writes(&self, group: &Group) {
        let (old_stores, id) = (Arc::clone(&self.old_stores), group.id);
        if old_stores.predate_recovery()
            && let Ok(Some(dir)) =
                accord_runtime::blocking(move || old_stores.with_lost_writes(id)).await
        {
            let name = match group.record() {
                Some(channel) => format!("channel {}", uuid::Uuid::from_bytes(channel.id)),
                None => "the directory".to_owned(),
            };
            tracing::warn!(
                "the recovered cluster lacks writes to {name} that are in {}. Keep that folder if you need them",
                dir.display()
            );
        }
    }

    /// Persists recovery progress on a blocking thread, because the write waits for an fsync.
    async fn persist(
        &self,
        persist: impl FnOnce(&Recovery) -> Result<(), storage::Error> + Send + 'static,
    ) -> Result<(), ReadError> {
        let recovery = Arc::clone(&self.recovery);
        let noted = accord_runtime::blocking(move || persist(&recovery)).await;
        noted.map_or(Err(ReadError::Stopping), |noted| {
            noted.map_err(storage_error)
        })
    }
}
