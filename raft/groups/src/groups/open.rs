//! Opens a replica: waits for its preconditions, decides whether it may campaign or lead, and connects its
//! tap.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use accord_consensus::Commits;
use accord_consensus::Consensus;
use accord_consensus::GroupRows;
use accord_consensus::Opening;
use accord_machine::DIRECTORY;
use accord_machine::Kind;
use accord_machine::directory::moves;
use accord_storage as storage;
use accord_transport::NodeId;

use super::Groups;
use super::holding;
use crate::api::ReadError;
use crate::api::storage_error;
use crate::groups::group::GroupHandle;
use crate::groups::group::Replica;
use crate::groups::group::has_reached;
use crate::groups::group::tap::DeliveryBuffer;
use crate::groups::recovery::promise::promise;
#[cfg(feature = "sim")]
use crate::planted_membership;

/// The time that opening an empty replica waits for the channel's directory record.
const DIRECTORY_WAIT: Duration = Duration::from_secs(1);

impl Groups {
    pub(super) async fn open_replica(
        &self,
        group: &GroupHandle,
    ) -> Result<Arc<Replica>, ReadError> {
        let (ctx, id) = (&self.ctx, group.id);
        if self.witness.is_unused_restore() {
            return Err(ReadError::NoLeader);
        }
        if let Some(before) = group.before() {
            before.ended().await;
        }
        // If this disk was restored from an old copy, it may lack votes that the node has cast. The peers'
        // introductions reveal that.
        self.witness.wait_for_introductions().await;
        let (turn, stored, moved) = loop {
            let turn = self
                .openings
                .turn(group.share(), group.wait_until_wanted())
                .await;
            if ctx.is_stopping() {
                return Err(ReadError::Stopping);
            }
            // A deletion that is applied after this check waits for the replica to open, and then stops it.
            if self.is_deleted(id)? {
                group.set_deleted();
                return Err(ReadError::NotFound);
            }
            let moved =
                moves::changed_placement(&ctx.directory_rows(), id.0).map_err(storage_error)?;
            if moved.as_ref().is_some_and(|it| !it.is_held_by(ctx.node())) {
                return Err(ReadError::NoLeader);
            }
            let stored = ctx.store.group(id).map_err(|error| match error {
                // The replica awaits its admission, or a request still holds the instance that was released.
                storage::Error::Destroyed(_) | storage::Error::GroupOpen(_) if moved.is_some() => {
                    ReadError::NoLeader
                }
                error => storage_error(error),
            })?;
            if !stored.is_pristine() || id == DIRECTORY || group.has_record() {
                break (turn, stored, moved.is_some());
            }
            // Release the permit, so that other groups do not wait for the directory too.
            drop((stored, turn));
            self.wait_for_channel(group).await?;
            group.skip_opening_queue();
        };
        let recovering = group.replica_status().lacks_state();
        let mut first_voters = None;
        if id != DIRECTORY && stored.is_pristine() && !recovering {
            first_voters = self.first_voters(group)?;
        }
        // A replica is admitted only after the local directory has its placement.
        let admission_index = match moved {
            true => holding::admission_index(&ctx.store, id).map_err(storage_error)?,
            false => None,
        };
        // A damaged replica that had reached the index may vote by the log that it remembers.
        let remembered = ctx.store.loss(id).and_then(|loss| loss.last?);
        let admission_index =
            admission_index.filter(|index| remembered.is_none_or(|last| last.index < *index));
        #[cfg(feature = "sim")]
        let admission_index = admission_index
            .filter(|_| !planted_membership::is_planted(planted_membership::Bug::EarlyVote));
        let may_resume = self.registry.take_closed_as_leader(id);
        if recovering && stored.vote().is_none() {
            promise(&self.recovery, &self.witness, group, &stored).await?;
        }
        // Create the tap first: the replica applies entries before other tasks can see it, and those must be
        // delivered too.
        let tap = Arc::new(DeliveryBuffer::new(
            Arc::clone(ctx),
            id,
            self.feeds.heads.publisher(id),
            Arc::clone(&self.timers),
            self.backlog.opening(id),
        ));
        let opening = Opening {
            may_campaign: !recovering
                && admission_index.is_none_or(|index| has_reached(&stored, index)),
            may_resume,
            may_begin: id.0 >= self.bootstrapped_before.load(Ordering::Acquire),
            replicas: first_voters,
            turn: Box::new(turn),
        };
        let kind = match id == DIRECTORY {
            true => Kind::Directory,
            false => Kind::Channel,
        };
        let commits = Arc::clone(&tap) as Arc<dyn Commits>;
        let links = Arc::clone(ctx);
        let peer = move |node| links.peer(node);
        let consensus = Consensus::open(
            &self.consensus,
            kind,
            stored.clone(),
            commits,
            opening,
            peer,
        );
        let consensus = consensus.await.map_err(storage_error)?;
        tap.begin(consensus.progress().borrow().head);
        self.opened.fetch_add(1, Ordering::Relaxed);
        let rows = GroupRows::new(stored);
        Ok(Arc::new(Replica::new(
            consensus,
            tap,
            rows,
            admission_index,
        )))
    }

    /// Returns the voters with which an empty replica bootstraps the group, or `None` if it must receive the log from
    /// the leader.
    ///
    /// # Errors
    /// `NoLeader` unless this node is a voter. Any other empty replica opens only after its admission.
    fn first_voters(&self, group: &GroupHandle) -> Result<Option<Vec<NodeId>>, ReadError> {
        group.reload_placement();
        #[cfg(feature = "sim")]
        if planted_membership::is_planted(planted_membership::Bug::SecondBootstrap) {
            return Ok(group.placement().map(|it| it.target().to_vec()));
        }
        let placement = group
            .placement()
            .filter(|it| it.voters.contains(&self.ctx.node()));
        let placement = placement.ok_or(ReadError::NoLeader)?;
        // Before the first move has finished, the voters are the initial ones. Afterwards, only an operator's recovery
        // leaves every voter empty.
        let is_first = !placement.has_moved || self.recovery.was_recovered(group.id);
        Ok(is_first.then(|| placement.voters.clone()))
    }

    /// Waits until the local directory lists the channel. An empty replica needs that record to bootstrap,
    /// and a peer may have learned of the channel sooner.
    async fn wait_for_channel(&self, group: &GroupHandle) -> Result<(), ReadError> {
        group.load_record();
        if group.has_record() {
            return Ok(());
        }
        let directory = self.directory();
        if directory.open_replica().is_none() {
            return Err(ReadError::NoLeader);
        }
        let caught_up = tokio::time::timeout(DIRECTORY_WAIT, directory.is_caught_up());
        caught_up.await.unwrap_or(Err(ReadError::NoLeader))?;
        group.load_checked()?;
        match group.has_record() {
            true => Ok(()),
            false => Err(ReadError::NotFound),
        }
    }
}
