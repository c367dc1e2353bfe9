//! Nodes act as witnesses of each other's disks, so that a disk that was rolled back to an earlier state is
//! detected before it can do harm (docs/adr/0027).
//!
//! When a link comes up, each end first sends a [`wire::Introduction`]: its disk's start history and
//! high-water mark, and the marks that it knows for the other disks. Running nodes keep reporting their
//! marks. Every node persists the marks that it receives, and relays them.
//!
//! Invariants:
//! - Two nodes exchange no request until each has validated the other's disk.
//! - No replica opens until every reachable peer has validated this node's disk
//!   ([`Witness::wait_for_introductions`]).
//! - A cluster bootstraps only when all configured nodes have reported that they are new. A restored cluster
//!   starts by the same rule (`restored`).
//! - Witnesses that disagree about a disk refuse it, and compare their histories.
//! - A node from another era gets no link, but its claim alone does not stop any node.
//!
//! `history`, `era`, `levels`, `refusals` and `restored` are pure.

mod active_level;
pub mod differences;
pub mod era;
mod first_start;
mod history;
mod levels;
mod memory;
mod refusals;
mod repairs;
mod restored;
pub(crate) mod spread;
pub(crate) mod stamp;
pub mod wire;

use std::collections::BTreeMap;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::Mutex;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::AtomicU32;
use std::sync::atomic::Ordering;
use std::time::Duration;

use accord_consensus::quorum;
use accord_machine::DIRECTORY;
use accord_machine::directory::FIRST_LEVEL;
use accord_machine::directory::roster::Roster;
use accord_runtime::lock::lock;
use accord_runtime::vital;
use accord_storage as storage;
use accord_storage::Store;
use accord_transport::CallError;
use accord_transport::Disk;
use accord_transport::NodeId;
use accord_transport::Rejection;
use accord_transport::codec;
use bytes::Bytes;
use tokio::sync::Notify;
use tokio::sync::watch;
use tokio::time::Instant;

use crate::context::Context;
use crate::health::recovery::Recovery;
use crate::rpc::NO_SUCH_REQUEST;
use era::Era;
use era::EraConflict;
use history::History;
use memory::DiskRecord;
use memory::MergeResult;
use refusals::Refusals;
use repairs::Repairs;
use restored::RestoreState;
use restored::Sightings;
use wire::Introduction;
use wire::ReportedMark;

pub use active_level::check_stored_level;
pub use era::ChannelEra;
pub use first_start::mark_restored;
pub use levels::Levels;
pub use levels::SUPPORTED_LEVELS;
pub use refusals::EmptyDisk;
pub use restored::Unrestored;

/// The start history of this disk.
const HISTORY_FACT: &str = "starts";
/// The era that this disk belongs to.
const ERA_FACT: &str = "era";
/// The [`RestoreState`] of a restored disk. It applies only in the era of the restore.
const RESTORE_FACT: &str = "restored";
/// The nodes that replaced their disk in this era.
const REPLACED_FACT: &str = "nodes replaced in this era";
/// The reason why this disk must never be used again.
const VERDICT_FACT: &str = "disk is out of date";
/// The decoding limit for a fact, large enough for the longest history.
const FACT_BYTES_MAX: usize = 64 << 10;

/// The time that a starting node waits for its peers to validate its disk. A running peer responds within
/// milliseconds, and a peer that is also starting responds within the first few dials. If a peer stays down,
/// each restart is delayed by this much.
pub const INTRODUCTION_TIMEOUT: Duration = Duration::from_secs(2);

/// The time for which a node with a rejected disk keeps responding to introductions before it exits.
const EXIT_DELAY: Duration = Duration::from_millis(500);

/// The details from a peer's latest introduction since this node started.
#[derive(Clone, Copy, Debug)]
struct PeerInfo {
    levels: Levels,
    has_directory: bool,
    /// This node had a different disk earlier in the peer's era.
    was_here: bool,
}

/// The conditions that replicas wait for before they open.
#[derive(Clone, Copy, Debug)]
struct OpenConditions {
    /// The peers have validated this node's disk, or the wait has timed out.
    has_waited: bool,
    /// The number of running searches for diverged histories. An open replica could overwrite the diverged entries.
    comparisons: usize,
}

/// The reason for rejecting a link to a peer.
#[derive(Clone, Debug, PartialEq, Eq)]
enum Refusal {
    /// The peer is at fault. Both nodes reach that conclusion from the same data.
    PeerAtFault(Rejection),
    /// The peer's disk was rolled back, and may have participated in replication since.
    OutOfDate(Rejection),
    /// This node's disk was rolled back, so this node exits.
    SelfOutOfDate(Rejection),
    /// This node exits because the cluster is in another era. Its disk is intact, so it may restart.
    EraConflict(Rejection),
}

/// The kind of connection on which an introduction arrived.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Origin {
    /// An outgoing connection to the peer's configured address.
    Dialled,
    /// An incoming connection, which may come from any process with a copy of the peer's data, such as a
    /// restore drill.
    Accepted,
}

/// Tracks this node's disk and its peers' disks, and validates each new link against them.
pub struct Witness {
    pub ctx: Arc<Context>,
    recovery: Arc<Recovery>,
    node: NodeId,
    disk: Disk,
    history: History,
    /// Whether this store had no directory when it was opened, and neither joins nor rejoins a cluster.
    is_new: bool,
    era: Mutex<Era>,
    restore: Mutex<Option<RestoreState>>,
    sightings: Mutex<Sightings>,
    refusals: Mutex<Refusals>,
    /// The era that each peer last claimed at its configured address.
    claims: Mutex<BTreeMap<NodeId, Era>>,
    /// A peer claims a later era than this node's.
    is_superseded: AtomicBool,
    pub repairs: Repairs,
    /// Wakes the task that sends repair records to the peers that lack them.
    pub repairs_changed: Notify,
    /// The active feature level, as last read from the directory.
    level: AtomicU32,
    /// Whether level-1 peers are rejected. They cannot introduce their disks.
    requires_introductions: AtomicBool,
    seen: Mutex<BTreeMap<NodeId, DiskRecord>>,
    replaced: Mutex<Vec<NodeId>>,
    met: watch::Sender<BTreeMap<NodeId, PeerInfo>>,
    gate: watch::Sender<OpenConditions>,
    /// Held while a peer's disk is validated and recorded, including the fsync. If two copies of a disk
    /// connect at once, only one is admitted.
    validation_lock: Mutex<()>,
    /// This node has learned of a node restart that its peers may not know about.
    has_news: AtomicBool,
    /// The incarnation of each node for which a search for diverged histories has started in this process.
    compared: Mutex<BTreeMap<NodeId, u64>>,
    /// This node is exiting because its disk must not be used.
    is_out_of_date: AtomicBool,
}

/// The reason why a node cannot start on a store.
#[derive(Debug, thiserror::Error)]
pub enum WitnessStartError {
    #[error("{0}")]
    OutOfDate(String),
    #[error("{0}")]
    Storage(#[from] storage::Error),
}

impl Witness {
    /// Appends a start to this disk's history, and blocks until the fsync completes.
    ///
    /// # Errors
    /// If the disk was previously found to be out of date, or cannot be read or written.
    pub fn begin(
        ctx: &Arc<Context>,
        recovery: &Arc<Recovery>,
    ) -> Result<Arc<Witness>, WitnessStartError> {
        let store = &ctx.store;
        if let Some(why) = store.fact(VERDICT_FACT)? {
            let why = String::from_utf8_lossy(&why).into_owned();
            return Err(WitnessStartError::OutOfDate(why));
        }
        let mut history: History = fact(store, HISTORY_FACT)?.unwrap_or_default();
        history.begin(accord_runtime::random(), store.recovered_sequence());
        store.set_fact(HISTORY_FACT, &codec::encode(&history))?;
        let mut seen = BTreeMap::new();
        for node in ctx.roster.view().nodes.keys() {
            seen.extend(fact::<DiskRecord>(store, &seen_fact(*node))?.map(|found| (*node, found)));
        }
        let era = stored_era(store)?;
        let witness = Witness {
            ctx: Arc::clone(ctx),
            recovery: Arc::clone(recovery),
            node: ctx.node(),
            gate: watch::Sender::new(OpenConditions {
                has_waited: ctx.nodes().iter().all(|node| *node == ctx.node()),
                comparisons: 0,
            }),
            disk: Disk {
                identity: store.identity(),
                incarnation: recovery.incarnation(),
            },
            history,
            is_new: !crate::roster::has_directory(store)?
                && recovery.is_complete()
                && !recovery.is_set_aside(DIRECTORY)
                && !ctx.roster.has_joined(),
            era: Mutex::new(era),
            restore: Mutex::new(fact(store, RESTORE_FACT)?.filter(|_| era.is_restore())),
            sightings: Mutex::default(),
            refusals: Mutex::default(),
            claims: Mutex::default(),
            is_superseded: AtomicBool::new(false),
            repairs: Repairs::load(store, era)?,
            repairs_changed: Notify::new(),
            level: AtomicU32::new(FIRST_LEVEL),
            requires_introductions: AtomicBool::new(false),
            seen: Mutex::new(seen),
            replaced: Mutex::new(fact(store, REPLACED_FACT)?.unwrap_or_default()),
            met: watch::Sender::default(),
            validation_lock: Mutex::default(),
            has_news: AtomicBool::new(false),
            compared: Mutex::default(),
            is_out_of_date: AtomicBool::new(false),
        };
        witness.update_introduction_requirement();
        witness.start_if_all_restored()?;
        Ok(Arc::new(witness))
    }

    pub fn disk(&self) -> Disk {
        self.disk
    }

    /// Returns the other nodes that may vote.
    pub fn others(&self) -> BTreeSet<NodeId> {
        let nodes = self.ctx.nodes().into_iter();
        nodes.filter(|node| *node != self.node).collect()
    }

    pub fn era(&self) -> Era {
        *lock(&self.era)
    }

    /// Whether a later era has begun and this node's era has no majority. Any write that this node
    /// acknowledged would be discarded when it rejoins.
    pub fn is_left_behind(&self) -> bool {
        self.is_superseded.load(Ordering::Relaxed) && {
            let others = self.others();
            let up = others.iter().filter(|node| self.ctx.is_up(**node)).count();
            1 + up < quorum(1 + others.len())
        }
    }

    /// Lists the current disks of this node and of every known peer.
    pub fn disks(&self) -> Vec<(NodeId, Disk)> {
        let seen = lock(&self.seen);
        let others = seen.iter().map(|(node, memory)| (*node, memory.disk));
        others.chain([(self.node, self.disk)]).collect()
    }

    /// Whether this node is the source of `accord recover`, and has not seen `node` in the new era.
    pub fn may_predate_recovery(&self, node: NodeId) -> bool {
        self.era().source() == Some(self.node) && !lock(&self.seen).contains_key(&node)
    }

    /// Returns the source node of `accord recover`, if this node must copy all data from it. That is the case
    /// if this node had no earlier disk in the current era, and so has no lost votes or acknowledgements.
    pub fn sole_source(&self) -> Option<NodeId> {
        let source = self.era().source()?;
        let met = self.met.borrow();
        met.get(&source).filter(|met| !met.was_here).map(|_| source)
    }

    /// Waits until every peer has validated this node's disk or the wait has timed out, and any search for
    /// diverged histories has finished.
    pub(crate) async fn wait_for_introductions(&self) {
        let mut gate = self.gate.subscribe();
        // The sender lives as long as `self`.
        let _ = gate
            .wait_for(|gate| gate.has_waited && gate.comparisons == 0)
            .await;
    }

    /// Whether this node may bootstrap a cluster: its store is new, and every peer has reported a new store
    /// too.
    pub fn may_bootstrap(&self) -> bool {
        let met = self.met.borrow();
        let is_new = |node| met.get(node).is_some_and(|met| !met.has_directory);
        self.is_new && self.others().iter().all(is_new)
    }

    /// Returns the peers that must still connect before the cluster can bootstrap. The list is empty if this
    /// node is not waiting to bootstrap.
    pub fn missing_for_bootstrap(&self) -> Vec<NodeId> {
        let met = self.met.borrow();
        // If a directory already exists, its leader replicates it to this node.
        if !self.is_new || met.values().any(|met| met.has_directory) {
            return Vec::new();
        }
        let others = self.others().into_iter();
        others.filter(|node| !met.contains_key(node)).collect()
    }

    /// Whether a peer may send requests. A peer that never introduced itself is assumed to be at level 1.
    pub fn admits(&self, node: NodeId) -> bool {
        !self.requires_introductions.load(Ordering::Relaxed) || self.has_met(node)
    }

    pub fn has_met(&self, node: NodeId) -> bool {
        let met = self.met.borrow();
        met.get(&node)
            .is_some_and(|met| met.levels != levels::FIRST)
    }

    /// Encodes the introduction that this node sends on each new link.
    ///
    /// # Errors
    /// If the store cannot be read.
    pub fn introduce(&self) -> Result<Vec<u8>, storage::Error> {
        let store = &self.ctx.store;
        // Read this first: the count must not claim more than the state that is read below.
        let records = store.synced_sequence();
        // The era changes first when a restored cluster starts, so read it second.
        let restore = lock(&self.restore).clone();
        let introduction = Introduction {
            levels: levels::SUPPORTED_LEVELS,
            level: self.level(),
            era: self.era(),
            has_directory: crate::roster::has_directory(store)?,
            disk: self.disk,
            history: self.history.clone(),
            records,
            seen: self.others_seen(),
            replaced: lock(&self.replaced).clone(),
        };
        let mut bytes = introduction.encode(&self.repairs.ids());
        let roster = self.ctx.roster.roster();
        bytes.extend(wire::encode_trailer(roster.as_deref(), restore.as_ref()));
        Ok(bytes)
    }

    /// Validates a peer's introduction on an incoming connection. May block on an fsync.
    ///
    /// # Errors
    /// The reason for rejecting the link. If this node's own disk is at fault, the process also exits.
    pub(crate) fn accept_introduction(
        self: &Arc<Self>,
        node: NodeId,
        received: &[u8],
    ) -> Result<(), Rejection> {
        self.handle_introduction(Origin::Accepted, node, received)
    }

    fn handle_introduction(
        self: &Arc<Self>,
        origin: Origin,
        node: NodeId,
        received: &[u8],
    ) -> Result<(), Rejection> {
        let (roster, restore) = (
            wire::decode_roster(received),
            wire::decode_restore(received),
        );
        let (received, repairs) = Introduction::decode(received).map_err(Rejection::of)?;
        // The era must not change before the peer is recorded.
        let _alone = lock(&self.validation_lock);
        self.validate_restore(origin, node, &received, restore.as_ref())?;
        let judged = self.validate_peer(origin, node, &received, roster);
        if matches!(judged, Err(Refusal::OutOfDate(_))) {
            self.compare_histories(node, received.disk);
        }
        self.stop_if_at_fault(judged)?;
        self.repairs.set_held(node, repairs);
        self.repairs_changed.notify_one();
        self.record_peer(
            node,
            PeerInfo {
                levels: received.levels,
                has_directory: received.has_directory,
                was_here: received.replaced.contains(&self.node),
            },
        );
        Ok(())
    }

    /// Validates the response to this node's introduction. The response is either the peer's introduction, or
    /// a rejection from a version that does not support introductions.
    ///
    /// # Errors
    /// The same as [`Witness::accept_introduction`].
    pub fn handle_introduction_response(
        self: &Arc<Self>,
        node: NodeId,
        answer: Result<&[u8], &CallError>,
    ) -> Result<(), Rejection> {
        match answer {
            Ok(received) => self.handle_introduction(Origin::Dialled, node, received),
            Err(CallError::Refused(why)) if why == NO_SUCH_REQUEST => {
                levels::admit(node, levels::FIRST, self.level())?;
                if self.era() != Era::default() {
                    return Err(of_earlier_era(node));
                }
                self.record_peer(
                    node,
                    PeerInfo {
                        levels: levels::FIRST,
                        // If the peer has a directory, its leader replicates it to this node. Both versions
                        // bootstrap identically.
                        has_directory: false,
                        was_here: true,
                    },
                );
                Ok(())
            }
            Err(error) => Err(format!("it did not introduce itself: {error}").into()),
        }
    }

    /// Handles a peer's report of the high-water marks of all disks.
    ///
    /// # Errors
    /// If the report is malformed, or shows that this node's disk was rolled back.
    pub fn receive_report(
        self: &Arc<Self>,
        node: NodeId,
        received: Vec<ReportedMark>,
    ) -> Result<(), Rejection> {
        // A change of era clears `met` before it forgets the marks, and so waits for this guard. A report from the
        // old era is either forgotten with them, or dropped here.
        let met = self.met.borrow();
        let judged = match met.contains_key(&node) {
            true => self.merge_marks(&received),
            false => Ok(()),
        };
        drop(met);
        self.stop_if_at_fault(judged)
    }

    /// Lets replicas open without the introductions of the peers that have not connected.
    pub fn stop_waiting_for_introductions(&self) {
        self.gate
            .send_if_modified(|gate| !std::mem::replace(&mut gate.has_waited, true));
    }

    /// Whether there are marks to relay since the last call.
    pub fn take_news(&self) -> bool {
        self.has_news.swap(false, Ordering::Relaxed)
    }

    /// Accepts a peer's introduction, and returns this node's. May block on an fsync.
    pub fn serve_introduction(
        self: &Arc<Self>,
        from: NodeId,
        body: Bytes,
    ) -> Result<Bytes, Rejection> {
        if let Err(error) = self.accept_introduction(from, &body) {
            // The peer detects the same mismatch in the response, and logs it.
            tracing::debug!(node = from, %error, "rejected a peer's introduction");
        }
        Ok(self.introduce().map_err(Rejection::of)?.into())
    }

    /// Records that a peer has refused this node's disk. `has_dialled` is whether the peer opened the connection.
    pub fn record_refusal(&self, by: NodeId, has_dialled: bool) {
        lock(&self.refusals).record(by, has_dialled, Instant::now());
    }

    /// Whether the store holds any part of the directory. An unreadable or repairing one counts as having data.
    pub fn has_data(&self) -> bool {
        let position = self.ctx.store.position(DIRECTORY);
        !position.is_ok_and(|position| position.last.is_none())
            || self.ctx.store.loss(DIRECTORY).is_some()
    }

    /// Returns `None` unless the store is empty and a peer refuses it.
    pub fn empty_disk(&self) -> Option<EmptyDisk> {
        let judged = lock(&self.refusals).judge(|| self.others(), Instant::now())?;
        (!self.has_data()).then_some(match self.disk.incarnation {
            0 => judged,
            _ => EmptyDisk::AlreadyRejoined,
        })
    }

    /// Handles a peer's refusal of this node's disk. May block on an fsync.
    ///
    /// The file of a cluster's first node may list only itself. With an empty disk, that node bootstraps a second
    /// cluster, and stops here when a node of the first one connects.
    pub fn handle_refused_disk(&self, by: NodeId) {
        if self.is_new && self.ctx.roster.view().nodes.len() == 1 {
            let why = second_cluster(self.node, by);
            // The result repeats the reason.
            let _ = self.stop_if_at_fault(Err(Refusal::SelfOutOfDate(why)));
        }
    }

    fn validate_peer(
        self: &Arc<Self>,
        origin: Origin,
        node: NodeId,
        received: &Introduction,
        roster: Option<Roster>,
    ) -> Result<(), Refusal> {
        self.validate_levels(node, received)?;
        self.validate_era(origin, node, received)?;
        self.load_seen(node)?;
        let known = lock(&self.seen).get(&node).cloned();
        let is_whole = |known: &DiskRecord| known.admits(received.disk, &received.history);
        if !known.as_ref().is_none_or(is_whole) {
            let how = "this node has seen a later state of it";
            return Err(Refusal::OutOfDate(out_of_date(node, how)));
        }
        // The marks may concern nodes that only this roster lists.
        roster
            .into_iter()
            .for_each(|roster| self.ctx.roster.adopt_introduced(roster));
        self.merge_marks(&received.seen)?;
        let Some(reached) = received.history.reached(received.records) else {
            return Err(Refusal::PeerAtFault(
                format!("node {node} reports no start").into(),
            ));
        };
        if known
            .as_ref()
            .is_some_and(|known| known.disk != received.disk)
        {
            self.record_replaced_disk(node)?;
        }
        let is_known = known.is_some_and(|known| {
            known.disk == received.disk && known.marks().all(|mark| mark.is_same_start(reached))
        });
        let seen = DiskRecord::new(received.disk, reached);
        if !is_known {
            // Persist the mark before the peer can send any request on this link.
            let store = &self.ctx.store;
            if store
                .fact(&disk_fact(node))
                .map_err(storage_refusal)?
                .is_none()
            {
                store.set_fact_unsynced(&disk_fact(node), received.disk.encode());
            }
            store
                .set_fact(&seen_fact(node), &codec::encode(&seen))
                .map_err(storage_refusal)?;
        }
        lock(&self.seen).insert(node, seen);
        Ok(())
    }

    /// Loads the stored marks of a node that this process did not know at its start.
    fn load_seen(&self, node: NodeId) -> Result<(), Refusal> {
        if !lock(&self.seen).contains_key(&node)
            && let Some(stored) =
                fact(&self.ctx.store, &seen_fact(node)).map_err(storage_refusal)?
        {
            lock(&self.seen).entry(node).or_insert(stored);
        }
        Ok(())
    }

    fn record_replaced_disk(&self, node: NodeId) -> Result<(), Refusal> {
        let mut replaced = lock(&self.replaced).clone();
        if !replaced.contains(&node) {
            replaced.push(node);
            self.ctx
                .store
                .set_fact(REPLACED_FACT, &codec::encode(&replaced))
                .map_err(storage_refusal)?;
            *lock(&self.replaced) = replaced;
        }
        Ok(())
    }

    fn validate_levels(&self, node: NodeId, received: &Introduction) -> Result<(), Refusal> {
        let level = self.level();
        levels::admit(node, received.levels, level).map_err(Refusal::PeerAtFault)?;
        levels::admit(self.node, levels::SUPPORTED_LEVELS, received.level)
            .map_err(Refusal::PeerAtFault)
    }

    fn validate_era(
        &self,
        origin: Origin,
        node: NodeId,
        received: &Introduction,
    ) -> Result<(), Refusal> {
        if origin == Origin::Dialled {
            self.handle_era_claim(node, received)?;
        }
        let ours = self.era();
        if received.era == ours {
            return Ok(());
        }
        Err(Refusal::PeerAtFault(
            if received.era.max(ours).is_restore() {
                restored_differently(self.node, node)
            } else if received.era > ours {
                of_later_era(node)
            } else if received.has_directory {
                of_earlier_era(node)
            } else {
                format!("node {node} has no data and has not yet learned of the recovery").into()
            },
        ))
    }

    /// Adopts the era that a peer claims, or counts the claim and decides whether this node must stop.
    fn handle_era_claim(&self, node: NodeId, received: &Introduction) -> Result<(), Refusal> {
        // A node that lost its disk belongs to no era until it has recovered the directory, and a new node until it
        // has received some of it.
        let is_joining = || {
            self.ctx.roster.has_joined()
                && !self.recovery.is_set_aside(DIRECTORY)
                && self
                    .ctx
                    .store
                    .position(DIRECTORY)
                    .is_ok_and(|it| it.last.is_none())
        };
        if received.era > self.era() && (self.recovery.may_affect(DIRECTORY) || is_joining()) {
            // The peers connected so far belong to the old era, and must not replicate or report to this node.
            self.requires_introductions.store(true, Ordering::Relaxed);
            self.met.send_modify(BTreeMap::clear);
            self.forget_disks(node).map_err(storage_refusal)?;
            self.ctx
                .store
                .set_fact(ERA_FACT, &codec::encode(&received.era))
                .map_err(storage_refusal)?;
            *lock(&self.era) = received.era;
            self.repairs.forget_all();
            self.ctx.roster.forget();
            self.update_introduction_requirement();
            if let Some(links) = self.ctx.transport() {
                links.reconnect();
            }
        }
        let ours = self.era();
        let mut claims = lock(&self.claims);
        match received.has_directory || received.era > ours {
            true => claims.insert(node, received.era),
            false => claims.remove(&node),
        };
        let others = self.others();
        claims.retain(|node, _| others.contains(node));
        let claims: Vec<Era> = claims.values().copied().collect();
        let is_superseded = claims.iter().any(|era| *era > ours);
        self.is_superseded.store(is_superseded, Ordering::Relaxed);
        match era::outvoted(ours, &claims, others.len() + 1) {
            None => Ok(()),
            Some(_) if received.era.max(ours).is_restore() => {
                Err(Refusal::EraConflict(restored_differently(self.node, node)))
            }
            Some(EraConflict::ByLater) => Err(Refusal::EraConflict(of_earlier_era(self.node))),
            Some(EraConflict::ByEarlier) => Err(Refusal::EraConflict(needless_recovery(self.node))),
        }
    }

    /// Forgets the disks of an abandoned era. Only the disk of `sender`, a node of the new era, stays admitted.
    fn forget_disks(&self, sender: NodeId) -> Result<(), storage::Error> {
        let seen = std::mem::take(&mut *lock(&self.seen));
        for node in seen.into_keys() {
            self.ctx.store.delete_fact(&seen_fact(node))?;
            if node != sender {
                self.ctx.store.delete_fact(&disk_fact(node))?;
            }
        }
        Ok(())
    }

    /// Starts the search for diverged histories, after two copies of a node's data have been in use.
    fn compare_histories(self: &Arc<Self>, copied: NodeId, disk: Disk) {
        if lock(&self.compared).insert(copied, disk.incarnation) != Some(disk.incarnation) {
            self.gate.send_modify(|gate| gate.comparisons += 1);
            let reporting = differences::report(Arc::clone(self), copied);
            tokio::spawn(vital::task("differences", reporting));
        }
    }

    /// Merges reported high-water marks. Fails if this node's disk does not contain a mark reported for it.
    fn merge_marks(self: &Arc<Self>, received: &[ReportedMark]) -> Result<(), Refusal> {
        for reported in received {
            if reported.node == self.node {
                let is_ours = reported.disk == self.disk;
                if is_ours && !self.history.holds(reported.reached) {
                    let why = out_of_date(self.node, "its peers have seen a later state of it");
                    return Err(Refusal::SelfOutOfDate(why));
                }
                if !is_ours && reported.disk.incarnation >= self.disk.incarnation {
                    let why = match self.is_new {
                        true => emptied(self.node),
                        false => out_of_date(self.node, "its peers know it with another disk"),
                    };
                    return Err(Refusal::SelfOutOfDate(why));
                }
                continue;
            }
            if self.ctx.roster.state(reported.node).is_none() {
                continue;
            }
            self.load_seen(reported.node)?;
            let mut seen = lock(&self.seen);
            let known = seen.get_mut(&reported.node);
            let was_disk = known.as_ref().map(|known| known.disk);
            if known
                .as_ref()
                .is_some_and(|it| it.conflicts_with(reported.disk, reported.reached))
            {
                self.compare_histories(reported.node, reported.disk);
            }
            let news = match known {
                Some(known) => known.merge(reported.disk, reported.reached),
                None => {
                    seen.insert(
                        reported.node,
                        DiskRecord::new(reported.disk, reported.reached),
                    );
                    MergeResult::Start
                }
            };
            if news == MergeResult::Nothing {
                continue;
            }
            let memory = seen
                .get(&reported.node)
                .map(codec::encode)
                .unwrap_or_default();
            drop(seen);
            let store = &self.ctx.store;
            store.set_fact_unsynced(&seen_fact(reported.node), memory);
            let is_unknown = || matches!(store.fact(&disk_fact(reported.node)), Ok(None));
            if was_disk.map_or_else(is_unknown, |was| {
                was.incarnation < reported.disk.incarnation
            }) {
                // Reject the peer's other disks from now on, even though this node has not met this one.
                store.set_fact_unsynced(&disk_fact(reported.node), reported.disk.encode());
            }
            if news == MergeResult::Start {
                self.has_news.store(true, Ordering::Relaxed);
            }
        }
        Ok(())
    }

    /// Converts a validation result to a rejection, and schedules the process exit if this node must stop.
    fn stop_if_at_fault(&self, judged: Result<(), Refusal>) -> Result<(), Rejection> {
        let (why, is_final) = match judged {
            Ok(()) => return Ok(()),
            Err(Refusal::PeerAtFault(why) | Refusal::OutOfDate(why)) => return Err(why),
            Err(Refusal::SelfOutOfDate(why)) => (why, true),
            Err(Refusal::EraConflict(why)) => (why, false),
        };
        if self.is_out_of_date.swap(true, Ordering::AcqRel) {
            return Err(why);
        }
        tracing::error!("{why}. This node stops");
        let store = &self.ctx.store;
        if is_final && let Err(error) = store.set_fact(VERDICT_FACT, why.to_string().as_bytes()) {
            // Peers will still reject this disk at the next start.
            tracing::error!(%error, "failed to mark the data directory as out of date");
        }
        self.ctx.set_stopping();
        accord_runtime::spawn(exit_after_delay());
        Err(why)
    }

    fn record_peer(&self, node: NodeId, met: PeerInfo) {
        self.met.send_modify(|all| {
            all.insert(node, met);
        });
        if self
            .others()
            .iter()
            .all(|node| self.met.borrow().contains_key(node))
        {
            self.gate.send_modify(|gate| gate.has_waited = true);
        }
    }

    /// Returns the known high-water marks of all disks, including this node's.
    pub fn all_seen(&self, records: u64) -> Vec<ReportedMark> {
        let own = self.history.reached(records).map(|reached| ReportedMark {
            node: self.node,
            disk: self.disk,
            reached,
        });
        own.into_iter().chain(self.others_seen()).collect()
    }

    fn others_seen(&self) -> Vec<ReportedMark> {
        let seen = lock(&self.seen);
        let view = self.ctx.roster.view();
        let listed = seen
            .iter()
            .filter(|(node, _)| view.nodes.contains_key(node));
        let all = listed.flat_map(|(node, memory)| {
            memory.marks().map(|reached| ReportedMark {
                node: *node,
                disk: memory.disk,
                reached,
            })
        });
        all.collect()
    }
}

/// Starts a new era with `node` as its source. No other process may be using the store.
///
/// # Errors
/// If the store cannot be written.
pub fn begin_era(
    store: &Store,
    node: NodeId,
    others: &[NodeId],
    since_ms: u64,
) -> Result<(), storage::Error> {
    for other in others {
        store.delete_fact(&seen_fact(*other))?;
    }
    store.delete_fact(REPLACED_FACT)?;
    store.delete_fact(VERDICT_FACT)?;
    let previous = stored_era(store)?;
    let era = Era {
        // Later than the previous era even if the clock went back.
        since_ms: since_ms.max(previous.since_ms + 1),
        source: node,
    };
    // Write the era last. If the process crashes before that, the deletions above only make the node more
    // cautious.
    store.set_fact(ERA_FACT, &codec::encode(&era))
}

/// Returns the era that a store belongs to.
///
/// # Errors
/// If the store cannot be read.
pub(crate) fn stored_era(store: &Store) -> Result<Era, storage::Error> {
    let era: Era = fact(store, ERA_FACT)?.unwrap_or_default();
    Ok(match fact(store, RESTORE_FACT)? {
        Some(RestoreState::Started(founders)) if era.is_restore() => founders.era(),
        _ => era,
    })
}

fn storage_refusal(error: storage::Error) -> Refusal {
    Refusal::PeerAtFault(Rejection::of(error))
}

/// Exits the process after a delay that lets the peers learn the reason.
async fn exit_after_delay() {
    accord_runtime::pause(EXIT_DELAY).await;
    accord_runtime::end_process(storage::EXIT_CODE_FATAL);
}

fn out_of_date(node: NodeId, how: &str) -> Rejection {
    Rejection::of(format_args!(
        "the data directory of node {node} is an older copy of itself, or is used by two processes: {how}. \
         The node is refused because it could lose acknowledged writes. If no other copy is running, stop \
         node {node} and run `accord rejoin --config FILE --node {node}`. It then copies its data from its \
         peers"
    ))
}

fn emptied(node: NodeId) -> Rejection {
    Rejection::of(format_args!(
        "node {node} has started on an empty data directory, but its peers know it with another disk. The node is \
         refused because it could lose acknowledged writes. If that disk is lost, stop node {node} and run \
         `accord rejoin --config FILE --node {node}`, or restart it with cluster.auto_rejoin. It then copies its data \
         from its peers"
    ))
}

fn second_cluster(node: NodeId, other: NodeId) -> Rejection {
    Rejection::of(format_args!(
        "node {node} started a new cluster on an empty data directory, but it belongs to the running cluster of \
         node {other}. Add a [[node]] section for node {other} to its file, and run `accord rejoin --config FILE \
         --node {node}`"
    ))
}

fn of_earlier_era(node: NodeId) -> Rejection {
    Rejection::of(format_args!(
        "the cluster was recovered from another node's copy, and the data of node {node} predates the recovery: \
         it is refused. To restore the node, stop node {node} and run `accord rejoin --config FILE --node {node}`"
    ))
}

fn restored_differently(one: NodeId, other: NodeId) -> Rejection {
    Rejection::of(format_args!(
        "nodes {one} and {other} were not restored from the same backup, or did not start together after \
         their restore. Empty the data directory of the node that differs and run `accord rejoin` for it, or \
         restore all nodes again"
    ))
}

fn of_later_era(node: NodeId) -> Rejection {
    Rejection::of(format_args!(
        "node {node} runs on data from a later `accord recover` than this node's. To keep that recovery, \
         stop this node and run `accord rejoin` for it; otherwise do so for node {node}"
    ))
}

fn needless_recovery(node: NodeId) -> Rejection {
    Rejection::of(format_args!(
        "node {node} runs on data from `accord recover`, but a majority of the configured nodes still runs on the \
         data from before. To test a backup, give it a configuration with separate addresses. To make this copy \
         authoritative, stop the other nodes and run `accord rejoin` for them"
    ))
}

/// Returns the name of the fact that stores a peer's disk identity.
pub fn disk_fact(node: NodeId) -> String {
    format!("identity of node {node}")
}

fn seen_fact(node: NodeId) -> String {
    format!("seen of node {node}")
}

/// Reads and decodes a fact.
///
/// # Errors
/// If it is unreadable.
pub fn fact<T: bincode::Decode<()>>(
    store: &Store,
    name: &str,
) -> Result<Option<T>, storage::Error> {
    let Some(bytes) = store.fact(name)? else {
        return Ok(None);
    };
    let decoded = codec::decode::<T, FACT_BYTES_MAX>(&bytes);
    decoded
        .map(Some)
        .map_err(|error| storage::Error::Read(format!("the fact \"{name}\": {error}")))
}
