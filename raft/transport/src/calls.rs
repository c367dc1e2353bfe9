//! Tracks the pending calls of one connection and their deadlines.
//!
//! Calls are stored in a slab. An id combines a slot index with the slot's generation, so a late response
//! never matches a newer call. Calls have no timers of their own: the slab keeps a lower bound on the
//! earliest deadline and is scanned only after that time, at most once per [`DEADLINE_RESOLUTION`]. Pure: time is
//! an argument.

use std::time::Duration;

use tokio::time::Instant;

/// The maximum number of pending calls on one connection. This also bounds the callee's queues.
pub const CALLS_MAX: usize = 65_536;
/// The maximum time by which a timeout fires late, unless the machine is overloaded.
pub(super) const DEADLINE_RESOLUTION: Duration = Duration::from_millis(20);

#[derive(Debug)]
pub(super) struct PendingCalls<W> {
    slots: Vec<Slot<W>>,
    free: Vec<u32>,
    /// A lower bound on the deadlines of pending calls; `None` if there are none.
    earliest: Option<Instant>,
    searched_at: Option<Instant>,
}

#[derive(Debug)]
struct Slot<W> {
    generation: u32,
    live: Option<(W, Instant)>,
}

impl<W> PendingCalls<W> {
    pub(super) const fn new() -> Self {
        Self {
            slots: Vec::new(),
            free: Vec::new(),
            earliest: None,
            searched_at: None,
        }
    }

    pub(super) fn len(&self) -> usize {
        self.slots.len() - self.free.len()
    }

    /// Adds a call and returns its id. Returns the waiter if the limit is reached.
    pub(super) fn insert(&mut self, waiter: W, deadline: Instant) -> Result<u64, W> {
        let slot_index = match self.free.pop() {
            Some(slot_index) => slot_index,
            None if self.slots.len() == CALLS_MAX => return Err(waiter),
            None => {
                self.slots.push(Slot {
                    generation: 0,
                    live: None,
                });
                u32::try_from(self.slots.len() - 1).expect("fewer than CALLS_MAX")
            }
        };
        let slot = &mut self.slots[slot_index as usize];
        slot.live = Some((waiter, deadline));
        self.earliest = Some(
            self.earliest
                .map_or(deadline, |earliest| earliest.min(deadline)),
        );
        Ok(u64::from(slot.generation) << 32 | u64::from(slot_index))
    }

    /// Returns the waiter and deadline of a pending call. The deadline may only be extended.
    pub(super) fn get_mut(&mut self, id: u64) -> Option<&mut (W, Instant)> {
        let slot_index = usize::try_from(id & u64::from(u32::MAX)).ok()?;
        let slot = self.slots.get_mut(slot_index)?;
        slot.live
            .as_mut()
            .filter(|_| u64::from(slot.generation) == id >> 32)
    }

    pub(super) fn remove(&mut self, id: u64) -> Option<W> {
        let slot_index = u32::try_from(id & u64::from(u32::MAX)).expect("masked");
        let slot = self.slots.get_mut(slot_index as usize)?;
        if u64::from(slot.generation) != id >> 32 {
            return None;
        }
        let (waiter, _) = slot.live.take()?;
        slot.generation = slot.generation.wrapping_add(1);
        self.free.push(slot_index);
        if self.len() == 0 {
            self.earliest = None;
        }
        Some(waiter)
    }

    /// Returns when to call [`PendingCalls::expire`] next. The estimate can be early.
    pub(super) fn due(&self) -> Option<Instant> {
        let soonest = self.searched_at.map(|at| at + DEADLINE_RESOLUTION);
        self.earliest
            .map(|earliest| soonest.map_or(earliest, |soonest| earliest.max(soonest)))
    }

    /// Removes the calls whose deadline has passed.
    pub(super) fn expire(&mut self, now: Instant) -> Vec<W> {
        if self.due().is_none_or(|due| due > now) {
            return Vec::new();
        }
        let indexed_slots = self.slots.iter().zip(0_u32..);
        let late = |slot: &Slot<W>| {
            slot.live
                .as_ref()
                .is_some_and(|(_, deadline)| *deadline <= now)
        };
        let late: Vec<u64> = indexed_slots
            .filter(|(slot, _)| late(slot))
            .map(|(slot, slot_index)| u64::from(slot.generation) << 32 | u64::from(slot_index))
            .collect();
        let expired = late.into_iter().filter_map(|id| self.remove(id)).collect();
        let deadlines = self.slots.iter().filter_map(|slot| slot.live.as_ref());
        self.earliest = deadlines.map(|(_, deadline)| *deadline).min();
        self.searched_at = Some(now);
        expired
    }

    /// Removes all calls.
    pub(super) fn drain(&mut self) -> Vec<W> {
        let slots = std::mem::take(self).slots;
        slots
            .into_iter()
            .filter_map(|slot| slot.live)
            .map(|(waiter, _)| waiter)
            .collect()
    }
}

impl<W> Default for PendingCalls<W> {
    fn default() -> Self {
        Self::new()
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use proptest::prelude::*;

    use super::*;

    #[derive(Clone, Debug)]
    enum CallEvent {
        Insert { deadline_ms: u64 },
        Answer(prop::sample::Index),
        Wait { ms: u64 },
    }

    fn any_step() -> impl Strategy<Value = CallEvent> {
        prop_oneof![
            (0_u64..500).prop_map(|deadline_ms| CallEvent::Insert { deadline_ms }),
            any::<prop::sample::Index>().prop_map(CallEvent::Answer),
            (0_u64..100).prop_map(|ms| CallEvent::Wait { ms }),
        ]
    }

    proptest! {
        /// Against a map that is searched at every step.
        #[test]
        fn every_call_ends_once_and_in_time(steps in prop::collection::vec(any_step(), 0..200)) {
            let mut now = Instant::now();
            let (mut calls, mut model, mut ids) = (PendingCalls::new(), BTreeMap::new(), Vec::new());
            for (name, step) in steps.into_iter().enumerate() {
                match step {
                    CallEvent::Insert { deadline_ms } => {
                        let deadline = now + Duration::from_millis(deadline_ms);
                        let id = calls.insert(name, deadline).unwrap();
                        prop_assert!(!ids.iter().any(|(other, _)| *other == id), "ids are not used again");
                        ids.push((id, name));
                        model.insert(name, deadline);
                    }
                    // Also answers that come twice, or after the deadline.
                    CallEvent::Answer(which) if !ids.is_empty() => {
                        let (id, name) = ids[which.index(ids.len())];
                        let expected = model.remove(&name).map(|_| name);
                        prop_assert_eq!(calls.remove(id), expected);
                    }
                    CallEvent::Answer(_) => {}
                    CallEvent::Wait { ms } => {
                        now += Duration::from_millis(ms);
                        if calls.due().is_some_and(|due| due <= now) {
                            for name in calls.expire(now) {
                                let deadline = model.remove(&name);
                                prop_assert!(deadline.is_some_and(|deadline| deadline <= now));
                            }
                        }
                    }
                }
                prop_assert_eq!(calls.len(), model.len());
                prop_assert_eq!(calls.due().is_some(), !model.is_empty());
                if let Some((due, earliest)) = calls.due().zip(model.values().min()) {
                    prop_assert!(due <= (*earliest).max(now) + DEADLINE_RESOLUTION);
                }
            }
            let mut left = calls.drain();
            left.sort_unstable();
            prop_assert_eq!(left, model.into_keys().collect::<Vec<_>>());
        }

        #[test]
        fn foreign_ids_find_nobody(id in any::<u64>()) {
            let mut calls = PendingCalls::new();
            let known = calls.insert((), Instant::now()).unwrap();
            prop_assert_eq!(calls.remove(id).is_some(), id == known);
        }
    }

    #[test]
    fn the_bound_holds() {
        let mut calls = PendingCalls::new();
        let now = Instant::now();
        for _ in 0..CALLS_MAX {
            calls.insert((), now).unwrap();
        }
        assert!(calls.insert((), now).is_err());
        calls.remove(5).unwrap();
        assert!(calls.insert((), now).is_ok());
    }
}
