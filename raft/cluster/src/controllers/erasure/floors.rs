//! The task that frees disk space without waiting for a round: after a trim, the deletion of a channel, or many
//! read marks.

use std::sync::Arc;
use std::time::Duration;

use accord_machine::DIRECTORY;
use accord_machine::directory::Backups;
use accord_machine::directory::members;
use accord_runtime::pause;
use accord_storage::Floor;
use accord_storage::GroupId;
use accord_storage::Space;
use accord_storage::Store;
use futures_util::StreamExt;
use tokio::time::Instant;

use super::Erasure;
use super::blocking;
use super::marks::MarkLog;
use super::marks::Observed;
use super::replica::higher_floor;
use crate::api::ReadError;

/// The interval between passes. A pass raises the floors that the previous one found, so a follower that is
/// less than this behind still gets its entries from the log.
const PASS_INTERVAL: Duration = Duration::from_secs(5);
/// The pause after reclaiming space on a disk that is short of it, where each attempt flushes the memtables.
const LOW_SPACE_PAUSE: Duration = Duration::from_secs(10);
/// The maximum number of floors that are raised concurrently.
const CONCURRENCY_MAX: usize = 8;

pub(super) async fn run(erasure: Arc<Erasure>) {
    // The queue shows what an earlier process has left. A failure of the store stops the node.
    let _ = erasure.on_store(Store::count_erasures).await;
    // A compaction can take minutes, and must not delay the floors of a busy channel.
    futures_util::future::join(raise_floors(&erasure), reclaim(&erasure)).await;
}

async fn raise_floors(erasure: &Erasure) {
    let store = &erasure.ctx.store;
    let mut changed = store.groups_to_erase();
    let mut cursor = 0;
    let mut floors = Vec::new();
    let mut marks = MarkLog::default();
    let mut passed = Instant::now();
    loop {
        if passed.elapsed() >= PASS_INTERVAL || store.space() < Space::Ample {
            let newer;
            (newer, cursor) = store.changed_groups(cursor);
            changed.extend(newer.unwrap_or_else(|| store.groups_to_erase()));
            if let Some(entry) = observe_directory(erasure).and_then(|now| marks.floor(now)) {
                floors.push((
                    DIRECTORY,
                    Floor {
                        entry,
                        ..Floor::default()
                    },
                ));
            }
            changed.extend(raise(erasure, floors).await);
            changed.sort_unstable();
            changed.dedup();
            floors = find(store, std::mem::take(&mut changed))
                .await
                .unwrap_or_default();
            passed = Instant::now();
        }
        erasure.next_check().await;
    }
}

fn observe_directory(erasure: &Erasure) -> Option<Observed> {
    let replica = erasure.groups.directory().open_replica()?;
    Some(Observed {
        revision: members::revision(&replica.rows).ok()?,
        applied: replica.consensus.group().applied()?.index,
        now_ms: erasure.ctx.now_ms(),
        backup_ms: Backups::of(&replica.rows).ok()?.newest_ms,
    })
}

async fn reclaim(erasure: &Erasure) {
    let store = &erasure.ctx.store;
    loop {
        if store.can_reclaim() {
            let result = erasure.on_store(Store::reclaim).await;
            if result.is_err() || store.space() < Space::Ample {
                pause(LOW_SPACE_PAUSE).await;
            }
        }
        erasure.next_check().await;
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
