//! How far a node's recovery is, as its disk says.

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

/// When the directory was made anew by `accord rejoin`: Unix milliseconds, 8 bytes little-endian.
pub(super) const REJOIN_FACT: &str = "rejoin";
/// Groups from this number on were created after the directory had recovered here.
const SPARED_FACT: &str = "rejoin spares groups from";
/// Every group that this node replicates has recovered.
pub(super) const COMPLETE_FACT: &str = "rejoin complete";

/// What `spared_from` says while the directory has not recovered.
const NONE_SPARED: u64 = u64::MAX;
/// How often the log says what is being waited for, and how long after the first time that it could.
const SAY_AGAIN: Duration = Duration::from_secs(10);
const SAY_AFTER: Duration = Duration::from_secs(1);

/// How far this node's recovery is. A node that never rejoined is through with it from the start.
pub(crate) struct Recovery {
    store: Store,
    incarnation: u64,
    spared_from: AtomicU64,
    complete: AtomicBool,
    /// What is reported to the other nodes: they go on in all channels as if this node were gone.
    is_out: AtomicBool,
    /// Groups that are known to be waiting or under way.
    groups_left: AtomicU64,
    /// When the log says again what is waited for.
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

    /// Of this node's storage: 0 if it is the first, else when it was made.
    pub(crate) fn incarnation(&self) -> u64 {
        self.incarnation
    }

    pub(crate) fn is_complete(&self) -> bool {
        self.complete.load(Ordering::Acquire)
    }

    /// Whether this node may have forgotten something of the group, unless the group's own mark says
    /// that it has recovered. A group that was created after the directory had recovered here was
    /// created after the loss.
    pub(crate) fn concerns(&self, group: GroupId) -> bool {
        let spared_from = self.spared_from();
        !self.is_complete()
            && if group == DIRECTORY {
                spared_from == NONE_SPARED
            } else {
                group.0 < spared_from
            }
    }

    /// Whether a group recovered in an earlier life of this process. If its mark cannot be read it counts
    /// as recovering, which is safe.
    pub(crate) fn is_marked(&self, group: GroupId) -> bool {
        self.concerns(group) && matches!(self.store.fact(&mark_of(group)), Ok(Some(_)))
    }

    /// Whether a replica, open or not, has lost its memory and not recovered yet.
    pub(crate) fn may_have_forgotten(&self, group: GroupId) -> bool {
        self.concerns(group) && !self.is_marked(group)
    }

    /// Groups that have not recovered, as far as they are known.
    pub(crate) fn groups_left(&self) -> u64 {
        self.groups_left.load(Ordering::Relaxed)
    }

    pub(super) fn set_groups_left(&self, groups: u64) {
        self.groups_left.store(groups, Ordering::Relaxed);
    }

    /// One more has recovered. So many are left.
    pub(super) fn note_recovered(&self) -> u64 {
        self.groups_left.fetch_sub(1, Ordering::Relaxed) - 1
    }

    /// Groups below this number may have been forgotten.
    pub(super) fn spared_from(&self) -> u64 {
        self.spared_from.load(Ordering::Acquire)
    }

    /// The directory has recovered. Waits for the disk.
    ///
    /// # Errors
    /// If the store cannot be written.
    pub(super) fn spare(&self, from: u64) -> Result<(), storage::Error> {
        self.store.set_fact(SPARED_FACT, &from.to_le_bytes())?;
        self.spared_from.store(from, Ordering::Release);
        Ok(())
    }

    /// A group has recovered. Waits for the disk.
    ///
    /// # Errors
    /// If the store cannot be written.
    pub(super) fn mark(&self, group: GroupId) -> Result<(), storage::Error> {
        self.store.set_fact(&mark_of(group), &[1])
    }

    /// All groups have recovered. Waits for the disk.
    ///
    /// # Errors
    /// If the store cannot be written.
    pub(super) fn complete(&self) -> Result<(), storage::Error> {
        self.store.set_fact(COMPLETE_FACT, &[1])?;
        self.complete.store(true, Ordering::Release);
        Ok(())
    }

    /// Whether the others are to go on without this node.
    pub(super) fn is_out(&self) -> bool {
        self.is_out.load(Ordering::Acquire)
    }

    /// The others are to count on this node again. True if they were not until now.
    pub(super) fn come_back(&self) -> bool {
        self.is_out.swap(false, Ordering::AcqRel)
    }

    /// Whether it is time to say again what is waited for: one line for all groups.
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

/// Marks a group as recovered.
pub(super) fn mark_of(group: GroupId) -> String {
    format!("rejoin recovered group {group}")
}
