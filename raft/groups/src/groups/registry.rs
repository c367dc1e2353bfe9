//! The groups that are awake on this node. A hibernating group has no entry and uses no memory.
//!
//! Invariants:
//! - A group is retired only while it has no handles, and under the lock that creating a handle also takes. A
//!   retired group is therefore not in use, unless its channel was deleted.
//! - A group that is requested while it closes gets a new instance, whose replica opens after the old one has
//!   closed.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::Mutex;

use accord_runtime::lock::lock;
use accord_storage::GroupId;
use accord_storage::GroupSet;
use accord_transport::NodeId;

use crate::groups::group::Group;
use crate::groups::group::GroupHandle;
use crate::groups::group::closing::Closed;
use crate::groups::group::closing::Closing;
use crate::groups::group::closing::closing;

#[derive(Default)]
pub struct Registry {
    slots: Mutex<BTreeMap<GroupId, Slot>>,
    led: Mutex<GroupSet>,
}

enum Slot {
    Awake(Arc<Group>),
    Closing(Closing),
}

/// A group that gives out no more handles and must now be closed.
pub struct Retired {
    pub group: Arc<Group>,
    closed: Closed,
}

impl Registry {
    /// Returns a handle to the group, calling `make` if it is not awake.
    pub fn get(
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

    /// Maps every awake group under the registry lock, without creating handles.
    pub fn survey<T>(&self, mut look: impl FnMut(&Group) -> T) -> Vec<T> {
        let slots = lock(&self.slots);
        let awake = slots.values().filter_map(|slot| match slot {
            Slot::Awake(group) => Some(look(group)),
            Slot::Closing(_) => None,
        });
        awake.collect()
    }

    /// Inspects one group under the registry lock, without creating a handle.
    pub fn look<T>(&self, id: GroupId, look: impl FnOnce(&Group) -> T) -> Option<T> {
        match lock(&self.slots).get(&id) {
            Some(Slot::Awake(group)) => Some(look(group)),
            Some(Slot::Closing(_)) | None => None,
        }
    }

    /// Retires a group if it has no handles, has no pending requests, and `may` returns true. The checks and
    /// the removal form one critical section, because creating a handle takes the same lock.
    pub fn retire(&self, id: GroupId, may: impl FnOnce(&Group) -> bool) -> Option<Retired> {
        self.take_if(id, |group| {
            !group.is_held() && group.is_quiet() && may(group)
        })
    }

    /// Retires the group of a deleted channel, even if it is in use.
    pub fn evict(&self, id: GroupId) -> Option<Retired> {
        self.take_if(id, |group| {
            group.set_deleted();
            true
        })
    }

    fn take_if(&self, id: GroupId, may: impl FnOnce(&Group) -> bool) -> Option<Retired> {
        let mut slots = lock(&self.slots);
        let slot = slots.get_mut(&id)?;
        let Slot::Awake(group) = slot else {
            return None;
        };
        if !may(group) {
            return None;
        }
        group.set_retired();
        let (closed, closing) = closing();
        let group = Arc::clone(group);
        *slot = Slot::Closing(closing);
        Some(Retired { group, closed })
    }

    /// Records that a retired group has released all its resources.
    pub fn closed(&self, id: GroupId, closed: Closed) {
        let mut slots = lock(&self.slots);
        if let Some(Slot::Closing(closing)) = slots.get(&id)
            && closing.is_of(&closed)
        {
            slots.remove(&id);
        }
        // The drop wakes the receivers.
        drop(closed);
    }

    /// Removes all groups at shutdown. The caller must wait for those that are still closing.
    pub fn take_all(&self) -> (Vec<GroupHandle>, Vec<Closing>) {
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

    /// Records that the replica was closed as leader, with its whole log durable.
    pub fn record_closed_as_leader(&self, id: GroupId) {
        let mut led = lock(&self.led);
        led.insert(id);
    }

    /// Returns whether this process closed the replica as leader, and clears the flag.
    pub(crate) fn take_closed_as_leader(&self, id: GroupId) -> bool {
        let mut led = lock(&self.led);
        led.remove(id)
    }
}

impl Retired {
    /// Returns the detached followers, if this node led the group on the fast path.
    pub fn detached(&self) -> Vec<NodeId> {
        let replica = self.group.open_replica();
        replica.map_or_else(Vec::new, |replica| replica.consensus.detached())
    }

    pub fn into_parts(self) -> (Arc<Group>, Closed) {
        (self.group, self.closed)
    }
}
