//! Counted handles that keep a group awake on this node. Only a group without handles can be retired.

use std::ops::Deref;
use std::sync::Arc;
use std::sync::Weak;
use std::sync::atomic::Ordering;

use super::Group;

pub struct GroupHandle(Arc<Group>);

impl GroupHandle {
    /// Creates a handle. The caller must hold another handle or the registry lock, or be
    /// [`WeakGroupHandle::upgrade`].
    pub fn of(group: &Arc<Group>) -> GroupHandle {
        group.handles.fetch_add(1, Ordering::Relaxed);
        GroupHandle(Arc::clone(group))
    }

    /// Returns a weak handle, for background tasks that must not keep the group awake.
    pub fn downgrade(&self) -> WeakGroupHandle {
        WeakGroupHandle(Arc::downgrade(&self.0))
    }
}

impl Clone for GroupHandle {
    fn clone(&self) -> GroupHandle {
        GroupHandle::of(&self.0)
    }
}

impl Drop for GroupHandle {
    fn drop(&mut self) {
        // `Release` makes the holder's writes visible to the task that retires the group.
        self.0.handles.fetch_sub(1, Ordering::Release);
    }
}

impl Deref for GroupHandle {
    type Target = Group;

    fn deref(&self) -> &Group {
        &self.0
    }
}

#[derive(Clone)]
pub struct WeakGroupHandle(Weak<Group>);

impl WeakGroupHandle {
    /// Returns `None` once the group has been dropped.
    pub fn upgrade(&self) -> Option<GroupHandle> {
        self.0.upgrade().as_ref().map(GroupHandle::of)
    }

    pub fn is_over(&self) -> bool {
        self.0.strong_count() == 0
    }
}
