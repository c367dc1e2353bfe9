//! The groups that are awake on this node. One that sleeps has no entry here and costs nothing.
//!
//! Invariants: a group is retired only under the lock under which everybody gets hold of groups, and
//! only when nobody holds it, so nobody can be using it; a group that is asked for again while it
//! closes is a new one, whose replica is opened when the old one is gone.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::Mutex;

use accord_runtime::lock::lock;
use accord_storage::GroupId;
use accord_storage::GroupSet;
use accord_transport::NodeId;

use crate::group::Group;
use crate::group::GroupHandle;
use crate::group::closing::Closed;
use crate::group::closing::Closing;
use crate::group::closing::closing;

#[derive(Default)]
pub(crate) struct Registry {
    slots: Mutex<BTreeMap<GroupId, Slot>>,
    led: Mutex<GroupSet>,
}

enum Slot {
    Awake(Arc<Group>),
    Closing(Closing),
}

/// A group that nobody can get hold of any more, and that is to be closed.
pub(crate) struct Retired {
    pub(crate) group: Arc<Group>,
    closed: Closed,
}

impl Registry {
    /// The group, made by `make` if it sleeps.
    pub(crate) fn get(
        &self,
        id: GroupId,
        make: impl FnOnce(Option<Closing>) -> Arc<Group>,
    ) -> GroupHandle {
        let mut slots = lock(&self.slots);
        let before = match slots.get(&id) {
            Some(Slot::Awake(group)) => return GroupHandle::of(group),
            Some(Slot::Closing(closing)) => Some(closing.clone()),
            None => None,
        };
        let group = make(before);
        let lease = GroupHandle::of(&group);
        slots.insert(id, Slot::Awake(group));
        lease
    }

    pub(crate) fn all_awake(&self) -> Vec<GroupHandle> {
        let slots = lock(&self.slots);
        let awake = slots.values().filter_map(|slot| match slot {
            Slot::Awake(group) => Some(GroupHandle::of(group)),
            Slot::Closing(_) => None,
        });
        awake.collect()
    }

    /// Looks at every group that is awake, without getting hold of any.
    pub(crate) fn survey<T>(&self, mut look: impl FnMut(&Group) -> T) -> Vec<T> {
        let slots = lock(&self.slots);
        let awake = slots.values().filter_map(|slot| match slot {
            Slot::Awake(group) => Some(look(group)),
            Slot::Closing(_) => None,
        });
        awake.collect()
    }

    /// Looks at one group, without getting hold of it.
    pub(crate) fn look<T>(&self, id: GroupId, look: impl FnOnce(&Group) -> T) -> Option<T> {
        match lock(&self.slots).get(&id) {
            Some(Slot::Awake(group)) => Some(look(group)),
            Some(Slot::Closing(_)) | None => None,
        }
    }

    /// Takes a group out if nobody holds it, nothing waits in it, and `may` agrees: one critical section, since
    /// getting a handle of the group needs this lock.
    pub(crate) fn retire(&self, id: GroupId, may: impl FnOnce(&Group) -> bool) -> Option<Retired> {
        let mut slots = lock(&self.slots);
        let slot = slots.get_mut(&id)?;
        let Slot::Awake(group) = slot else {
            return None;
        };
        if group.is_held() || !group.is_quiet() || !may(group) {
            return None;
        }
        group.set_retired();
        let (closed, closing) = closing();
        let group = Arc::clone(group);
        *slot = Slot::Closing(closing);
        Some(Retired { group, closed })
    }

    /// Says that a retired group has let go of everything.
    pub(crate) fn closed(&self, id: GroupId, closed: Closed) {
        let mut slots = lock(&self.slots);
        if let Some(Slot::Closing(closing)) = slots.get(&id)
            && closing.is_of(&closed)
        {
            slots.remove(&id);
        }
        // The drop wakes the receivers.
        drop(closed);
    }

    /// Forgets all groups: the node is stopping. Those that are closing are to be waited for.
    pub(crate) fn take_all(&self) -> (Vec<GroupHandle>, Vec<Closing>) {
        let mut awake = Vec::new();
        let mut closing = Vec::new();
        for slot in std::mem::take(&mut *lock(&self.slots)).into_values() {
            match slot {
                Slot::Awake(group) => awake.push(GroupHandle::of(&group)),
                Slot::Closing(it) => closing.push(it),
            }
        }
        (awake, closing)
    }

    /// The group's replica was closed as its leader, with its whole log.
    pub(crate) fn note_led(&self, id: GroupId) {
        let mut led = lock(&self.led);
        led.insert(id);
    }

    /// Whether this process closed the group's replica as its leader. True once: it is being opened.
    pub(crate) fn take_led(&self, id: GroupId) -> bool {
        let mut led = lock(&self.led);
        led.remove(id)
    }
}

impl Retired {
    /// The voters that its leader, if this node led it on the fast path, sent nothing to.
    pub(crate) fn detached(&self) -> Vec<NodeId> {
        let replica = self.group.open_replica();
        replica.map_or_else(Vec::new, |replica| replica.consensus.detached())
    }

    pub(crate) fn into_parts(self) -> (Arc<Group>, Closed) {
        (self.group, self.closed)
    }
}
