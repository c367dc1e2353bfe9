//! One group on one node: its lane, and its replica if the node holds one.
//!
//! A group is awake from its first use until it has no [`GroupHandle`] left and is retired
//! (`controllers::hibernation`). It reaches other groups, elections and hibernation only through its [`Host`].

pub mod admission;
mod appends;
pub mod closing;
mod gate;
mod gathering;
pub(crate) mod handle;
pub(crate) mod host;
pub mod lane;
pub mod outbox;
mod outcome;
mod propose;
mod reads;
mod replica;
pub mod sequence;
pub mod submit;
pub mod tap;

use std::sync::Arc;
use std::sync::OnceLock;
use std::sync::PoisonError;
use std::sync::RwLock;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering;
use std::time::Duration;

use accord_machine::DIRECTORY;
use accord_machine::EncodedCommand;
use accord_machine::directory::moves;
use accord_machine::directory::moves::Placement;
use accord_storage::GroupId;
use accord_transport::NodeId;
use tokio::sync::Mutex;
use tokio::sync::MutexGuard;
use tokio::sync::Notify;

use crate::api::Channel;
use crate::api::GroupStatus;
use crate::api::ReadError;
use crate::api::WriteError;
use crate::api::storage_error;
use crate::context::Context;
use crate::fair::Share;
use crate::groups::disk_space;
use crate::groups::disk_space::freeing;
use crate::health::status::ReplicaStatus;
use crate::health::status::Transitions;
use crate::rpc;
use crate::rpc::Request;
use crate::rpc::format::OneGroup;
use crate::rpc::replica::FallBack;
use appends::Appends;
use closing::Closing;
use host::Host;
use lane::LaneHandle;

pub use appends::Append;
pub use handle::GroupHandle;
pub use replica::Replica;
pub(crate) use replica::has_reached;

pub struct Group {
    pub id: GroupId,
    pub ctx: Arc<Context>,
    host: Arc<dyn Host>,
    /// The number of live handles.
    handles: AtomicUsize,
    /// The group's directory record. Set once a task on this node has read it, so its name may be outdated.
    record: OnceLock<Arc<Channel>>,
    /// The channel's placement in the local directory. Set with the record, and reloaded after each change.
    placement: RwLock<Option<Arc<Placement>>>,
    replica: RwLock<Option<Arc<Replica>>>,
    /// Held while the replica is opened, admitted or released.
    replica_lock: Mutex<()>,
    /// Whether the group's own marker shows that it has recovered.
    recovered: AtomicBool,
    transitions: Transitions,
    /// Created when this node first writes to the group or leads it. Most followers never need a lane.
    lane: OnceLock<LaneHandle>,
    appends: Appends,
    /// Whether this node is a candidate.
    candidate: AtomicBool,
    /// The previous instance of this group on this node, if it was still closing.
    before: Option<Closing>,
    /// Signalled when a peer waits for the replica, which then bypasses the clients' opening queue.
    wanted: Notify,
    /// The number of local tasks that are discovering the leader or campaigning.
    searches: AtomicUsize,
    /// Whether the registry has stopped giving out handles.
    retired: AtomicBool,
    /// Whether the channel is known to be deleted.
    deleted: AtomicBool,
    /// The time of the last use, by [`Context::now_ms`], or 0 if the group is unused since it woke.
    /// Heartbeats, commit notifications and status requests do not count as use.
    used_ms: AtomicU64,
    /// The time of the last contact with the leader, or of waking.
    contact_ms: AtomicU64,
}

impl Group {
    /// Creates a group. `before` is its previous instance, if that is still closing. `recovered` is the value
    /// of its recovery marker.
    pub fn new(
        id: GroupId,
        ctx: Arc<Context>,
        host: Arc<dyn Host>,
        before: Option<Closing>,
        recovered: bool,
    ) -> Arc<Group> {
        Arc::new(Group {
            id,
            handles: AtomicUsize::new(0),
            record: OnceLock::new(),
            placement: RwLock::default(),
            replica: RwLock::default(),
            replica_lock: Mutex::default(),
            recovered: AtomicBool::new(recovered),
            transitions: Transitions::default(),
            lane: OnceLock::new(),
            appends: Appends::default(),
            candidate: AtomicBool::new(false),
            before,
            wanted: Notify::new(),
            searches: AtomicUsize::new(0),
            retired: AtomicBool::new(false),
            deleted: AtomicBool::new(false),
            used_ms: AtomicU64::new(0),
            contact_ms: AtomicU64::new(ctx.now_ms()),
            ctx,
            host,
        })
    }

    /// Whether a handle of the group exists.
    pub fn is_held(&self) -> bool {
        self.handles.load(Ordering::Acquire) > 0
    }

    /// Resends this node's pending commands.
    pub fn check_leader(&self) {
        if let Some(lane) = self.lane.get() {
            lane.check_leader();
        }
    }

    /// Caches the group's directory record.
    pub fn set_record(&self, record: &Arc<Channel>) {
        self.record.get_or_init(|| {
            self.load_placement(record);
            Arc::clone(record)
        });
    }

    /// Reads the placement again, unless the record has not been loaded yet.
    pub fn reload_placement(&self) {
        if let Some(record) = self.record.get() {
            self.load_placement(record);
        }
    }

    /// Reads under the lock, so that an earlier placement cannot overwrite a later one.
    fn load_placement(&self, record: &Channel) {
        let mut cached = self
            .placement
            .write()
            .unwrap_or_else(PoisonError::into_inner);
        match moves::placement(&self.ctx.directory_rows(), record) {
            Ok(placement) => *cached = Some(Arc::new(placement)),
            Err(error) => tracing::debug!(group = self.id.0, %error, "a placement cannot be read"),
        }
    }

    /// Returns the channel's placement, once its record is loaded.
    pub fn placement(&self) -> Option<Arc<Placement>> {
        let cached = self.placement.read();
        cached.unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// Loads the group's record from the local copy of the directory, unless it is cached.
    pub fn load_record(&self) {
        if self.id != DIRECTORY
            && !self.has_record()
            && let Some(record) = self.host.record(self.id)
        {
            self.set_record(&record);
        }
    }

    /// Loads the record and the current placement, for a caller that must not take a failed read for a deletion.
    ///
    /// # Errors
    /// Fails if the directory cannot be read.
    pub fn load_checked(&self) -> Result<(), ReadError> {
        moves::placed_channel(&self.ctx.directory_rows(), self.id.0).map_err(storage_error)?;
        self.load_record();
        self.reload_placement();
        Ok(())
    }

    /// Returns the status of the local replica. A closed one counts as absent until the record is loaded.
    pub fn replica_status(&self) -> ReplicaStatus {
        self.transitions.observe(|| {
            let is_marked = self.recovered.load(Ordering::Acquire);
            self.host.status_with_mark(self.id, is_marked).in_group(
                || self.has_local_replica(),
                || disk_space::falls_behind(&self.ctx, self.id, || self.replicas()),
            )
        })
    }

    pub fn set_recovered(&self) {
        self.recovered.store(true, Ordering::Release);
    }

    /// Returns the share of the channel's server, once the record is loaded.
    pub fn share(&self) -> Share {
        Share::of_server(self.record().map(|channel| &channel.server))
    }

    /// Returns the cached directory record.
    pub fn record(&self) -> Option<&Arc<Channel>> {
        self.record.get()
    }

    /// Returns the record with its current name, if this node has looked the channel up before.
    pub(crate) fn current_record(&self) -> Option<Arc<Channel>> {
        self.record().and_then(|_| self.host.record(self.id))
    }

    pub fn has_record(&self) -> bool {
        self.record.get().is_some()
    }

    /// Returns the voters according to the directory, with the preferred leader first, or `None` if they are not
    /// known yet. They serve routing: a quorum must come from the replica's own membership.
    pub fn replicas(&self) -> Option<Vec<NodeId>> {
        if self.id == DIRECTORY {
            return Some(self.ctx.nodes());
        }
        match self.placement() {
            Some(placement) => Some(placement.voters.clone()),
            None => self
                .replica_slot()
                .map(|replica| replica.consensus.voters()),
        }
    }

    /// Like [`Group::replicas`], followed by the nodes that a move in progress adds.
    pub fn holders(&self) -> Option<Vec<NodeId>> {
        match self.placement() {
            Some(placement) => Some(placement.holders().collect()),
            None => self.replicas(),
        }
    }

    /// Whether this node is known to be a voter.
    pub fn has_local_replica(&self) -> bool {
        let this_node = self.ctx.node();
        let votes =
            |replica: Arc<Replica>| replica.consensus.membership().voters().contains(&this_node);
        match self.placement() {
            Some(placement) if !placement.voters.contains(&this_node) => false,
            // The log shows the end of a move before the directory does.
            Some(placement) => {
                placement.target().contains(&this_node) || self.replica_slot().is_none_or(votes)
            }
            None => self.id == DIRECTORY || self.replica_slot().is_some_and(votes),
        }
    }

    /// Whether a node has been removed from the group. Its lease as leader then protects nothing.
    pub fn has_left(&self, node: NodeId) -> bool {
        let has_moved_away = |it: Arc<Placement>| it.has_moved && !it.is_held_by(node);
        // The local directory may not show yet that the node has joined.
        let is_voter =
            |replica: Arc<Replica>| replica.consensus.membership().voters().contains(&node);
        self.placement().is_some_and(has_moved_away) && !self.replica_slot().is_some_and(is_voter)
    }

    /// Whether a leader is down, has resigned, has halted or has left the group.
    pub(crate) fn has_lost(&self, leader: NodeId) -> bool {
        !self.ctx.is_up(leader)
            || self.ctx.has_resigned(leader)
            || self.ctx.has_halted(self.id, leader)
            || self.has_left(leader)
    }

    /// Whether a node is eligible as the group's leader or as a candidate.
    pub fn may_lead(&self, node: NodeId) -> bool {
        self.ctx.may_lead(self.id, node) && !self.has_left(node)
    }

    /// Whether the local replica can serve requests. In any other status, the other replicas serve them.
    pub fn can_serve_locally(&self) -> bool {
        self.replica_status() == ReplicaStatus::Serving
    }

    /// Checks that the replicas have disk space for a write.
    ///
    /// # Errors
    /// Returns `NoDiskSpace` with the nodes whose disks are full, or `Deleted`.
    pub fn admit(&self) -> Result<(), WriteError> {
        if self.is_deleted() {
            return Err(WriteError::Deleted);
        }
        disk_space::admit(&self.ctx, || self.replicas())
    }

    /// Like [`Group::admit`], but also admits a command that frees space.
    ///
    /// # Errors
    /// Returns `NoDiskSpace` or `Deleted`.
    pub fn admit_command(&self, command: &EncodedCommand) -> Result<(), WriteError> {
        match self.admit() {
            Err(WriteError::NoDiskSpace(_)) if freeing::is_command(self.id, command) => Ok(()),
            admitted => admitted,
        }
    }

    /// Whether the replica may write to a full disk in order to free space: the directory always, and a channel
    /// while it admits no other writes.
    pub(crate) fn may_use_reserve(&self) -> bool {
        self.load_record();
        self.id == DIRECTORY || self.admit().is_err()
    }

    /// Picks a reachable replica in round-robin order. The first one campaigns first, and is the most likely
    /// to know the leader.
    pub fn up(&self, turn: usize) -> Option<NodeId> {
        let replicas = self.holders()?.into_iter();
        let serves = |node: &NodeId| *node != self.ctx.node() || self.can_serve_locally();
        let up = replicas.filter(|node| self.ctx.may_lead(self.id, *node) && serves(node));
        let up: Vec<_> = up.collect();
        up.get(turn % up.len().max(1)).copied()
    }

    /// Returns the replica if it is already open, and its channel is not deleted.
    pub fn open_replica(&self) -> Option<Arc<Replica>> {
        self.replica_slot().filter(|_| !self.is_deleted())
    }

    /// Returns the head of [`Group::open_replica`], without the cost of a reference to it.
    pub fn open_head(&self) -> Option<u64> {
        let slot = self.replica.read().unwrap_or_else(PoisonError::into_inner);
        let replica = slot.as_ref().filter(|_| !self.is_deleted());
        replica.map(|replica| replica.tap.head())
    }

    fn replica_slot(&self) -> Option<Arc<Replica>> {
        let slot = self.replica.read();
        slot.unwrap_or_else(PoisonError::into_inner).clone()
    }

    fn set_replica(&self, replica: Option<Arc<Replica>>) -> Option<Arc<Replica>> {
        let mut slot = self.replica.write().unwrap_or_else(PoisonError::into_inner);
        std::mem::replace(&mut slot, replica)
    }

    /// Waits until no other task opens, admits, releases or closes the replica, and keeps them from doing so.
    pub async fn lock_replica(&self) -> ReplicaGuard<'_> {
        self.mark_wanted();
        if let Some(before) = self.before() {
            before.ended().await;
        }
        ReplicaGuard {
            _locked: self.replica_lock.lock().await,
        }
    }

    /// Stops the replica, and makes the tasks that hold it let go. Returns whether it was open.
    pub async fn release_replica(&self, _: &ReplicaGuard<'_>) -> bool {
        let Some(replica) = self.set_replica(None) else {
            return false;
        };
        replica.set_released();
        replica.consensus.stop().await;
        replica.consensus.discard_incoming_snapshot();
        self.check_leader();
        true
    }

    /// Whether this node is discovering the leader or campaigning.
    pub(crate) fn is_ensuring_leader(&self) -> bool {
        self.searches.load(Ordering::Relaxed) > 0
    }

    /// Whether the replica is on the fast path and either leads or follows a reachable leader. If that leader
    /// was deposed, the next request to it reveals that.
    pub(crate) fn is_led_on_fast_path(&self, replica: &Replica) -> bool {
        let leader = replica.consensus.leadership().likely();
        replica.consensus.is_on_fast_path() && leader.is_some_and(|leader| self.may_lead(leader))
    }

    /// Signals that a peer waits for the replica to open.
    pub(crate) fn mark_wanted(&self) {
        if self.replica_slot().is_none() {
            self.wanted.notify_one();
        }
    }

    /// Resolves when a peer waits for the replica to open.
    pub(crate) async fn wait_until_wanted(&self) {
        self.wanted.notified().await;
    }

    /// Lets the next attempt to open the replica bypass the queue, in which it has already waited.
    pub(crate) fn skip_opening_queue(&self) {
        self.wanted.notify_one();
    }

    /// Sets the time of last use to now.
    pub fn touch(&self) {
        self.used_ms.store(self.ctx.now_ms(), Ordering::Relaxed);
    }

    /// Records that another node used the group `unused_ms` ago.
    pub fn record_remote_use(&self, unused_ms: u64) {
        let used_ms = self.ctx.now_ms().saturating_sub(unused_ms);
        self.used_ms.fetch_max(used_ms, Ordering::Relaxed);
    }

    pub(crate) fn record_contact(&self) {
        self.contact_ms.store(self.ctx.now_ms(), Ordering::Relaxed);
    }

    pub fn used_ms(&self) -> u64 {
        self.used_ms.load(Ordering::Relaxed)
    }

    pub fn contact_ms(&self) -> u64 {
        self.contact_ms.load(Ordering::Relaxed)
    }

    /// Whether the group has no pending commands or append requests. A handle's owner may still be about to
    /// use it.
    pub fn is_quiet(&self) -> bool {
        let is_silent = self.lane.get().is_none_or(LaneHandle::is_empty);
        is_silent && self.appends.is_empty()
    }

    pub(crate) fn set_retired(&self) {
        self.retired.store(true, Ordering::Release);
    }

    pub(crate) fn is_retired(&self) -> bool {
        self.retired.load(Ordering::Acquire)
    }

    /// Makes all further requests fail, and completes the pending commands.
    pub fn set_deleted(&self) {
        self.deleted.store(true, Ordering::Release);
        if let Some(lane) = self.lane.get() {
            lane.end_deleted();
        }
    }

    pub fn is_deleted(&self) -> bool {
        self.deleted.load(Ordering::Acquire)
    }

    /// Stops the replica of a deleted channel, also if it is still opening. Returns whether there was one.
    pub async fn stop_replica(&self) -> bool {
        self.mark_wanted();
        // This waits for an opening in progress.
        let _exclusive = self.replica_lock.lock().await;
        let Some(replica) = self.replica_slot() else {
            return false;
        };
        replica.consensus.stop().await;
        true
    }

    pub fn before(&self) -> Option<Closing> {
        self.before.clone()
    }

    /// Requests that the leader bring all followers up to date. The leader falls back to openraft unless the
    /// entries are already in flight. Returns false if the request fails.
    pub async fn request_fall_back(&self, replica: &Replica) -> bool {
        match replica.consensus.leadership().likely() {
            Some(leader) if leader == self.ctx.node() => {
                replica.consensus.fall_back_if_overdue().await.is_ok()
            }
            Some(leader) => match self.ask::<FallBack>(leader, FALL_BACK_DEADLINE) {
                Some(call) => call.await.is_ok(),
                None => false,
            },
            None => false,
        }
    }

    /// Sends `node` a request whose body is only this group's id. Returns `None` for an unknown node.
    pub fn ask<R: Request<Body = OneGroup>>(
        &self,
        node: NodeId,
        deadline: Duration,
    ) -> Option<impl Future<Output = Result<rpc::Response<R>, rpc::Error>> + use<R>> {
        Some(R::call(&self.ctx.peer(node)?, &self.id, deadline))
    }

    pub fn is_candidate(&self) -> bool {
        self.candidate.load(Ordering::Relaxed)
    }

    pub fn status(&self) -> GroupStatus {
        self.open_replica()
            .map_or_else(GroupStatus::default, |replica| {
                let leadership = replica.consensus.leadership();
                let log = replica.consensus.group().log_state();
                // The fast path has no heartbeats, so a follower may not have received a request from its
                // leader yet.
                let presumed = leadership
                    .likely()
                    .filter(|_| self.is_led_on_fast_path(&replica));
                GroupStatus {
                    leader: leadership.confirmed().or(presumed),
                    term: leadership.term(),
                    applied: replica.consensus.group().applied().map_or(0, |id| id.index),
                    last: log.last.map_or(0, |id| id.index),
                    last_term: log.last.map_or(0, |id| id.term),
                }
            })
    }
}

/// The guard returned by [`Group::lock_replica`].
pub struct ReplicaGuard<'a> {
    _locked: MutexGuard<'a, ()>,
}

/// The timeout for a request that the leader fall back.
const FALL_BACK_DEADLINE: Duration = Duration::from_secs(1);

impl GroupHandle {
    pub fn lane(&self) -> &LaneHandle {
        self.lane
            .get_or_init(|| lane::start(self, self.host.lane_resources()))
    }

    /// Starts leader discovery after the presumed leader has rejected a request. A fast-path follower has no
    /// election timer that would detect a deposed leader.
    pub(crate) fn doubt_leader(&self) {
        if let Some(replica) = self.open_replica()
            && replica.consensus.is_on_fast_path()
            && !replica.consensus.leadership().is_this_node()
            && !self.is_ensuring_leader()
        {
            replica.consensus.doubt_leader();
            self.host.leader_refused(self);
        }
    }

    /// Marks leader discovery as in progress until the returned guard is dropped.
    pub fn search(&self) -> DiscoveryGuard {
        self.searches.fetch_add(1, Ordering::Relaxed);
        DiscoveryGuard {
            group: self.clone(),
        }
    }

    /// Marks this node as a candidate until the returned guard is dropped.
    pub(crate) fn become_candidate(&self) -> Candidacy {
        let candidacy = Candidacy(self.search());
        candidacy.announce();
        candidacy
    }
}

/// The guard returned by [`GroupHandle::search`].
pub struct DiscoveryGuard {
    pub group: GroupHandle,
}

impl Drop for DiscoveryGuard {
    fn drop(&mut self) {
        self.group.searches.fetch_sub(1, Ordering::Relaxed);
    }
}

/// A guard that shows this node as a candidate in its status responses.
pub(crate) struct Candidacy(DiscoveryGuard);

impl Candidacy {
    pub(crate) fn announce(&self) {
        self.0.group.candidate.store(true, Ordering::Relaxed);
    }

    /// Withdraws the candidacy while this node cannot win, so that other candidates do not wait for it.
    pub fn withdraw(&self) {
        self.0.group.candidate.store(false, Ordering::Relaxed);
    }
}

impl Drop for Candidacy {
    fn drop(&mut self) {
        self.withdraw();
    }
}
