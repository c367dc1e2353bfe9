//! Tracks which groups are open.
//!
//! Invariant: a group is loaded from the database only when it has no queued writes, so its in-memory state
//! is never stale. Each queued write keeps that state alive, and reopening the group in the meantime reuses
//! it instead of reading the database.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};

use crate::core::Core;
use crate::error::Error;
use crate::group::{Group, Shared};
use crate::group_set::GroupSet;
use crate::types::GroupId;

#[derive(Default)]
pub struct Registry {
    slots: Arc<Mutex<Slots>>,
}

#[derive(Default)]
struct Slots {
    by_group: BTreeMap<u64, Slot>,
    tokens: u64,
    /// The groups that this process closed with their logs fully applied. Reopening one skips the search for
    /// the end of its log.
    fully_applied: GroupSet,
}

struct Slot {
    /// Distinguishes this use of the slot from later ones.
    token: u64,
    state: SlotState,
}

enum SlotState {
    Loading,
    Open(Weak<Shared>),
    /// All handles are dropped, but writes may still be queued.
    Released(Weak<Shared>),
}

/// Exclusive ownership of a group's registry slot. It is dropped with the group's in-memory state.
pub struct Claim {
    id: GroupId,
    token: u64,
    was_fully_applied: bool,
    is_fully_applied: AtomicBool,
    slots: Arc<Mutex<Slots>>,
}

impl Registry {
    pub fn open(&self, core: &Arc<Core>, id: GroupId) -> Result<Group, Error> {
        let claim = {
            let mut slots = lock(&self.slots);
            match slots.by_group.get_mut(&id.0) {
                None => {}
                Some(slot) => match &slot.state {
                    SlotState::Loading | SlotState::Open(_) => return Err(Error::GroupOpen(id)),
                    SlotState::Released(memory) => {
                        if let Some(shared) = memory.upgrade() {
                            slot.state = SlotState::Open(Arc::downgrade(&shared));
                            return Ok(Group::new(shared));
                        }
                    }
                },
            }
            slots.tokens += 1;
            let token = slots.tokens;
            let state = SlotState::Loading;
            slots.by_group.insert(id.0, Slot { token, state });
            Claim {
                id,
                token,
                was_fully_applied: slots.fully_applied.remove(id),
                is_fully_applied: AtomicBool::new(false),
                slots: self.slots.clone(),
            }
        };
        let shared = Arc::new(Shared::load(core, claim)?);
        shared.claim.set(SlotState::Open(Arc::downgrade(&shared)));
        Ok(Group::new(shared))
    }

    /// Records that the last handle to `shared` was dropped.
    pub fn release(&self, shared: &Arc<Shared>) {
        shared
            .claim
            .set(SlotState::Released(Arc::downgrade(shared)));
    }

    /// Returns a group's in-memory state, if the group is open or has queued writes.
    pub fn memory(&self, id: GroupId) -> Option<Arc<Shared>> {
        match &lock(&self.slots).by_group.get(&id.0)?.state {
            SlotState::Loading => None,
            SlotState::Open(memory) | SlotState::Released(memory) => memory.upgrade(),
        }
    }

    /// Returns the number of open groups.
    pub fn open_count(&self) -> usize {
        lock(&self.slots)
            .by_group
            .values()
            .filter(|slot| matches!(slot.state, SlotState::Open(_)))
            .count()
    }
}

impl Claim {
    pub fn id(&self) -> GroupId {
        self.id
    }

    /// Returns whether the log was fully applied when the group was last closed.
    pub fn was_fully_applied(&self) -> bool {
        self.was_fully_applied
    }

    /// Records whether the log is fully applied, for the next time the group is opened.
    pub fn set_fully_applied(&self, is_fully_applied: bool) {
        self.is_fully_applied
            .store(is_fully_applied, Ordering::Relaxed);
    }

    fn set(&self, state: SlotState) {
        let mut slots = lock(&self.slots);
        if let Some(slot) = slots.by_group.get_mut(&self.id.0)
            && slot.token == self.token
        {
            slot.state = state;
        }
    }
}

impl Drop for Claim {
    fn drop(&mut self) {
        let mut slots = lock(&self.slots);
        let is_ours = |slot: &Slot| slot.token == self.token;
        if slots.by_group.get(&self.id.0).is_some_and(is_ours) {
            slots.by_group.remove(&self.id.0);
            if self.is_fully_applied.load(Ordering::Relaxed) {
                slots.fully_applied.insert(self.id);
            }
        }
    }
}

fn lock(slots: &Mutex<Slots>) -> MutexGuard<'_, Slots> {
    // Poisoning is harmless: no critical section can leave a partial update.
    slots.lock().unwrap_or_else(PoisonError::into_inner)
}
