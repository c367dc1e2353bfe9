//! All groups of a node: the registry of awake groups, the opening of replicas, and directory lookups.

pub mod agenda;
pub mod backlog;
pub mod content_hash;
mod damaged;
pub mod directory;
pub mod disk_space;
pub mod elections;
pub mod feed;
pub mod group;
pub mod heads;
pub mod history;
pub mod holding;
pub mod leadership;
pub mod offers;
mod open;
pub(crate) mod openings;
mod position_rounds;
pub mod positions;
pub mod previews;
pub mod reading;
pub mod readmission;
pub mod recovery;
pub mod registry;
pub mod search;
pub mod serve;
pub mod sources;
pub mod stored;
pub mod timers;
pub mod unopened_head;
pub mod user_data;
mod watermarks;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::Mutex;
use std::sync::Weak;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering;

use accord_consensus::ConsensusOptions;
use accord_machine::DIRECTORY;
use accord_machine::Pos;
use accord_machine::directory::deletion;
use accord_runtime::lock::lock;
use accord_storage::GroupId;
use accord_storage::GroupSet;
use accord_storage::Snapshot;
use futures_util::FutureExt;
use futures_util::TryFutureExt;
use futures_util::future::BoxFuture;
use tokio::sync::oneshot;
use tokio::sync::watch;

use crate::api::Channel;
use crate::api::ReadError;
use crate::budget::Budget;
use crate::context::Context;
use crate::fair::PoolUsage;
use crate::groups::backlog::Backlog;
use crate::groups::elections::Elections;
use crate::groups::feed::Feeds;
use crate::groups::group::Group;
use crate::groups::group::GroupHandle;
use crate::groups::group::Replica;
use crate::groups::group::closing::Closing;
use crate::groups::group::host::Host;
use crate::groups::group::lane::LaneResources;
use crate::groups::group::sequence::Sequences;
use crate::groups::history::ReadPools;
use crate::groups::timers::Timers;
use crate::health::recovery::Recovery;
use crate::health::status::ReplicaStatus;
use crate::witness::Witness;
use openings::OpeningQueue;
use position_rounds::PositionRounds;
use registry::Registry;
use watermarks::Watermarks;

pub struct Groups {
    this: Weak<Groups>,
    pub ctx: Arc<Context>,
    pub registry: Registry,
    pub reads: ReadPools,
    pub feeds: Arc<Feeds>,
    position_rounds: Arc<PositionRounds>,
    pub timers: Arc<Timers>,
    pub backlog: Arc<Backlog>,
    pub elections: Arc<Elections>,
    /// The number of the directory's deletions whose groups have stopped on this node.
    pub deletions_stopped: watch::Sender<u64>,
    /// The groups that opened since the retention task last took this set. It does so every second.
    recently_opened: Mutex<BTreeSet<GroupId>>,
    /// The same for the usage meter, or `None` while it meters no server.
    opened_for_usage: Mutex<Option<BTreeSet<GroupId>>>,
    watermarks: Mutex<Watermarks>,
    /// The groups whose stored heads this process has checked for entries that a crash left unapplied.
    pub(crate) checked_heads: Mutex<GroupSet>,
    lane_resources: LaneResources,
    openings: OpeningQueue,
    recovery: Arc<Recovery>,
    pub witness: Arc<Witness>,
    consensus: ConsensusOptions,
    /// Groups with a lower id may have been bootstrapped before this process started. `u64::MAX` until the
    /// directory has been read once.
    bootstrapped_before: AtomicU64,
    /// The number of replicas opened since the node started. `closed` counts those closed again.
    opened: AtomicU64,
    closed: AtomicU64,
    /// The number of retention trims that this node has committed.
    trims: AtomicU64,
}

impl Groups {
    pub fn new(
        ctx: &Arc<Context>,
        recovery: &Arc<Recovery>,
        witness: &Arc<Witness>,
        timers: &Arc<Timers>,
        sequences: Sequences,
    ) -> Arc<Groups> {
        let options = &ctx.options;
        let consensus = ConsensusOptions {
            node: options.node,
            election_timeout: options.timing.election_timeout,
            heartbeat: options.timing.heartbeat,
            snapshot_after_entries: options.snapshots.after_entries,
            snapshot_keep_entries: options.snapshots.keep_entries,
            fast_path: options.fast_path,
        };
        // No group is open yet, so the stored deletions need no stopping. Repeating them would be harmless.
        let deletions = deletion::count(&ctx.directory_rows()).unwrap_or(0);
        Arc::new_cyclic(|this| Groups {
            this: Weak::clone(this),
            ctx: Arc::clone(ctx),
            registry: Registry::default(),
            reads: ReadPools::new(options.memory.responses),
            feeds: Arc::default(),
            position_rounds: Arc::default(),
            timers: Arc::clone(timers),
            backlog: Backlog::new(ctx, timers),
            elections: Elections::new(ctx, timers),
            deletions_stopped: watch::Sender::new(deletions),
            recently_opened: Mutex::default(),
            opened_for_usage: Mutex::default(),
            watermarks: Mutex::default(),
            checked_heads: Mutex::default(),
            lane_resources: LaneResources::new(&options.memory, sequences),
            openings: OpeningQueue::new(),
            recovery: Arc::clone(recovery),
            witness: Arc::clone(witness),
            consensus,
            bootstrapped_before: AtomicU64::new(u64::MAX),
            opened: AtomicU64::new(0),
            closed: AtomicU64::new(0),
            trims: AtomicU64::new(0),
        })
    }

    /// Returns the memory budget for pending commands of this node's clients.
    pub fn commands(&self) -> &Arc<Budget> {
        &self.lane_resources.commands
    }

    /// Returns the number of writes rejected under overload since the node started.
    pub fn refused_writes(&self) -> u64 {
        self.lane_resources.gates.refused()
    }

    /// Returns a handle to the group, creating the group if it is not awake. The replica opens on first use.
    pub fn get(&self, id: GroupId) -> GroupHandle {
        // Read the marker before taking the lock, because it may need disk I/O. An awake group has it
        // cached.
        let recovered = self.recovery.may_affect(id)
            && self.registry.look(id, |_| ()).is_none()
            && self.recovery.is_marked(id);
        let make = |before| {
            let host = self
                .this
                .upgrade()
                .expect("`Groups` outlives its own method calls");
            Group::new(id, Arc::clone(&self.ctx), host, before, recovered)
        };
        self.registry.get(id, make)
    }

    /// Returns the task of a feed. See [`feed::run`].
    pub fn feed(
        &self,
        channel: Arc<Channel>,
        after: Pos,
        hold: oneshot::Receiver<()>,
    ) -> impl Future<Output = ()> + use<> {
        let (ctx, feeds) = (Arc::clone(&self.ctx), Arc::clone(&self.feeds));
        feed::run(ctx, feeds, Arc::clone(&self.witness), channel, after, hold)
    }

    /// Returns all awake groups.
    pub fn all(&self) -> Vec<GroupHandle> {
        self.registry.all_awake()
    }

    /// Returns all groups whose replicas are open.
    pub fn open(&self) -> Vec<GroupHandle> {
        let mut groups = self.all();
        groups.retain(|group| group.open_replica().is_some());
        groups
    }

    /// Removes all groups at shutdown.
    pub fn take_all(&self) -> (Vec<GroupHandle>, Vec<Closing>) {
        self.registry.take_all()
    }

    /// Whether the group's replica still has to be opened while the opening queue is overloaded.
    pub fn is_opening_overloaded(&self, group: &Group) -> bool {
        group.open_replica().is_none()
            && group.can_serve_locally()
            && self.openings.is_overloaded(group.share())
    }

    /// See [`Recovery::status_on_disk`].
    pub fn status_on_disk(&self, id: GroupId) -> ReplicaStatus {
        self.recovery.status_on_disk(id)
    }

    /// Returns a snapshot of a local replica, which may be closed, or `None` unless it is [whole](stored).
    ///
    /// # Errors
    /// If the store cannot be read.
    pub fn whole_replica(&self, id: GroupId) -> Result<Option<Snapshot>, ReadError> {
        stored::whole(&self.ctx, &self.recovery, id)
    }

    /// Returns the usage of the pools that this crate owns, by name.
    pub fn pools(&self) -> [(&'static str, PoolUsage); 3] {
        [
            ("responses", self.reads.responses.usage()),
            ("scans", self.reads.scans.usage()),
            ("openings", self.openings.usage()),
        ]
    }

    /// Records the directory's next group id. No earlier process on this disk has bootstrapped a group from
    /// `next` on.
    pub fn record_next_group(&self, next: u64) {
        self.bootstrapped_before.fetch_min(next, Ordering::AcqRel);
    }

    pub fn take_recently_opened(&self) -> BTreeSet<GroupId> {
        std::mem::take(&mut lock(&self.recently_opened))
    }

    /// Returns the groups that opened since the last call. `collects` says whether the next call needs them.
    pub fn take_opened_for_usage(&self, collects: bool) -> BTreeSet<GroupId> {
        let next = collects.then(BTreeSet::new);
        std::mem::replace(&mut *lock(&self.opened_for_usage), next).unwrap_or_default()
    }

    pub fn record_trim(&self) {
        self.trims.fetch_add(1, Ordering::Relaxed);
    }

    pub fn trims(&self) -> u64 {
        self.trims.load(Ordering::Relaxed)
    }

    pub fn record_closed(&self) {
        self.closed.fetch_add(1, Ordering::Relaxed);
    }

    /// Returns the numbers of replicas opened and closed since the node started.
    pub fn opened_and_closed(&self) -> (u64, u64) {
        let closed = self.closed.load(Ordering::Relaxed);
        (self.opened.load(Ordering::Relaxed), closed)
    }
}

impl Host for Groups {
    fn open<'a>(
        &'a self,
        group: &'a GroupHandle,
    ) -> BoxFuture<'a, Result<Arc<Replica>, ReadError>> {
        // A damaged replica that fails to open would fail again for each request.
        let halt = |error| match error {
            ReadError::Storage(_) if self.ctx.store.halt(group.id) => ReadError::Damaged,
            error => error,
        };
        self.open_replica(group).map_err(halt).boxed()
    }

    fn opened(&self, group: &GroupHandle, replica: &Arc<Replica>) {
        lock(&self.recently_opened).insert(group.id);
        if let Some(opened) = &mut *lock(&self.opened_for_usage) {
            opened.insert(group.id);
        }
        self.elections.opened(group, replica);
        holding::allow_elections_once_admitted(group, replica);
    }

    fn leader_refused(&self, group: &GroupHandle) {
        self.elections.leader_refused(group);
    }

    fn status_with_mark(&self, group: GroupId, is_marked: bool) -> ReplicaStatus {
        self.recovery.status_with_mark(group, is_marked)
    }

    fn record(&self, group: GroupId) -> Option<Arc<Channel>> {
        debug_assert_ne!(group, DIRECTORY, "the directory has no record of itself");
        self.channel_of_group(group).map(Arc::new)
    }

    fn lane_resources(&self) -> &LaneResources {
        &self.lane_resources
    }
}
