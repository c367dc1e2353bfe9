//! Reads the log for followers that lag or return (`core/catch_up.rs`, `core/readmission.rs`).

use std::sync::Arc;

use accord_storage::Entry;
use accord_storage::LogId;
use accord_transport::NodeId;

use super::Driver;
use super::READ_ENTRIES_MAX;
use crate::core::Event;
use crate::core::Missed;

impl Driver {
    /// As leader, re-admits a follower whose log ends at `last`. False if that is for full Raft.
    pub(crate) fn readmit(self: &Arc<Self>, node: NodeId, last: LogId) -> bool {
        // Before the log is read: nothing may be appended or purged in between.
        let locked = self.lock();
        let group = &self.parts.group;
        let range = last.index..last.index.saturating_add(2);
        let entries = match locked.core.detached().contains(&node) {
            true => group.entries(range, usize::MAX),
            false => Ok(Vec::new()),
        };
        let Ok(entries) = entries else {
            return false;
        };
        let missed = &Missed {
            after: last,
            entries,
            purged: group.log_state().purged,
        };
        self.run(locked, Event::Readmit { node, missed }).is_ok()
    }

    /// Reads the entries that follow `after` as soon as the link to `node` has room for them.
    pub(super) fn read_for(self: &Arc<Self>, node: NodeId, after: LogId) {
        // The turn may take long, and a replica that has ended must let go of its storage.
        let driver = Arc::downgrade(self);
        let Some(peer) = self.environment.peer(node).cloned() else {
            return;
        };
        self.spawn(async move {
            let turn = peer.acquire_bulk_permit().await;
            if let Some(driver) = driver.upgrade() {
                driver.catch_up(node, after, turn.bytes).await;
            }
        });
    }

    async fn catch_up(self: Arc<Self>, node: NodeId, after: LogId, bytes_max: usize) {
        let last = self.parts.group.log_state().last;
        if last.is_some_and(|last| last.index <= after.index + READ_ENTRIES_MAX) {
            // Under the lock, or the follower would never reach the end of a busy log. In such a log these
            // entries are in memory.
            let locked = self.lock();
            let entries = &self.read_after(after, bytes_max);
            drop(self.run(
                locked,
                Event::Read {
                    node,
                    after,
                    entries,
                },
            ));
        } else {
            let driver = Arc::clone(&self);
            let read = accord_runtime::blocking(move || driver.read_after(after, bytes_max));
            let entries = &read.await.unwrap_or_default();
            self.handle(Event::Read {
                node,
                after,
                entries,
            });
        }
    }

    /// Returns nothing if the log cannot be read: the core then falls back, and full Raft reports the error.
    fn read_after(&self, after: LogId, bytes_max: usize) -> Vec<Entry> {
        let range = after.index + 1..after.index + 1 + READ_ENTRIES_MAX;
        let entries = self.parts.group.entries(range, bytes_max);
        entries.unwrap_or_default()
    }
}
