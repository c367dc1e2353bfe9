//! The persistent progress of a node's recovery.

use std::sync::Arc;
use std::sync::Mutex;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering;
use std::time::Duration;

use accord_machine::DIRECTORY;
use accord_runtime::lock::lock;
use accord_storage as storage;
use accord_storage::GroupId;
use accord_storage::Store;
use tokio::time::Instant;

use super::status::ReplicaStatus;

/// The time at which `accord rejoin` created the store: Unix milliseconds, 8 bytes little-endian.
pub const REJOIN_FACT: &str = "rejoin";
/// The lowest id among groups created after the directory recovered on this node. These groups need no
/// recovery.
const SPARED_FACT: &str = "rejoin spares groups from";
/// Set once every group that this node replicates has recovered.
pub const COMPLETE_FACT: &str = "rejoin complete";

/// The value of `unaffected_from` until the directory has recovered.
const NONE_SPARED: u64 = u64::MAX;
/// The number of damaged replicas that a node fetches while it takes part in its other channels.
const SET_ASIDE_MAX: usize = 1_000;
/// The interval between warnings about a blocked recovery, and the delay before the first of them.
const LOG_INTERVAL: Duration = Duration::from_secs(10);
const FIRST_LOG_DELAY: Duration = Duration::from_secs(1);

/// The progress of this node's recovery. It is complete from the start on a node that never rejoined.
pub struct Recovery {
    store: Store,
    incarnation: u64,
    unaffected_from: AtomicU64,
    complete: AtomicBool,
    /// Whether peers should treat this node as down in all channels.
    is_excluded: AtomicBool,
    /// The number of groups known to be queued or recovering.
    groups_left: AtomicU64,
    /// Whether a channel cannot recover, because a majority of its replicas is lost.
    has_lost_majority: AtomicBool,
    /// The earliest time for the next warning about a blocked recovery.
    next_log_at: Mutex<Option<Instant>>,
}

impl Recovery {
    /// # Errors
    /// If the store cannot be read.
    pub fn load(store: &Store) -> Result<Arc<Recovery>, storage::Error> {
        let number = |name| -> Result<Option<u64>, storage::Error> {
            let bytes = store.fact(name)?;
            Ok(bytes
                .and_then(|bytes| bytes.try_into().ok())
                .map(u64::from_le_bytes))
        };
        let incarnation = number(REJOIN_FACT)?.unwrap_or(0);
        let complete = incarnation == 0 || store.fact(COMPLETE_FACT)?.is_some();
        Ok(Arc::new(Recovery {
            store: store.clone(),
            incarnation,
            unaffected_from: AtomicU64::new(number(SPARED_FACT)?.unwrap_or(NONE_SPARED)),
            complete: AtomicBool::new(complete),
            is_excluded: AtomicBool::new(!complete || has_set_aside_much(store)),
            has_lost_majority: AtomicBool::new(false),
            groups_left: AtomicU64::new(u64::from(!complete)),
            next_log_at: Mutex::new(None),
        }))
    }

    /// Returns the store's incarnation: 0 for the node's first store, otherwise the time of the rejoin.
    pub fn incarnation(&self) -> u64 {
        self.incarnation
    }

    pub fn is_complete(&self) -> bool {
        self.complete.load(Ordering::Acquire)
    }

    /// Whether the disk loss may have affected the group, ignoring the group's own recovery mark. A group
    /// created after the directory recovered on this node postdates the loss, and is unaffected.
    pub fn may_affect(&self, group: GroupId) -> bool {
        let unaffected_from = self.unaffected_from();
        !self.is_complete()
            && if group == DIRECTORY {
                unaffected_from == NONE_SPARED
            } else {
                group.0 < unaffected_from
            }
    }

    /// Whether the group has a durable recovery mark, possibly from before a restart. An unreadable mark
    /// counts as absent, which is safe.
    pub fn is_marked(&self, group: GroupId) -> bool {
        self.may_affect(group) && matches!(self.store.fact(&recovered_fact(group)), Ok(Some(_)))
    }

    /// Whether a rejoin has marked the group as recovered, however long ago.
    pub(crate) fn was_recovered(&self, group: GroupId) -> bool {
        self.incarnation > 0 && matches!(self.store.fact(&recovered_fact(group)), Ok(Some(_)))
    }

    /// Returns the status of a replica, open or closed, apart from its placement and the free space.
    pub fn status_on_disk(&self, group: GroupId) -> ReplicaStatus {
        self.status_with_mark(group, self.is_marked(group))
    }

    /// Like [`Recovery::status_on_disk`], for a caller that has cached the group's recovery mark.
    pub(crate) fn status_with_mark(&self, group: GroupId, is_marked: bool) -> ReplicaStatus {
        let lacks_state = (!is_marked && self.may_affect(group)) || self.is_set_aside(group);
        ReplicaStatus::on_disk(lacks_state, self.store.is_halted(group))
    }

    fn awaits_rejoin(&self, group: GroupId) -> bool {
        self.may_affect(group) && !self.is_marked(group)
    }

    /// Whether the store has emptied the replica because it was damaged. No channel runs without the directory either.
    pub fn is_set_aside(&self, group: GroupId) -> bool {
        self.store.loss(group).is_some() || self.store.loss(DIRECTORY).is_some()
    }

    /// Returns the record of a replica that is set aside, if it was complete until then and can be opened.
    pub(crate) fn only_loss(&self, group: GroupId) -> Option<storage::Loss> {
        let loss = self.store.loss(group)?;
        let has_directory = group == DIRECTORY || self.store.loss(DIRECTORY).is_none();
        (has_directory && !self.awaits_rejoin(group)).then_some(loss)
    }

    pub fn has_set_aside_much(&self) -> bool {
        has_set_aside_much(&self.store)
    }

    /// Returns the number of groups known to need recovery.
    pub fn groups_left(&self) -> u64 {
        self.groups_left.load(Ordering::Relaxed)
    }

    pub(crate) fn record_lost_majority(&self) {
        self.has_lost_majority.store(true, Ordering::Relaxed);
    }

    /// Whether the rejoin cannot finish without an operator.
    pub fn is_stuck(&self) -> bool {
        !self.is_complete() && self.has_lost_majority.load(Ordering::Relaxed)
    }

    pub fn set_groups_left(&self, groups: u64) {
        self.groups_left.store(groups, Ordering::Relaxed);
    }

    /// Counts one group as recovered, and returns the number that remain.
    pub fn count_recovered(&self) -> u64 {
        self.groups_left.fetch_sub(1, Ordering::Relaxed) - 1
    }

    /// Returns the lowest group id that the disk loss cannot have affected.
    pub fn unaffected_from(&self) -> u64 {
        self.unaffected_from.load(Ordering::Acquire)
    }

    /// Records that the directory has recovered, and that groups with ids of at least `from` need no
    /// recovery. Blocks until the fsync completes.
    ///
    /// # Errors
    /// If the store cannot be written.
    pub fn mark_directory_recovered(&self, from: u64) -> Result<(), storage::Error> {
        self.store.set_fact(SPARED_FACT, &from.to_le_bytes())?;
        self.unaffected_from.store(from, Ordering::Release);
        Ok(())
    }

    /// Marks a group as recovered. Blocks until the fsync completes.
    ///
    /// # Errors
    /// If the store cannot be written.
    pub fn mark(&self, group: GroupId) -> Result<(), storage::Error> {
        self.store.set_fact(&recovered_fact(group), &[1])
    }

    /// Records that all groups have recovered. Blocks until the fsync completes.
    ///
    /// # Errors
    /// If the store cannot be written.
    pub fn complete(&self) -> Result<(), storage::Error> {
        self.store.set_fact(COMPLETE_FACT, &[1])?;
        self.complete.store(true, Ordering::Release);
        Ok(())
    }

    /// Whether peers should treat this node as down in all channels.
    pub fn is_excluded(&self) -> bool {
        self.is_excluded.load(Ordering::Acquire)
    }

    /// Marks this node as participating in channels again. Returns true if it was excluded until now.
    pub fn resume_participation(&self) -> bool {
        self.is_excluded.swap(false, Ordering::AcqRel)
    }

    /// Whether a warning about a blocked recovery is due. All groups share this rate limit.
    pub fn should_log(&self) -> bool {
        let mut next_log_at = lock(&self.next_log_at);
        let next_log_at = next_log_at.get_or_insert_with(|| Instant::now() + FIRST_LOG_DELAY);
        let should_log = Instant::now() >= *next_log_at;
        if should_log {
            *next_log_at = Instant::now() + LOG_INTERVAL;
        }
        should_log
    }
}

/// Returns the name of the fact that marks a group as recovered.
pub fn recovered_fact(group: GroupId) -> String {
    format!("rejoin recovered group {group}")
}

/// Whether so many channels would reject requests that the peers should treat this node as down.
fn has_set_aside_much(store: &Store) -> bool {
    store.loss(DIRECTORY).is_some() || store.damage().set_aside > SET_ASIDE_MAX
}
