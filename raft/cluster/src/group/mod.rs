//! One group as one node sees it: its replica if it has one, and its lane in any case.
//!
//! A group is awake here from the first time anybody asks for it until nobody holds a [`GroupHandle`] of it and it is
//! retired ([`crate::hibernation`]). It knows nothing of other groups, elections or hibernation: what it needs of
//! them is its [`Host`]'s business.

pub(crate) mod admission;
mod appends;
pub(crate) mod closing;
mod gate;
mod gathering;
pub(crate) mod handle;
pub(crate) mod host;
pub(crate) mod lane;
pub(crate) mod outbox;
mod reads;
mod replica;
pub(crate) mod submit;
pub(crate) mod tap;

use std::sync::Arc;
use std::sync::OnceLock;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering;
use std::time::Duration;

use accord_machine::DIRECTORY;
use accord_storage::GroupId;
use accord_transport::Call;
use accord_transport::NodeId;
use bytes::Bytes;
use tokio::sync::Notify;
use tokio::sync::OnceCell;

use crate::api::Channel;
use crate::api::GroupStatus;
use crate::api::ReadError;
use crate::api::WriteError;
use crate::context::Context;
use crate::disk_space;
use appends::Appends;
use closing::Closing;
use host::Host;
use lane::LaneHandle;

pub(crate) use appends::Append;
pub(crate) use handle::GroupHandle;
pub(crate) use replica::Replica;

pub(crate) struct Group {
    pub(crate) id: GroupId,
    pub(crate) ctx: Arc<Context>,
    host: Arc<dyn Host>,
    /// How many hold it.
    handles: AtomicUsize,
    /// What the directory says of it; set once a task on this node has read it there.
    record: OnceLock<Arc<Channel>>,
    replica: OnceCell<Arc<Replica>>,
    /// Whether it has its memory, as far as its own mark says; see [`Group::is_recovering`].
    recovered: AtomicBool,
    /// Made once this node has something to say to the group, or leads it: most followers never do.
    lane: OnceLock<LaneHandle>,
    appends: Appends,
    /// Whether this node stands for election.
    candidate: AtomicBool,
    /// The same group's last waking on this node, while it is still closing.
    before: Option<Closing>,
    /// Another node waits for its replica: it does not stand in line with clients' then.
    wanted: Notify,
    /// Tasks here that find out who leads it, or stand for election.
    searches: AtomicUsize,
    /// Nobody can get hold of it any more.
    retired: AtomicBool,
    /// When it was last of use to anybody, in milliseconds of [`Context::now_ms`]; 0 if it never was
    /// since it is awake: what a leader says without entries, or a look at it, is no use.
    used_ms: AtomicU64,
    /// The time of the last contact with its leader, or of its waking.
    contact_ms: AtomicU64,
}

impl Group {
    /// `before` is closing still; `recovered`: it has its memory, as its own mark says.
    pub(crate) fn new(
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
            replica: OnceCell::new(),
            recovered: AtomicBool::new(recovered),
            lane: OnceLock::new(),
            appends: Appends::default(),
            candidate: AtomicBool::new(false),
            before,
            wanted: Notify::new(),
            searches: AtomicUsize::new(0),
            retired: AtomicBool::new(false),
            used_ms: AtomicU64::new(0),
            contact_ms: AtomicU64::new(ctx.now_ms()),
            ctx,
            host,
        })
    }

    /// Whether a handle of the group exists.
    pub(crate) fn is_held(&self) -> bool {
        self.handles.load(Ordering::Acquire) > 0
    }

    /// Resends this node's pending commands.
    pub(crate) fn look(&self) {
        if let Some(lane) = self.lane.get() {
            lane.look();
        }
    }

    /// Notes what the directory says of the group.
    pub(crate) fn set_record(&self, record: &Arc<Channel>) {
        self.record.get_or_init(|| Arc::clone(record));
    }

    /// Notes what this node's copy of the directory says of the group, if that is not known yet.
    pub(crate) fn learn(&self) {
        if self.id != DIRECTORY
            && !self.has_record()
            && let Some(record) = self.host.record(self.id)
        {
            self.set_record(&record);
        }
    }

    /// Whether this node's replica may have forgotten votes and acknowledgements: it must neither
    /// vote nor campaign, nor found itself.
    pub(crate) fn is_recovering(&self) -> bool {
        !self.recovered.load(Ordering::Acquire) && self.host.may_have_forgotten(self.id)
    }

    pub(crate) fn set_recovered(&self) {
        self.recovered.store(true, Ordering::Release);
    }

    /// What the directory says of it, if that is known here.
    pub(crate) fn record(&self) -> Option<&Arc<Channel>> {
        self.record.get()
    }

    pub(crate) fn has_record(&self) -> bool {
        self.record.get().is_some()
    }

    /// The nodes that hold replicas, the preferred leader first; `None` while this node does not
    /// know.
    pub(crate) fn replicas(&self) -> Option<Vec<NodeId>> {
        if self.id == DIRECTORY {
            return Some(self.ctx.nodes());
        }
        if let Some(record) = self.record.get() {
            return Some(record.replicas.clone());
        }
        self.replica.get().map(|replica| replica.consensus.voters())
    }

    /// Whether this node holds a replica, as far as it knows.
    pub(crate) fn is_here(&self) -> bool {
        let this_node = self.ctx.node();
        self.replicas()
            .is_some_and(|replicas| replicas.contains(&this_node))
    }

    /// Whether this node's replica can answer for the group. The other replicas answer while this one recovers, or
    /// lacks the disk space for their entries.
    pub(crate) fn serves_here(&self) -> bool {
        self.is_here()
            && !self.is_recovering()
            && !disk_space::falls_behind(&self.ctx, self.id, || self.replicas())
    }

    /// Lets a write pass unless disks are in its way.
    ///
    /// # Errors
    /// `NoRoom`, with the nodes whose disks they are.
    pub(crate) fn admit(&self) -> Result<(), WriteError> {
        disk_space::admit(&self.ctx, || self.replicas())
    }

    /// The replicas whose nodes are up, in turn: the first campaigns first, and knows most likely
    /// who leads.
    pub(crate) fn up(&self, turn: usize) -> Option<NodeId> {
        let replicas = self.replicas()?.into_iter();
        let serves = |node: &NodeId| *node != self.ctx.node() || self.serves_here();
        let up = replicas.filter(|node| self.ctx.may_lead(self.id, *node) && serves(node));
        let up: Vec<_> = up.collect();
        up.get(turn % up.len().max(1)).copied()
    }

    /// The replica, if it is open already.
    pub(crate) fn open_replica(&self) -> Option<Arc<Replica>> {
        self.replica.get().cloned()
    }

    /// Whether this node is looking for the leader, or is a candidate.
    pub(crate) fn is_ensuring_leader(&self) -> bool {
        self.searches.load(Ordering::Relaxed) > 0
    }

    /// Whether the replica leads, or follows a leader that can be reached, without openraft. If that leader does not
    /// lead any more, the next request to it reveals that.
    pub(crate) fn is_led_on_fast_path(&self, replica: &Replica) -> bool {
        let leader = replica.consensus.leadership().likely();
        replica.consensus.is_on_fast_path()
            && leader.is_some_and(|leader| self.ctx.may_lead(self.id, leader))
    }

    /// Another node waits for this one's replica.
    pub(crate) fn want(&self) {
        if self.replica.get().is_none() {
            self.wanted.notify_one();
        }
    }

    /// Resolves when another node waits for this one's replica.
    pub(crate) async fn is_wanted(&self) {
        self.wanted.notified().await;
    }

    /// It has stood in line, and need not do so again.
    pub(crate) fn keep_turn(&self) {
        self.wanted.notify_one();
    }

    /// Records that the group is used now.
    pub(crate) fn touch(&self) {
        self.used_ms.store(self.ctx.now_ms(), Ordering::Relaxed);
    }

    /// Records that the group was used at another node, so long ago.
    pub(crate) fn used_elsewhere(&self, unused_ms: u64) {
        let used_ms = self.ctx.now_ms().saturating_sub(unused_ms);
        self.used_ms.fetch_max(used_ms, Ordering::Relaxed);
    }

    pub(crate) fn note_contact(&self) {
        self.contact_ms.store(self.ctx.now_ms(), Ordering::Relaxed);
    }

    pub(crate) fn used_ms(&self) -> u64 {
        self.used_ms.load(Ordering::Relaxed)
    }

    pub(crate) fn contact_ms(&self) -> u64 {
        self.contact_ms.load(Ordering::Relaxed)
    }

    /// Nothing waits in it. The holder of a handle may still be about to use it.
    pub(crate) fn is_quiet(&self) -> bool {
        let is_silent = self.lane.get().is_none_or(LaneHandle::is_empty);
        is_silent && self.appends.is_empty()
    }

    pub(crate) fn set_retired(&self) {
        self.retired.store(true, Ordering::Release);
    }

    pub(crate) fn is_retired(&self) -> bool {
        self.retired.load(Ordering::Acquire)
    }

    pub(crate) fn before(&self) -> Option<Closing> {
        self.before.clone()
    }

    /// Has every follower catch up: by what is on its way already, or by openraft, to which the leader then falls
    /// back. False if the leader did not say so.
    pub(crate) async fn have_leader_fall_back(&self, replica: &Replica) -> bool {
        match replica.consensus.leadership().likely() {
            Some(leader) if leader == self.ctx.node() => {
                replica.consensus.fall_back_if_overdue().await.is_ok()
            }
            Some(leader) => match self.ask(leader, crate::kind::FALL_BACK, FALL_BACK_DEADLINE) {
                Some(call) => call.await.is_ok(),
                None => false,
            },
            None => false,
        }
    }

    /// Asks another node about this group, of kinds whose request says no more than which group it is
    /// about. `None` if there is no such node.
    pub(crate) fn ask(&self, node: NodeId, kind: u8, deadline: Duration) -> Option<Call> {
        let body = Bytes::copy_from_slice(&self.id.0.to_le_bytes());
        let peer = self.ctx.peer(node)?;
        Some(peer.call(kind, body, deadline))
    }

    pub(crate) fn is_candidate(&self) -> bool {
        self.candidate.load(Ordering::Relaxed)
    }

    pub(crate) fn status(&self) -> GroupStatus {
        self.open_replica()
            .map_or_else(GroupStatus::default, |replica| {
                let leadership = replica.consensus.leadership();
                let log = replica.consensus.group().log_state();
                // The fast path has no heartbeats, so a follower may have had no request from its leader yet.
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

/// How long a leader may take to fall back.
const FALL_BACK_DEADLINE: Duration = Duration::from_secs(1);

impl GroupHandle {
    pub(crate) fn lane(&self) -> &LaneHandle {
        self.lane
            .get_or_init(|| lane::start(self.downgrade(), &self.ctx, self.host.supplies()))
    }

    /// The node that this replica takes for the leader has refused a request. A replica that follows on the fast path
    /// has no timer that would reveal that its leader does not lead any more.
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

    /// Counts among those that find out who leads the group, until the answer is dropped.
    pub(crate) fn search(&self) -> Search {
        self.searches.fetch_add(1, Ordering::Relaxed);
        Search {
            group: self.clone(),
        }
    }

    /// Says that this node stands for election, until the answer is dropped.
    pub(crate) fn become_candidate(&self) -> Candidacy {
        let candidacy = Candidacy(self.search());
        candidacy.step_forward();
        candidacy
    }
}

/// See [`GroupHandle::search`].
pub(crate) struct Search {
    pub(crate) group: GroupHandle,
}

impl Drop for Search {
    fn drop(&mut self) {
        self.group.searches.fetch_sub(1, Ordering::Relaxed);
    }
}

/// A candidacy that other candidates can see.
pub(crate) struct Candidacy(Search);

impl Candidacy {
    pub(crate) fn step_forward(&self) {
        self.0.group.candidate.store(true, Ordering::Relaxed);
    }

    /// This node cannot win for now; the others need not wait for it.
    pub(crate) fn step_back(&self) {
        self.0.group.candidate.store(false, Ordering::Relaxed);
    }
}

impl Drop for Candidacy {
    fn drop(&mut self) {
        self.step_back();
    }
}

pub(crate) fn storage_error(error: impl std::fmt::Display) -> ReadError {
    ReadError::Storage(error.to_string())
}
