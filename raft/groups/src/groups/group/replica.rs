//! Opens a group's replica on demand and only once, and makes reads wait for the consistency that they
//! request.

use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering;
use std::time::Duration;

use accord_consensus::Consensus;
use accord_consensus::GroupRows;
use accord_consensus::OVERDUE_AFTER;
use accord_machine::DIRECTORY;
use accord_runtime::pause;
use futures_util::FutureExt;
use futures_util::TryFutureExt;
use futures_util::future::BoxFuture;
use tokio::sync::watch;
use tokio::time::Instant;

use super::handle::GroupHandle;
use super::reads;
use super::reads::ReadBatcher;
use super::tap::DeliveryBuffer;
use crate::api::Consistency;
use crate::api::ReadError;
use crate::rpc::CLIENT_DEADLINE;
use crate::rpc::replica::ReadIndex;

/// The delay before a read retries its request to the leader.
const READ_RETRY_PAUSE: Duration = Duration::from_millis(20);

pub struct Replica {
    pub consensus: Consensus,
    pub tap: Arc<DeliveryBuffer>,
    pub rows: GroupRows,
    /// Batches this node's read-index requests to the leader.
    reads: ReadBatcher,
    /// Batches the quorum confirmations that this replica performs as leader, for all nodes.
    confirmations: ReadBatcher,
    /// The length of the log when the replica opened. Set to 0 once the commit index has been requested from
    /// the leader.
    opened_length: AtomicU64,
    /// The length of the log that the newest linearizable read has to see.
    read_length: AtomicU64,
    /// The index that the log must reach before the replica votes, if a move has admitted it.
    admission_index: Option<u64>,
    /// Set when the replica stops because it has moved to another node.
    is_released: watch::Sender<bool>,
}

impl Replica {
    pub fn new(
        consensus: Consensus,
        tap: Arc<DeliveryBuffer>,
        rows: GroupRows,
        admission_index: Option<u64>,
    ) -> Replica {
        let last = consensus.group().log_state().last;
        Replica {
            opened_length: AtomicU64::new(last.map_or(0, |last| last.index + 1)),
            read_length: AtomicU64::new(0),
            consensus,
            tap,
            rows,
            reads: ReadBatcher::default(),
            confirmations: ReadBatcher::default(),
            admission_index,
            is_released: watch::Sender::new(false),
        }
    }

    /// Whether the log has reached the point of the replica's admission. Until then, the replica must not vote,
    /// campaign or serve reads.
    pub fn is_admitted(&self) -> bool {
        self.admission_index
            .is_none_or(|index| has_reached(self.consensus.group(), index))
    }

    /// Whether entries that were in the log at the opening are unapplied, and no task is requesting the commit
    /// index.
    fn may_lack_commit_index(&self) -> bool {
        let next = self.consensus.computed_next().load(Ordering::Acquire);
        next < self.opened_length.load(Ordering::Relaxed) && self.may_follow_fast_path()
    }

    /// Whether the leader has confirmed a read that needs entries which this replica has not applied.
    pub fn is_behind_a_read(&self) -> bool {
        let next = self.consensus.computed_next().load(Ordering::Acquire);
        next < self.read_length.load(Ordering::Relaxed)
    }

    pub(super) fn set_released(&self) {
        self.is_released.send_replace(true);
    }

    pub(crate) fn is_released(&self) -> bool {
        *self.is_released.borrow()
    }

    /// Returns a receiver that changes once, when the replica is released.
    pub fn released(&self) -> watch::Receiver<bool> {
        self.is_released.subscribe()
    }

    /// Whether the replica takes part in fast-path elections and replication, directly or through openraft.
    pub(crate) fn may_follow_fast_path(&self) -> bool {
        self.consensus.is_on_fast_path() || self.consensus.is_fast_path_disabled()
    }
}

/// Whether a group's log has an entry at `index` or after it.
pub(crate) fn has_reached(stored: &accord_storage::Group, index: u64) -> bool {
    stored
        .log_state()
        .last
        .is_some_and(|last| last.index >= index)
}

impl GroupHandle {
    /// Opens the replica in the background, if this node holds one and it is not open yet.
    pub fn wake(&self) {
        if self.replica_slot().is_none() && self.can_serve_locally() {
            let group = self.clone();
            accord_runtime::spawn(async move { group.replica().await.map(drop) });
        }
    }

    /// Returns the replica, opening it if necessary.
    ///
    /// # Errors
    /// - `Stopping` during shutdown.
    /// - `Recovering` if the replica lost its disk and has not recovered its vote yet.
    /// - `NoLeader` if the replica is empty and the channel's directory record does not arrive in time, or
    ///   if this node does not hold the channel.
    /// - `NotFound` if the channel was deleted.
    /// - `Storage` if the group's state cannot be read.
    pub async fn replica(&self) -> Result<Arc<Replica>, ReadError> {
        if let Some(replica) = self.open_replica() {
            return Ok(replica);
        }
        self.check_exists()?;
        if self.replica_status().lacks_state() {
            return Err(ReadError::Recovering);
        }
        self.open_replica_once().await
    }

    /// Like [`GroupHandle::replica`], but also opens a recovering replica, which first recovers its vote from
    /// its peers.
    ///
    /// # Errors
    /// Returns `Recovering` unless all peers respond, `Storage` if the group's state cannot be read, or
    /// `Stopping`.
    pub async fn open_replica_once(&self) -> Result<Arc<Replica>, ReadError> {
        if let Some(replica) = self.open_replica() {
            return Ok(replica);
        }
        self.check_exists()?;
        // Spawn a task: the caller may be cancelled, and a half-opened replica would block the next attempt.
        let group = self.clone();
        let opening = accord_runtime::spawn(async move {
            let exclusive = group.replica_lock.lock().await;
            if let Some(replica) = group.replica_slot() {
                return Ok(replica);
            }
            let replica = group.host.open(&group).await;
            match &replica {
                Ok(replica) => {
                    group.set_replica(Some(Arc::clone(replica)));
                    drop(exclusive);
                    group.host.opened(&group, replica);
                    group.recover_commit_index_soon(replica);
                }
                Err(
                    ReadError::Stopping
                    | ReadError::NoLeader
                    | ReadError::NotFound
                    | ReadError::Recovering
                    | ReadError::Damaged,
                ) => {}
                Err(error) => {
                    tracing::error!(group = group.id.0, %error, "a replica could not be opened")
                }
            }
            replica
        });
        opening.await.unwrap_or(Err(ReadError::Stopping))
    }

    /// Waits until the local replica has applied enough entries to satisfy `consistency`.
    ///
    /// # Errors
    /// Returns `NoLeader` on timeout, or `Busy`, `Stopping` or `Storage`.
    pub async fn caught_up(&self, consistency: Consistency) -> Result<Arc<Replica>, ReadError> {
        let timeout = self.ctx.options.timing.request_timeout;
        let caught_up = tokio::time::timeout(timeout, self.catch_up(consistency));
        let caught_up = caught_up.await.unwrap_or(Err(ReadError::NoLeader));
        self.check_exists().and(caught_up)
    }

    /// Like [`GroupHandle::caught_up`], but returns `None` if another replica must serve the read, also if the local one
    /// has moved away meanwhile.
    ///
    /// # Errors
    /// See [`GroupHandle::caught_up`].
    pub async fn caught_up_locally(
        &self,
        consistency: Consistency,
    ) -> Result<Option<Arc<Replica>>, ReadError> {
        if !self.can_serve_locally() {
            return Ok(None);
        }
        match self.caught_up(consistency).await {
            Err(ReadError::NoLeader) if !self.has_local_replica() => Ok(None),
            Err(_) if self.replica_status().has_halted() => Ok(None),
            caught_up => caught_up.map(Some),
        }
    }

    /// Fails with `NotFound` if the channel was deleted.
    pub fn check_exists(&self) -> Result<(), ReadError> {
        match self.is_deleted() {
            true => Err(ReadError::NotFound),
            false => Ok(()),
        }
    }

    /// Like [`GroupHandle::caught_up`] with linearizable consistency. Boxed because opening a replica may
    /// await it recursively.
    pub fn is_caught_up(&self) -> BoxFuture<'static, Result<(), ReadError>> {
        let group = self.clone();
        let caught_up = async move { group.caught_up(Consistency::Linearizable).await };
        caught_up.map_ok(drop).boxed()
    }

    async fn catch_up(&self, consistency: Consistency) -> Result<Arc<Replica>, ReadError> {
        self.touch();
        let replica = self.replica().await?;
        // While this subscription exists, the replica applies committed entries immediately. The next line
        // applies the backlog.
        let mut progress = replica.consensus.progress();
        replica.consensus.settle();
        let mut wanted = replica.consensus.computed_next().load(Ordering::Acquire);
        if consistency == Consistency::Linearizable {
            let group = self.clone();
            let rounds = Arc::clone(&replica);
            let run = || async move {
                rounds.reads.run(|| group.read_index()).await;
            };
            let index = replica.reads.index(run).await?;
            wanted = wanted.max(index + 1);
            replica.read_length.fetch_max(wanted, Ordering::Relaxed);
        } else {
            self.recover_commit_index(&replica);
        }
        let mut stopping = self.ctx.stopping.subscribe();
        let mut released = replica.released();
        let mut overdue_after = OVERDUE_AFTER;
        loop {
            let reached = progress.wait_for(|progress| progress.applied_next >= wanted);
            tokio::select! {
                reached = reached => match reached {
                    Ok(_) => return Ok(replica),
                    Err(_) => return Err(ReadError::Stopping),
                },
                _ = stopping.wait_for(|stopping| *stopping) => return Err(ReadError::Stopping),
                _ = released.wait_for(|released| *released) => return Err(ReadError::NoLeader),
                () = pause(overdue_after) => {}
            }
            self.check_exists()?;
            // On the fast path, this timeout is the replica's only way to detect lost requests. Entries
            // below `computed_next` have arrived, and only their rows are still being written.
            if replica.consensus.computed_next().load(Ordering::Acquire) < wanted {
                self.request_fall_back(&replica).await;
            }
            overdue_after *= 4;
        }
    }

    /// Like [`GroupHandle::recover_commit_index`], after a delay. The request that opened the replica usually
    /// brings the commit index, and a returning leader may need time to be elected.
    pub(crate) fn recover_commit_index_soon(&self, replica: &Arc<Replica>) {
        if self.id == DIRECTORY || !replica.may_lack_commit_index() {
            return;
        }
        let group = self.clone();
        accord_runtime::spawn(async move {
            pause(OVERDUE_AFTER).await;
            if let Some(replica) = group.open_replica()
                && group.can_serve_locally()
            {
                group.recover_commit_index(&replica);
            }
        });
    }

    /// Starts a linearizable read in the background if the replica has opened with unapplied entries. A crash can
    /// lose applied rows and with them the commit index, which a fast-path leader sends only once. The replica of
    /// an idle channel would otherwise lag forever.
    fn recover_commit_index(&self, replica: &Arc<Replica>) {
        if !replica.may_lack_commit_index() {
            return;
        }
        let length = replica.opened_length.swap(0, Ordering::Relaxed);
        if length == 0 {
            return;
        }
        let (caught_up, replica) = (self.is_caught_up(), Arc::downgrade(replica));
        accord_runtime::spawn(async move {
            if caught_up.await.is_err()
                && let Some(replica) = replica.upgrade()
            {
                // The next stale read or reconnecting peer retries.
                replica.opened_length.store(length, Ordering::Relaxed);
            }
        });
    }

    /// Requests the read index from the leader, retrying until the request timeout.
    async fn read_index(&self) -> Result<u64, ReadError> {
        let deadline = Instant::now() + self.ctx.options.timing.request_timeout;
        loop {
            if let Some(index) = self.try_read_index().await {
                return Ok(index);
            }
            self.check_exists()?;
            self.doubt_leader();
            if self.ctx.is_stopping() {
                return Err(ReadError::Stopping);
            }
            if Instant::now() >= deadline || self.replica_slot().is_none() {
                return Err(ReadError::NoLeader);
            }
            // Poll, because the leader can change without a local notification.
            pause(READ_RETRY_PAUSE).await;
        }
    }

    async fn try_read_index(&self) -> Option<u64> {
        let replica = self.replica_slot()?;
        let leader = replica.consensus.leadership().likely()?;
        if leader == self.ctx.node() {
            return self.confirm().await.ok();
        }
        let call = self.ask::<ReadIndex>(leader, CLIENT_DEADLINE)?;
        call.await.ok()
    }

    /// Confirms this node's leadership with a quorum, and returns the read index.
    ///
    /// # Errors
    /// Returns `NoLeader` if this node is not the leader.
    pub async fn confirm(&self) -> Result<u64, ReadError> {
        self.touch();
        let replica = self.replica().await?;
        #[cfg(feature = "planted-bugs")]
        if crate::planted::lease_read() && replica.consensus.read_point().is_some() {
            // Uncommitted entries in the log would block the read and hide the planted bug.
            let next = replica.consensus.computed_next().load(Ordering::Acquire);
            return Ok(next.saturating_sub(1));
        }
        let (group, rounds) = (self.clone(), Arc::clone(&replica));
        let run = || async move {
            let confirmations = &rounds.confirmations;
            confirmations.run(|| reads::confirmed_index(&group)).await;
        };
        replica.confirmations.index(run).await
    }
}
