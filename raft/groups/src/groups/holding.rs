//! The start and the end of a replica on this node: its admission index, and its release.

use crate::context::stored_number;
use std::sync::Arc;
use std::time::Duration;

use accord_machine::directory::moves;
use accord_runtime::lock::lock;
use accord_runtime::pause;
use accord_storage as storage;
use accord_storage::GroupId;
use accord_storage::Store;
use tokio::sync::oneshot;

use super::Groups;
use crate::api::ReadError;
use crate::api::storage_error;
use crate::groups::group::GroupHandle;
use crate::groups::group::Replica;

/// The delay before another attempt to release a replica that a request still holds.
const RETRY_DELAY: Duration = Duration::from_millis(50);

/// Whether the store has a replica of the group. Every replica has a vote before it has anything else.
///
/// # Errors
/// If the store cannot be read.
pub fn has_replica(store: &Store, id: GroupId) -> Result<bool, storage::Error> {
    Ok(store.vote(id)?.is_some() && !store.is_destroyed(id)?)
}

/// Records the log index that the replica must reach before it votes. The group's next write makes it durable.
pub fn set_admission_index(store: &Store, id: GroupId, index: u64) {
    store.set_fact_unsynced(&admission_fact(id), index.to_le_bytes().to_vec());
}

/// Returns the index from the replica's last admission, or `None` if it was never admitted.
pub(super) fn admission_index(store: &Store, id: GroupId) -> Result<Option<u64>, storage::Error> {
    stored_number(store, &admission_fact(id))
}

/// Enables the election timer of a newly opened replica once it has reached its admission index.
pub(super) fn allow_elections_once_admitted(group: &GroupHandle, replica: &Arc<Replica>) {
    if replica.is_admitted() {
        return;
    }
    let (mut progress, group, replica) = (
        replica.consensus.progress(),
        group.downgrade(),
        Arc::downgrade(replica),
    );
    accord_runtime::spawn(async move {
        while progress.changed().await.is_ok()
            && let Some(replica) = replica.upgrade()
        {
            if replica.is_admitted()
                && group
                    .upgrade()
                    .is_some_and(|group| !group.replica_status().lacks_state())
            {
                return replica.consensus.allow_elections();
            }
        }
    });
}

fn admission_fact(id: GroupId) -> String {
    format!("admitted {id}")
}

impl Groups {
    /// Whether the local directory shows that a channel has moved, and that this node does not hold it.
    ///
    /// # Errors
    /// If the directory cannot be read.
    pub fn has_moved_away(&self, id: GroupId) -> Result<bool, ReadError> {
        let found =
            moves::changed_placement(&self.ctx.directory_rows(), id.0).map_err(storage_error)?;
        Ok(found.is_some_and(|placement| !placement.is_held_by(self.ctx.node())))
    }

    /// Releases the replicas of these groups that an unfinished move has added to this node. A repair continues from
    /// a voter's log, which may lack entries that they have applied.
    ///
    /// # Errors
    /// If the store fails.
    pub async fn release_added(&self, ids: Vec<GroupId>) -> Result<(), ReadError> {
        for id in ids {
            let is_added = || {
                let found = moves::changed_placement(&self.ctx.directory_rows(), id.0);
                let found = found.map_err(storage_error)?;
                Ok(found.is_some_and(|it| !it.voters.contains(&self.ctx.node())))
            };
            self.release(id, is_added).await?;
        }
        Ok(())
    }

    /// Stops the local replica and deletes its data, for as long as `is_due` returns true. The group and its lane
    /// stay, so this node's pending commands continue in order on the other replicas.
    ///
    /// # Errors
    /// If the store fails.
    pub async fn release(
        &self,
        id: GroupId,
        is_due: impl Fn() -> Result<bool, ReadError>,
    ) -> Result<(), ReadError> {
        let store = &self.ctx.store;
        // A group that is not awake reads the current placement before it bootstraps.
        if self.registry.look(id, |_| ()).is_none()
            && !has_replica(store, id).map_err(storage_error)?
        {
            return Ok(());
        }
        let group = self.get(id);
        loop {
            let exclusive = group.lock_replica().await;
            if !is_due()? {
                return Ok(());
            }
            group.reload_placement();
            if group.release_replica(&exclusive).await {
                self.record_closed();
            }
            if !has_replica(store, id).map_err(storage_error)? {
                return Ok(());
            }
            self.registry.take_closed_as_leader(id);
            lock(&self.watermarks).record_release(id);
            self.feeds.heads.remove(id);
            self.timers.set_due(id, None);
            let (sender, durable) = oneshot::channel();
            // The receiver is dropped only when the node stops.
            store.release(id, Box::new(move |result| drop(sender.send(result))));
            match durable.await.map_err(|_| ReadError::Stopping)? {
                Err(storage::Error::GroupOpen(_)) => {}
                result => return result.map_err(storage_error),
            }
            drop(exclusive);
            pause(RETRY_DELAY).await;
        }
    }
}
