//! Frees disk space without waiting for a round: after a trim, the deletion of a channel, or many
//! read marks.

use std::mem::take;
use std::sync::Arc;
use std::time::Duration;

use accord_machine::DIRECTORY;
use accord_machine::directory::Backups;
use accord_machine::directory::members;
use accord_storage::Floor;
use accord_storage::GroupId;
use accord_storage::Space;
use accord_storage::Store;
use futures_util::StreamExt;
use tokio::time::Instant;

use super::CHECK_INTERVAL;
use super::Erasure;
use super::blocking;
use super::marks::MarkLog;
use super::marks::Observed;
use super::replica::higher_floor;
use crate::api::ReadError;
use crate::controllers::runner::Controller;
use crate::controllers::runner::Next;

/// The interval between passes. A pass raises the floors that the previous one found, so a follower that is
/// less than this behind still gets its entries from the log.
const PASS_INTERVAL: Duration = Duration::from_secs(5);
/// The pause after reclaiming space on a disk that is short of it, where each attempt flushes the memtables.
const LOW_SPACE_PAUSE: Duration = Duration::from_secs(10);
/// The maximum number of floors that are raised concurrently.
const CONCURRENCY_MAX: usize = 8;

pub(crate) struct RaiseFloors {
    erasure: Arc<Erasure>,
    /// The groups to examine in the next pass, and the place up to which the store's list of them has been read.
    changed: Vec<GroupId>,
    cursor: u64,
    /// The floors that the last pass has found.
    floors: Vec<(GroupId, Floor)>,
    marks: MarkLog,
    passed: Instant,
}

impl RaiseFloors {
    pub(crate) async fn start(erasure: Arc<Erasure>) -> Self {
        erasure.wait_for_level().await;
        // The queue shows what an earlier process has left. A failure of the store stops the node.
        let _ = erasure.on_store(Store::count_erasures).await;
        RaiseFloors {
            changed: erasure.ctx.store.groups_to_erase(),
            erasure,
            cursor: 0,
            floors: Vec::new(),
            marks: MarkLog::default(),
            passed: Instant::now(),
        }
    }
}

impl Controller for RaiseFloors {
    const NAME: &'static str = "floors";

    async fn step(&mut self) -> Result<Next, ReadError> {
        let (erasure, store) = (&self.erasure, &self.erasure.ctx.store);
        if self.passed.elapsed() < PASS_INTERVAL && store.space() == Space::Ample {
            return Ok(Next::Beat(CHECK_INTERVAL));
        }
        let (mut changed, mut floors) = (take(&mut self.changed), take(&mut self.floors));
        let newer;
        (newer, self.cursor) = store.changed_groups(self.cursor);
        changed.extend(newer.unwrap_or_else(|| store.groups_to_erase()));
        if let Some(entry) = observe_directory(erasure).and_then(|now| self.marks.floor(now)) {
            let floor = Floor {
                entry,
                ..Floor::default()
            };
            floors.push((DIRECTORY, floor));
        }
        changed.extend(raise(erasure, floors).await);
        changed.sort_unstable();
        changed.dedup();
        self.floors = find(store, changed).await?;
        self.passed = Instant::now();
        Ok(Next::Beat(CHECK_INTERVAL))
    }
}

fn observe_directory(erasure: &Erasure) -> Option<Observed> {
    let replica = erasure.groups.directory().open_replica()?;
    Some(Observed {
        revision: members::revision(&replica.rows).ok()?,
        marks: members::mark_count(&replica.rows).ok()?,
        is_disk_short: erasure.ctx.store.space() < Space::Ample,
        applied: replica.consensus.group().applied()?.index,
        now_ms: erasure.ctx.now_ms(),
        backup_ms: Backups::of(&replica.rows).ok()?.newest_ms,
    })
}

/// Compacts the files below the floors. That can take minutes, so it must not delay [`RaiseFloors`].
pub(crate) struct Reclaim(Arc<Erasure>);

impl Reclaim {
    pub(crate) async fn start(erasure: Arc<Erasure>) -> Self {
        erasure.wait_for_level().await;
        Reclaim(erasure)
    }
}

impl Controller for Reclaim {
    const NAME: &'static str = "reclaim";
    const BACKOFF_MIN: Duration = LOW_SPACE_PAUSE;

    async fn step(&mut self) -> Result<Next, ReadError> {
        let store = &self.0.ctx.store;
        if store.can_reclaim() {
            self.0.on_store(Store::reclaim).await?;
            if store.space() < Space::Ample {
                return Ok(Next::after(LOW_SPACE_PAUSE));
            }
        }
        Ok(Next::Beat(CHECK_INTERVAL))
    }
}

async fn find(store: &Store, groups: Vec<GroupId>) -> Result<Vec<(GroupId, Floor)>, ReadError> {
    if groups.is_empty() {
        return Ok(Vec::new());
    }
    let store = store.clone();
    blocking(move || {
        let channels = groups.into_iter().filter(|id| *id != DIRECTORY);
        Ok(channels
            .filter_map(|id| Some((id, higher_floor(&store, id).ok()??)))
            .collect())
    })
    .await
}

/// Returns the groups that were too busy. A full disk admits no further trim that would repeat the attempt.
async fn raise(erasure: &Erasure, floors: Vec<(GroupId, Floor)>) -> Vec<GroupId> {
    let raise = |(id, floor): (GroupId, Floor)| async move {
        let error = erasure.raise_floor(id, floor).await.err()?;
        tracing::debug!(group = id.0, %error, "trimmed entries could not be deleted yet");
        (error == ReadError::Busy).then_some(id)
    };
    let results = futures_util::stream::iter(floors).map(raise);
    let results = results.buffer_unordered(CONCURRENCY_MAX);
    results.filter_map(std::future::ready).collect().await
}
