//! A node-wide, persistent set of groups. The node marks those that it must examine after a restart, so that it need not
//! read all others. The store does not know why.
//!
//! Invariant: a mark is durable no later than any write that is queued after it.

use crate::engine::{Family, Step};
use crate::error::Error;
use crate::group_set::GroupSet;
use crate::keys;
use crate::store::Store;
use crate::types::GroupId;

impl Store {
    /// Adds a group to the set, or removes it. Does not fsync.
    pub fn set_marked(&self, group: GroupId, is_marked: bool) {
        let (family, key) = (Family::Facts, keys::marked(group));
        let step = match is_marked {
            true => Step::Put {
                family,
                key,
                value: Vec::new(),
            },
            false => Step::Delete { family, key },
        };
        // Callers that wait for their writes will see that the store is closed or has failed.
        self.write(vec![step], false, Box::new(drop));
    }

    /// Returns the marked groups. Queued writes are not visible.
    ///
    /// # Errors
    /// Fails if the set cannot be read.
    pub fn marked(&self) -> Result<GroupSet, Error> {
        let core = self.core();
        core.queue.check()?;
        let [from, to] = [0, u64::MAX].map(|id| keys::marked(GroupId(id)));
        let mut rows = core.engine.iterate(Family::Facts, from, to);
        rows.seek_to_first();
        let mut found = GroupSet::default();
        while let Some((key, _)) = rows.item()? {
            if let Some(id) = key.last_chunk() {
                found.insert(GroupId(u64::from_be_bytes(*id)));
            }
            rows.step(true);
        }
        Ok(found)
    }
}
