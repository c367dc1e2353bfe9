//! The task that runs rounds of erasure, periodically and on request.

use std::sync::Arc;
use std::time::Duration;

use accord_consensus::completion;
use accord_machine::directory;
use accord_runtime::lock::lock;
use accord_runtime::pause;
use accord_storage as storage;
use accord_storage::GroupId;
use accord_storage::LogSpan;
use accord_storage::Space;
use accord_storage::Store;
use bincode::Decode;
use bincode::Encode;

use super::Erasure;
use super::REQUESTED_FACT;
use super::catch_up::Cursors;
use super::replica::Pacer;
use super::wire;
use super::wire::Requests;
use crate::api::ReadError;
use crate::deletion;
use crate::group::storage_error;

const PROGRESS_FACT: &str = "erasure progress";
/// Bounds of the exponential backoff after an incomplete round.
const RETRY_PAUSE_MIN: Duration = Duration::from_millis(500);
const RETRY_PAUSE_MAX: Duration = Duration::from_secs(300);
/// A round waits for at most five seconds until deleted channels are destroyed.
const DELETION_CHECKS_MAX: usize = 100;
const DELETION_CHECK_INTERVAL: Duration = Duration::from_millis(50);
/// The number of old groups after which their examination saves its progress.
const SAVE_EVERY_GROUPS: u64 = 256;

/// The state that survives a restart. A crash can lose its last update, which only repeats work.
#[derive(Debug, Encode, Decode)]
struct Progress {
    completed: Requests,
    /// The cluster time at which the last completed round began.
    began_ms: u64,
    /// The first group that may have entries from an older program, which queued no reviews.
    first_old_group: Option<u64>,
}

struct Rounds {
    erasure: Arc<Erasure>,
    progress: Progress,
    cursors: Cursors,
}

pub(super) async fn run(erasure: Arc<Erasure>) {
    let now_ms = erasure.ctx.clocks.now_ms();
    let (progress, requested) = match erasure.on_store(move |store| load(store, now_ms)).await {
        Ok(loaded) => loaded,
        Err(error) => return tracing::error!(%error, "the progress of erasure cannot be read"),
    };
    erasure.learn_requests(&progress.completed);
    erasure.learn_requests(&requested);
    let mut rounds = Rounds {
        erasure: Arc::clone(&erasure),
        progress,
        cursors: Cursors::new(),
    };
    rounds.publish();
    let mut retry_pause = RETRY_PAUSE_MIN;
    loop {
        while !rounds.is_due() {
            tokio::select! {
                biased;
                () = erasure.requested.notified() => {}
                () = erasure.next_check() => {}
            }
        }
        let Err(error) = rounds.run().await else {
            retry_pause = RETRY_PAUSE_MIN;
            continue;
        };
        // Elections and restarts make single rounds fail.
        if retry_pause > RETRY_PAUSE_MIN * 8 {
            tracing::warn!(%error, "erasure is incomplete, and will be retried");
        }
        tokio::select! {
            biased;
            () = erasure.requested.notified() => retry_pause = RETRY_PAUSE_MIN,
            () = pause(retry_pause) => retry_pause = RETRY_PAUSE_MAX.min(retry_pause * 2),
        }
    }
}

fn load(store: &Store, now_ms: u64) -> Result<(Progress, Requests), storage::Error> {
    let damaged = |error| storage::Error::Read(format!("the progress of erasure: {error}"));
    let requested = store
        .fact(REQUESTED_FACT)?
        .map(|bytes| wire::decode(&bytes));
    let progress = match store.fact(PROGRESS_FACT)? {
        Some(bytes) => wire::decode(&bytes).map_err(damaged)?,
        None => {
            let progress = Progress {
                completed: Requests::default(),
                began_ms: now_ms,
                // No older program has used a store that this process created.
                first_old_group: (store.recovered_sequence() > 0).then_some(1),
            };
            store.set_fact_unsynced(PROGRESS_FACT, wire::encode(&progress));
            progress
        }
    };
    Ok((
        progress,
        requested.transpose().map_err(damaged)?.unwrap_or_default(),
    ))
}

impl Rounds {
    fn is_due(&self) -> bool {
        let Erasure { ctx, state, .. } = &*self.erasure;
        // The other half of the allowed delay is for the round itself. A clock that was wrong postpones nothing.
        let since = Duration::from_millis(ctx.clocks.now_ms().abs_diff(self.progress.began_ms));
        since >= ctx.options.erase_within / 2
            || !self.progress.completed.includes(&lock(state).requested)
    }

    /// Runs one round. A replica that fails does not keep the others from being erased.
    async fn run(&mut self) -> Result<(), ReadError> {
        let erasure = Arc::clone(&self.erasure);
        let store = &erasure.ctx.store;
        if store.space() == Space::Full {
            return Err(ReadError::Storage(
                "the disk is too full for a compaction".into(),
            ));
        }
        let (requested, began_ms) = (
            lock(&erasure.state).requested.clone(),
            erasure.ctx.clocks.now_ms(),
        );
        let mut result = erasure.catch_up(&mut self.cursors).await;
        result = result.and(self.wait_for_deletions().await);
        let mut pacer = Pacer::default();
        result = result.and(self.review_old_groups(&mut pacer).await);
        let cutoff = store.erasure_cutoff().await.map_err(storage_error)?;
        erasure.on_store(Store::count_erasures).await?;
        let groups = store.groups_to_erase();
        for id in &groups {
            result = result.and(erasure.review_queued(*id, cutoff, &mut pacer).await);
        }
        if !groups.is_empty() {
            let cutoff = store.erasure_cutoff().await.map_err(storage_error)?;
            erasure.on_store(move |store| store.erase(cutoff)).await?;
            erasure.on_store(Store::count_erasures).await?;
        }
        result?;
        if !groups.is_empty() {
            tracing::info!(groups = groups.len(), "erased removed text from the files");
        }
        (self.progress.completed, self.progress.began_ms) = (requested, began_ms);
        self.save();
        Ok(())
    }

    /// Waits until the replicas of all deleted channels are destroyed, which queues them for erasure.
    async fn wait_for_deletions(&self) -> Result<(), ReadError> {
        for _ in 0..DELETION_CHECKS_MAX {
            if deletion::pending(&self.erasure.groups)? == 0 {
                return Ok(());
            }
            pause(DELETION_CHECK_INTERVAL).await;
        }
        Err(ReadError::Busy)
    }

    /// Reviews the whole log of every group, once after an upgrade, and queues a compaction of everything.
    async fn review_old_groups(&mut self, pacer: &mut Pacer) -> Result<(), ReadError> {
        let Some(first) = self.progress.first_old_group else {
            return Ok(());
        };
        let erasure = Arc::clone(&self.erasure);
        let next_group =
            directory::next_group(&erasure.ctx.directory_rows()).map_err(storage_error)?;
        for id in (first..next_group).map(GroupId) {
            self.progress.first_old_group = Some(id.0);
            if id.0.is_multiple_of(SAVE_EVERY_GROUPS) {
                self.save();
            }
            let log = erasure.on_store(move |store| {
                let snapshot = store.snapshot(id)?;
                Ok(snapshot.applied().map(|applied| LogSpan {
                    first: snapshot.first_entry(),
                    last: applied.index,
                    index_hint: None,
                }))
            });
            if let Some(log) = pacer.pace(log).await? {
                erasure.review(id, vec![log], pacer).await?;
            }
        }
        let (done, written) = completion();
        erasure.ctx.store.queue_full_compaction(done);
        written.wait().await.map_err(storage_error)?;
        self.progress.first_old_group = None;
        self.save();
        Ok(())
    }

    fn save(&self) {
        self.erasure
            .ctx
            .store
            .set_fact_unsynced(PROGRESS_FACT, wire::encode(&self.progress));
        self.publish();
    }

    fn publish(&self) {
        let mut state = lock(&self.erasure.state);
        state.completed = self.progress.completed.clone();
        state.began_ms = Some(self.progress.began_ms);
        state.has_old_data = self.progress.first_old_group.is_some();
    }
}
