//! Reviews one replica's entries, blanks them, and raises its floor.
//!
//! Reads use snapshots, so they do not wake a hibernating group. Only a write opens the replica, because the
//! engine that runs it must purge the entries first.

use std::sync::Arc;
use std::time::Duration;

use accord_consensus::SnapshotRows;
use accord_consensus::completion;
use accord_machine::DIRECTORY;
use accord_machine::channel;
use accord_machine::channel::Review;
use accord_runtime::pause;
use accord_storage as storage;
use accord_storage::Cutoff;
use accord_storage::Entry;
use accord_storage::Floor;
use accord_storage::GroupId;
use accord_storage::LogSpan;
use accord_storage::Store;
use tokio::time::Instant;

use super::Erasure;
use super::blocking;
use crate::api::ReadError;
use crate::api::storage_error;
use crate::groups::group::GroupHandle;
use crate::groups::group::Replica;
use crate::groups::stored;

/// The number of a group's queued reviews that are in memory at a time.
const PAGE_REVIEWS: usize = 32_768;
/// The work after which background work pauses. Shorter pauses would exceed the timer's resolution.
const SLICE: Duration = Duration::from_millis(10);

/// Limits background work to half of the time.
#[derive(Default)]
pub(super) struct Pacer {
    worked: Duration,
}

impl Pacer {
    pub(super) async fn pace<T>(&mut self, work: impl Future<Output = T>) -> T {
        let began = Instant::now();
        let result = work.await;
        self.worked += began.elapsed();
        if self.worked >= SLICE {
            pause(std::mem::take(&mut self.worked)).await;
        }
        result
    }
}

impl Erasure {
    /// Finishes a group's reviews from before `cutoff`, except for those of entries that are not applied yet.
    pub(super) async fn review_queued(
        &self,
        id: GroupId,
        cutoff: Cutoff,
        pacer: &mut Pacer,
    ) -> Result<(), ReadError> {
        let mut after = None;
        loop {
            let read = self.on_store(move |store| {
                let mut reviews = store.reviews(id, after.as_ref(), cutoff, PAGE_REVIEWS)?;
                let applied = stored::own_copy(store, id)?
                    .applied()
                    .map(|applied| applied.index);
                let is_destroyed = store.is_destroyed(id)?;
                reviews.retain(|review| is_destroyed || Some(review.span.last) <= applied);
                Ok(reviews)
            });
            let mut reviews = pacer.pace(read).await?;
            if reviews.is_empty() {
                return Ok(());
            }
            let spans = reviews.iter().map(|review| review.span.clone());
            self.review(id, spans.collect(), pacer).await?;
            let (done, written) = completion();
            self.ctx.store.finish_reviews(id, &reviews, done);
            written.wait().await.map_err(storage_error)?;
            after = reviews.pop();
        }
    }

    /// Removes the unneeded text that the applied entries in `spans` contain or refer to.
    pub(super) async fn review(
        &self,
        id: GroupId,
        spans: Vec<LogSpan>,
        pacer: &mut Pacer,
    ) -> Result<(), ReadError> {
        if id == DIRECTORY {
            // Nothing reads the directory's purged entries, so they can all go.
            let entry = spans.iter().map(|span| span.last + 1).max().unwrap_or(0);
            let floor = Floor {
                entry,
                ..Floor::default()
            };
            return self.raise_floor(id, floor).await;
        }
        let mut review = Review::default();
        for span in spans {
            review.add(span.first..=span.last, span.index_hint);
        }
        while !review.is_done() {
            let store = self.ctx.store.clone();
            let step = blocking(move || {
                Ok(step(&store, id, &mut review)?.map(|blanked| (blanked, review)))
            });
            let Some((blanked, rest)) = pacer.pace(step).await? else {
                return Ok(());
            };
            review = rest;
            self.rewrite(id, blanked).await?;
        }
        let store = self.ctx.store.clone();
        match blocking(move || higher_floor(&store, id)).await? {
            Some(floor) => self.raise_floor(id, floor).await,
            None => Ok(()),
        }
    }

    /// Purges and deletes the entries below `floor`, and their index rows.
    pub(super) async fn raise_floor(&self, id: GroupId, floor: Floor) -> Result<(), ReadError> {
        let Some(last) = floor.entry.checked_sub(1) else {
            return Ok(());
        };
        self.write_purged(id, last, move |group, done| group.raise_floor(&floor, done))
            .await
    }

    async fn rewrite(&self, id: GroupId, entries: Vec<Entry>) -> Result<(), ReadError> {
        let Some(last) = entries.last().map(|entry| entry.log_id.index) else {
            return Ok(());
        };
        self.write_purged(id, last, move |group, done| group.rewrite(entries, done))
            .await
    }

    /// Purges a replica's log through the applied entry `last`, and then waits for `write`.
    async fn write_purged(
        &self,
        id: GroupId,
        last: u64,
        write: impl FnOnce(&storage::Group, storage::Done) + Send + 'static,
    ) -> Result<(), ReadError> {
        let (_awake, replica) = self.open(id).await?;
        if !replica.consensus.purge_through(last).await {
            return Err(ReadError::Busy);
        }
        let (done, written) = completion();
        let queued = blocking(move || {
            write(replica.consensus.group(), done);
            Ok(())
        });
        queued.await?;
        written.wait().await.map_err(storage_error)
    }

    /// Opens a replica without counting that as use, so that it hibernates again soon.
    async fn open(&self, id: GroupId) -> Result<(GroupHandle, Arc<Replica>), ReadError> {
        let group = self.groups.get(id);
        group.load_record();
        let replica = group.replica().await?;
        Ok((group, replica))
    }
}

/// Returns the floor of a channel's retained history, if the replica stores entries below it.
pub(super) fn higher_floor(store: &Store, id: GroupId) -> Result<Option<Floor>, ReadError> {
    let snapshot = stored::own_copy(store, id).map_err(storage_error)?;
    let stored_from = snapshot.first_entry();
    let rows = SnapshotRows::new(snapshot);
    let found = channel::floor_row(&rows).map_err(storage_error)?;
    let Some((first, row)) = found.filter(|(_, row)| row.log_index > stored_from) else {
        return Ok(None);
    };
    Ok(Some(Floor {
        entry: row.log_index,
        index_key: channel::index_key(first),
        deleted_rows: channel::trimmed_rows(&rows).map_err(storage_error)?,
    }))
}

/// Runs one step of a review, and returns the blanked entries in order. Returns `None` if the replica is empty
/// or destroyed.
fn step(store: &Store, id: GroupId, review: &mut Review) -> Result<Option<Vec<Entry>>, ReadError> {
    let snapshot = stored::own_copy(store, id).map_err(storage_error)?;
    if snapshot.applied().is_none() {
        return Ok(None);
    }
    let mut entries = Vec::new();
    for (index, payload) in review
        .step(&SnapshotRows::new(snapshot.clone()))
        .map_err(storage_error)?
    {
        let stored = snapshot.entry(index).map_err(storage_error)?;
        entries.extend(stored.map(|stored| Entry { payload, ..stored }));
    }
    Ok(Some(entries))
}
