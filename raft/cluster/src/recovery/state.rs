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

/// The time at which `accord rejoin` created the store: Unix milliseconds, 8 bytes little-endian.
pub(super) const REJOIN_FACT: &str = "rejoin";
/// The lowest id among groups created after the directory recovered on this node. These groups need no
/// recovery.
const SPARED_FACT: &str = "rejoin spares groups from";
/// Set once every group that this node replicates has recovered.
pub(super) const COMPLETE_FACT: &str = "rejoin complete";

/// The value of `spared_from` until the directory has recovered.
const NONE_SPARED: u64 = u64::MAX;
/// The interval between warnings about a blocked recovery, and the delay before the first of them.
const SAY_AGAIN: Duration = Duration::from_secs(10);
const SAY_AFTER: Duration = Duration::from_secs(1);

/// The progress of this node's recovery. It is complete from the start on a node that never rejoined.
pub(crate) struct Recovery {
    store: Store,
    incarnation: u64,
    spared_from: AtomicU64,
    complete: AtomicBool,
    /// Whether peers should treat this node as down in all channels.
    is_out: AtomicBool,
    /// The number of groups known to be queued or recovering.
    groups_left: AtomicU64,
    /// The earliest time for the next warning about a blocked recovery.
    say_at: Mutex<Option<Instant>>,
}

impl Recovery {
    /// # Errors
    /// If the store cannot be read.
    pub(crate) fn load(store: &Store) -> Result<Arc<Recovery>, storage::Error> {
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
            spared_from: AtomicU64::new(number(SPARED_FACT)?.unwrap_or(NONE_SPARED)),
            complete: AtomicBool::new(complete),
            is_out: AtomicBool::new(!complete),
            groups_left: AtomicU64::new(u64::from(!complete)),
            say_at: Mutex::new(None),
        }))
    }

    /// Returns the store's incarnation: 0 for the node's first store, otherwise the time of the rejoin.
    pub(crate) fn incarnation(&self) -> u64 {
        self.incarnation
    }

    pub(crate) fn is_complete(&self) -> bool {
        self.complete.load(Ordering::Acquire)
    }

    /// Whether the disk loss may have affected the group, ignoring the group's own recovery mark. A group
    /// created after the directory recovered on this node postdates the loss, and is unaffected.
    pub(crate) fn concerns(&self, group: GroupId) -> bool {
        let spared_from = self.spared_from();
        !self.is_complete()
            && if group == DIRECTORY {
                spared_from == NONE_SPARED
            } else {
                group.0 < spared_from
            }
    }

    /// Whether the group has a durable recovery mark, possibly from before a restart. An unreadable mark
    /// counts as absent, which is safe.
    pub(crate) fn is_marked(&self, group: GroupId) -> bool {
        self.concerns(group) && matches!(self.store.fact(&mark_of(group)), Ok(Some(_)))
    }

    /// Whether the replica, open or closed, lost its state and has not recovered yet.
    pub(crate) fn may_have_forgotten(&self, group: GroupId) -> bool {
        self.concerns(group) && !self.is_marked(group)
    }

    /// Returns the number of groups known to need recovery.
    pub(crate) fn groups_left(&self) -> u64 {
        self.groups_left.load(Ordering::Relaxed)
    }

    pub(super) fn set_groups_left(&self, groups: u64) {
        self.groups_left.store(groups, Ordering::Relaxed);
    }

    /// Counts one group as recovered, and returns the number that remain.
    pub(super) fn note_recovered(&self) -> u64 {
        self.groups_left.fetch_sub(1, Ordering::Relaxed) - 1
    }

    /// Returns the lowest group id that the disk loss cannot have affected.
    pub(super) fn spared_from(&self) -> u64 {
        self.spared_from.load(Ordering::Acquire)
    }

    /// Records that the directory has recovered, and that groups with ids of at least `from` need no
    /// recovery. Blocks until the fsync completes.
    ///
    /// # Errors
    /// If the store cannot be written.
    pub(super) fn spare(&self, from: u64) -> Result<(), storage::Error> {
        self.store.set_fact(SPARED_FACT, &from.to_le_bytes())?;
        self.spared_from.store(from, Ordering::Release);
        Ok(())
    }

    /// Marks a group as recovered. Blocks until the fsync completes.
    ///
    /// # Errors
    /// If the store cannot be written.
    pub(super) fn mark(&self, group: GroupId) -> Result<(), storage::Error> {
        self.store.set_fact(&mark_of(group), &[1])
    }

    /// Records that all groups have recovered. Blocks until the fsync completes.
    ///
    /// # Errors
    /// If the store cannot be written.
    pub(super) fn complete(&self) -> Result<(), storage::Error> {
        self.store.set_fact(COMPLETE_FACT, &[1])?;
        self.complete.store(true, Ordering::Release);
        Ok(())
    }

    /// Whether peers should treat this node as down in all channels.
    pub(super) fn is_out(&self) -> bool {
        self.is_out.load(Ordering::Acquire)
    }

    /// Marks this node as participating in channels again. Returns true if it was excluded until now.
    pub(super) fn come_back(&self) -> bool {
        self.is_out.swap(false, Ordering::AcqRel)
    }

    /// Whether a warning about a blocked recovery is due. All groups share this rate limit.
    pub(super) fn may_say(&self) -> bool {
        let mut say_at = lock(&self.say_at);
        let say_at = say_at.get_or_insert_with(|| Instant::now() + SAY_AFTER);
        let may_say = Instant::now() >= *say_at;
        if may_say {
            *say_at = Instant::now() + SAY_AGAIN;
        }
        may_say
    }
}

/// Returns the name of the fact that marks a group as recovered.
pub(super) fn mark_of(group: GroupId) -> String {
    format!("rejoin recovered group {group}")
}
