//! A ring buffer of recent leader changes, for operators.

use std::collections::VecDeque;
use std::sync::Mutex;

use accord_runtime::lock::lock;

use crate::api::LeaderChange;

/// Large enough to show the last failover. Metrics count older changes.
const CHANGES_MAX: usize = 100;

#[derive(Default)]
pub struct LeaderLog(Mutex<VecDeque<LeaderChange>>);

impl LeaderLog {
    pub(super) fn push(&self, change: LeaderChange) {
        let mut changes = lock(&self.0);
        if changes.len() == CHANGES_MAX {
            changes.pop_front();
        }
        changes.push_back(change);
    }

    pub fn recent(&self) -> Vec<LeaderChange> {
        lock(&self.0).iter().cloned().collect()
    }
}
