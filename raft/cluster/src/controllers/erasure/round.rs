//! Runs rounds of erasure, periodically and on request.

use std::sync::Arc;
use std::time::Duration;

use accord_consensus::completion;
use accord_machine::directory;
use accord_runtime::lock::lock;
use accord_runtime::pause;
use accord_storage as storage;
use accord_storage::Cutoff;
use accord_storage::GroupId;
use accord_storage::LogSpan;
use accord_storage::Space;
use accord_storage::Store;
use bincode::Decode;
use bincode::Encode;

use super::CHECK_INTERVAL;
use super::Erasure;
use super::REQUESTED_FACT;
use super::catch_up::Backlog;
use super::catch_up::Cursors;
use super::replica::Pacer;
use super::wire;
use super::wire::Requests;
use crate::api::ReadError;
use crate::api::storage_error;
use crate::controllers::deletion;
use crate::controllers::runner::Controller;
use crate::controllers::runner::Next;
use crate::groups::stored;

const PROGRESS_FACT: &str = "erasure progress";
/// A round waits for at most five seconds until deleted channels are destroyed.
const DELETION_CHECKS_MAX: usize = 100;
const DELETION_CHECK_INTERVAL: Duration = Duration::from_millis(50);
/// The number of old groups after which their examination saves its progress.
const SAVE_EVERY_GROUPS: u64 = 256;

/// Overwritten state values start a round early, once they take this much space and the last round began at
/// least `EARLY_ROUND_INTERVAL` ago.
const GARBAGE_BYTES_MAX: u64 = 32 << 20;
const EARLY_ROUND_INTERVAL: Duration = Duration::from_secs(10);

/// The state that survives a restart. A crash can lose its last update, which only repeats work.
#[derive(Debug, Encode, Decode)]
struct Progress {
    completed: Requests,
    /// The cluster time at which the last completed round began.
    began_ms: u64,
    /// The first group that may have entries from an older program, which queued no reviews.
    first_old_group: Option<u64>,
}

/// The state of one round, which its retries share.
struct Round {
    /// The requests that were known when the round began.
    requested: Requests,
    began_ms: u64,
    backlog: Option<Backlog>,
    /// The groups whose last review failed.
    unreviewed: Vec<GroupId>,
    /// The work that was left at the round's last compaction. A retry compacts again only if less is left.
    left_at_compaction: Option<usize>,
}

pub(crate) struct Rounds {
    erasure: Arc<Erasure>,
    progress: Progress,
    cursors: Cursors,
    incomplete: Option<Round>,
}

impl Controller for Rounds {
    const NAME: &'static str = "erasure";
    const BACKOFF_MIN: Duration = Duration::from_millis(500);
    const BACKOFF_MAX: Duration = Duration::from_secs(300);

    async fn step(&mut self) -> Result<Next, ReadError> {
        if !self.is_due() {
            return Ok(Next::Beat(CHECK_INTERVAL));
        }
        self.run().await?;
        Ok(Next::Now)
    }

    async fn event(&mut self) {
        self.erasure.requested.notified().await;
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
    pub(crate) async fn start(erasure: Arc<Erasure>) -> Self {
        erasure.wait_for_level().await;
        let now_ms = erasure.ctx.clocks.now_ms();
        let (progress, requested) = match erasure.on_store(move |store| load(store, now_ms)).await {
            Ok(loaded) => loaded,
            Err(error) => {
                if !erasure.ctx.is_stopping() {
                    tracing::error!(%error, "the progress of erasure cannot be read; this node stops");
                    accord_runtime::end_process(storage::EXIT_CODE_FATAL);
                }
                return std::future::pending().await;
            }
        };
        erasure.learn_requests(&progress.completed);
        erasure.learn_requests(&requested);
        let rounds = Rounds {
            erasure,
            progress,
            cursors: Cursors::new(),
            incomplete: None,
        };
        rounds.publish();
        rounds
    }

    fn is_due(&self) -> bool {
        self.is_outdated(&self.progress.completed, self.progress.began_ms)
    }

    /// Returns whether another round must follow one that began at `began_ms` and knew of `requested`.
    fn is_outdated(&self, requested: &Requests, began_ms: u64) -> bool {
        let Erasure { ctx, state, .. } = &*self.erasure;
        // The other half of the allowed delay is for the round itself. A clock that was wrong postpones nothing.
        let since = Duration::from_millis(ctx.clocks.now_ms().abs_diff(began_ms));
        let has_garbage = ctx.store.garbage_bytes() >= GARBAGE_BYTES_MAX;
        since >= ctx.options.erase_within / 2
            || has_garbage && since >= EARLY_ROUND_INTERVAL
            || !requested.includes(&lock(state).requested)
    }

    /// Continues the incomplete round, or begins a new one if that is due.
    async fn run(&mut self) -> Result<(), ReadError> {
        if self.erasure.ctx.store.space() == Space::Full {
            return Err(storage_error(storage::Error::NoSpace));
        }
        let incomplete = self.incomplete.take();
        let incomplete = incomplete.filter(|it| !self.is_outdated(&it.requested, it.began_ms));
        if incomplete.is_none() {
            self.erasure.ctx.store.reset_garbage_bytes();
        }
        let mut round = incomplete.unwrap_or_else(|| Round {
            requested: lock(&self.erasure.state).requested.clone(),
            began_ms: self.erasure.ctx.clocks.now_ms(),
            backlog: None,
            unreviewed: Vec::new(),
            left_at_compaction: None,
        });
        if let Err(error) = self.attempt(&mut round).await {
            self.incomplete = Some(round);
            return Err(error);
        }
        (self.progress.completed, self.progress.began_ms) = (round.requested, round.began_ms);
        self.save();
        Ok(())
    }

    /// Does the rest of a round. A replica that fails does not keep the others from being erased.
    async fn attempt(&mut self, round: &mut Round) -> Result<(), ReadError> {
        let erasure = Arc::clone(&self.erasure);
        let store = &erasure.ctx.store;
        let mut pacer = Pacer::default();
        let steps = [
            self.catch_up(round).await,
            self.wait_for_deletions().await,
            erasure.forget_names().await,
            self.review_old_groups(&mut pacer).await,
        ];
        let unfinished = match &round.backlog {
            Some(backlog) => backlog.groups_left() + steps.iter().filter(|it| it.is_err()).count(),
            None => usize::MAX,
        };
        let left = |round: &Round| unfinished.saturating_add(round.unreviewed.len());
        let result = steps.into_iter().fold(Ok(()), Result::and);
        let cutoff = store.erasure_cutoff().await.map_err(storage_error)?;
        if let Some(before) = round.left_at_compaction {
            let failed = std::mem::take(&mut round.unreviewed);
            let retried = self.review(&failed, round, cutoff, &mut pacer).await;
            if left(round) >= before.max(1) {
                return result.and(retried);
            }
        }
        round.left_at_compaction = None;
        erasure.on_store(Store::count_erasures).await?;
        let groups = store.groups_to_erase();
        let result = result.and(self.review(&groups, round, cutoff, &mut pacer).await);
        if !groups.is_empty() {
            let cutoff = store.erasure_cutoff().await.map_err(storage_error)?;
            erasure.on_store(move |store| store.erase(cutoff)).await?;
            erasure.on_store(Store::count_erasures).await?;
        }
        round.left_at_compaction = Some(left(round));
        result?;
        if !groups.is_empty() {
            tracing::info!(groups = groups.len(), "erased removed text from the files");
        }
        Ok(())
    }

    async fn catch_up(&mut self, round: &mut Round) -> Result<(), ReadError> {
        let backlog = match round.backlog.take() {
            Some(backlog) => backlog,
            None => self.erasure.list_backlog(&self.cursors).await?,
        };
        let backlog = round.backlog.insert(backlog);
        self.erasure.catch_up(backlog, &mut self.cursors).await
    }

    /// Finishes the queued reviews of `groups`, and records in `round` which groups have failed.
    async fn review(
        &self,
        groups: &[GroupId],
        round: &mut Round,
        cutoff: Cutoff,
        pacer: &mut Pacer,
    ) -> Result<(), ReadError> {
        round.unreviewed.clear();
        let mut result = Ok(());
        for id in groups {
            let reviewed = self.erasure.review_queued(*id, cutoff, pacer).await;
            if reviewed.is_err() {
                round.unreviewed.push(*id);
            }
            result = result.and(reviewed);
        }
        result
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
                let snapshot = stored::own_copy(store, id)?;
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
