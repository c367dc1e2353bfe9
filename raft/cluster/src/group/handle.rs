//! A handle keeps its group awake on this node: only a group without handles is retired.

use std::ops::Deref;
use std::sync::Arc;
use std::sync::Weak;
use std::sync::atomic::Ordering;

use super::Group;

pub(crate) struct GroupHandle(Arc<Group>);

impl GroupHandle {
    /// Only from another handle, under the lock under which groups are retired, or by [`WeakGroupHandle::upgrade`].
    pub(crate) fn of(group: &Arc<Group>) -> GroupHandle {
        group.handles.fetch_add(1, Ordering::Relaxed);
        GroupHandle(Arc::clone(group))
    }

    /// For what works for the group as long as there is one, and must not keep it awake.
    pub(crate) fn downgrade(&self) -> WeakGroupHandle {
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
        // The task that retires the group sees what was done with it.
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
pub(crate) struct WeakGroupHandle(Weak<Group>);

impl WeakGroupHandle {
    /// `None` once the group has let go of everything.
    pub(crate) fn upgrade(&self) -> Option<GroupHandle> {
        self.0.upgrade().as_ref().map(GroupHandle::of)
    }

    pub(crate) fn is_over(&self) -> bool {
        self.0.strong_count() == 0
    }
}
