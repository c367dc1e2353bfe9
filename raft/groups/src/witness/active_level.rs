//! Tracks the active feature level, and the nodes that prevent raising it.

use std::sync::atomic::Ordering;

use accord_consensus::UnopenedRows;
use accord_machine::DIRECTORY;
use accord_machine::directory;
use accord_machine::directory::FIRST_LEVEL;
use accord_storage::Store;
use accord_transport::NodeId;

use super::Witness;
use super::era::Era;
use super::levels;
use crate::api::ReadError;
use crate::api::StartError;

impl Witness {
    /// Returns the active feature level from this node's applied directory state. Also valid immediately
    /// after startup.
    pub fn level(&self) -> u32 {
        let stored = directory::level(&self.ctx.directory_rows());
        stored.unwrap_or_else(|_| self.level.load(Ordering::Relaxed))
    }

    /// Returns whether `level` is active. The level never falls, so this usually needs no read.
    pub fn has_level(&self, level: u32) -> bool {
        self.level.load(Ordering::Relaxed) >= level || self.level() >= level
    }

    pub fn set_level(&self, level: u32) {
        self.level.store(level, Ordering::Relaxed);
        self.update_introduction_requirement();
    }

    /// Starts rejecting level-1 peers once they could do harm: above the first level, or after a recovery.
    pub(super) fn update_introduction_requirement(&self) {
        let wants = self.level() > FIRST_LEVEL || self.era() != Era::default();
        self.requires_introductions.store(wants, Ordering::Relaxed);
    }

    /// Returns the peers that are down or do not support `level`.
    pub fn behind(&self, level: u32) -> Vec<NodeId> {
        let met = self.met.borrow();
        let offers = |node: &NodeId| {
            let levels = met.get(node).map(|met| met.levels);
            let is_up = self.ctx.is_up(*node);
            is_up && levels.is_some_and(|it| it.highest >= level)
        };
        self.others()
            .into_iter()
            .filter(|node| !offers(node))
            .collect()
    }

    /// Returns the highest level that all nodes support, or `None` until all peers have introduced
    /// themselves.
    pub fn level_offered_by_all(&self) -> Option<u32> {
        let met = self.met.borrow();
        let others = self
            .others()
            .into_iter()
            .map(|node| Some(met.get(&node)?.levels));
        let others: Vec<_> = others.collect::<Option<_>>()?;
        levels::common(others.into_iter().chain([levels::SUPPORTED_LEVELS]))
    }
}

/// Rejects a store with a higher feature level than this version supports, because this version would skip or
/// misread its commands and rows.
///
/// # Errors
/// `NewerLevel`, or if the store cannot be read.
pub fn check_stored_level(store: &Store) -> Result<(), StartError> {
    let rows = UnopenedRows::new(store.clone(), DIRECTORY);
    let found = directory::level(&rows).map_err(|error| ReadError::Storage(error.to_string()))?;
    let supported = levels::SUPPORTED_LEVELS.highest;
    match found > supported {
        true => Err(StartError::NewerLevel { found, supported }),
        false => Ok(()),
    }
}
