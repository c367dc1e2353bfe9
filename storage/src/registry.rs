//! Which groups are open.
//!
//! Invariant: a group's memory is loaded only when every write of an earlier
//! memory of it has been written, so it can never be behind the queue. Each
//! queued write keeps its group's memory alive; a group that is opened again
//! meanwhile gets that memory back, whatever the disk says by then.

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
    /// Groups that this process has closed with all of their logs applied: when they are opened again, the
    /// end of the log need not be looked for.
    even: GroupSet,
}

struct Slot {
    /// Distinguishes this use of the slot from later ones.
    token: u64,
    state: SlotState,
}

enum SlotState {
    Loading,
    Open(Weak<Shared>),
    /// No handle is left, but writes may be.
    Released(Weak<Shared>),
}

/// The right to be the memory of a group. Dropped together with it.
pub struct Claim {
    id: GroupId,
    token: u64,
    was_even: bool,
    is_even: AtomicBool,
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
                was_even: slots.even.remove(id),
                is_even: AtomicBool::new(false),
                slots: self.slots.clone(),
            }
        };
        let shared = Arc::new(Shared::load(core, claim)?);
        shared.claim.set(SlotState::Open(Arc::downgrade(&shared)));
        Ok(Group::new(shared))
    }

    /// The last handle of `shared` is gone.
    pub fn release(&self, shared: &Arc<Shared>) {
        shared
            .claim
            .set(SlotState::Released(Arc::downgrade(shared)));
    }

    /// The memory of a group, if it is open or has writes in the queue.
    pub fn memory(&self, id: GroupId) -> Option<Arc<Shared>> {
        match &lock(&self.slots).by_group.get(&id.0)?.state {
            SlotState::Loading => None,
            SlotState::Open(memory) | SlotState::Released(memory) => memory.upgrade(),
        }
    }

    /// How many groups have a handle.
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

    /// Whether the log ended with what was applied when the group was closed last.
    pub fn was_even(&self) -> bool {
        self.was_even
    }

    /// Says so for the next time.
    pub fn leave(&self, is_even: bool) {
        self.is_even.store(is_even, Ordering::Relaxed);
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
            if self.is_even.load(Ordering::Relaxed) {
                slots.even.insert(self.id);
            }
        }
    }
}

fn lock(slots: &Mutex<Slots>) -> MutexGuard<'_, Slots> {
    // Nothing under this lock can leave it half changed.
    slots.lock().unwrap_or_else(PoisonError::into_inner)
}
