//! Starts a restored cluster by the rules of [`super::restored`].

use accord_runtime::lock::lock;
use accord_storage as storage;
use accord_storage::Store;
use accord_transport::NodeId;
use accord_transport::Rejection;
use accord_transport::codec;
use tokio::time::Instant;

use super::ERA_FACT;
use super::Origin;
use super::RESTORE_FACT;
use super::Witness;
use super::disk_fact;
use super::era::Era;
use super::restored::Founder;
use super::restored::Founders;
use super::restored::RestoreState;
use super::restored::Unrestored;
use super::wire::Introduction;

/// Marks a store as restored. Equal restores have an equal `moment_ms` and `identity`. No other process may be using
/// the store.
///
/// # Errors
/// If the store cannot be written.
pub fn mark_restored(store: &Store, moment_ms: u64, identity: u64) -> Result<(), storage::Error> {
    let restored_ms = accord_runtime::clock::now_ms().max(moment_ms);
    store.set_fact(
        RESTORE_FACT,
        &codec::encode(&RestoreState::Unused { restored_ms }),
    )?;
    store.set_fact(
        ERA_FACT,
        &codec::encode(&Era::of_restore(moment_ms, identity)),
    )
}

impl Witness {
    /// Whether this node was restored, and its cluster has not started. It then has no links and opens no replica.
    pub fn is_unused_restore(&self) -> bool {
        matches!(*lock(&self.restore), Some(RestoreState::Unused { .. }))
    }

    /// Returns the nodes that this restored node waits for.
    pub fn missing_for_restore(&self) -> Option<Unrestored> {
        self.is_unused_restore()
            .then(|| self.other_founders().err())?
    }

    /// Records that a peer has refused this unused restore in the handshake.
    pub fn record_different_data(&self, node: NodeId) {
        lock(&self.sightings).record(node, None, Instant::now());
    }

    /// Handles the restore state in a peer's introduction. May block on an fsync.
    ///
    /// # Errors
    /// If either node is still an unused restore.
    pub(super) fn validate_restore(
        &self,
        origin: Origin,
        node: NodeId,
        received: &Introduction,
        theirs: Option<&RestoreState>,
    ) -> Result<(), Rejection> {
        let unused = match theirs {
            Some(&RestoreState::Unused { restored_ms }) => Some(Founder {
                disk: received.disk,
                restored_ms,
            }),
            _ => None,
        };
        match theirs {
            _ if !self.is_unused_restore() => {}
            Some(RestoreState::Started(founders)) if founders.includes(self.node, self.disk) => {
                self.start_with(founders.clone()).map_err(Rejection::of)?;
            }
            _ if origin == Origin::Dialled => {
                let founder = unused.filter(|_| received.era == self.era());
                lock(&self.sightings).record(node, founder, Instant::now());
                self.start_if_all_restored().map_err(Rejection::of)?;
            }
            _ => {}
        }
        match unused
            .map(|_| node)
            .or(self.is_unused_restore().then_some(self.node))
        {
            Some(node) => Err(format!(
                "node {node} was restored, and waits until all nodes run on that restore"
            )
            .into()),
            None => Ok(()),
        }
    }

    pub(super) fn start_if_all_restored(&self) -> Result<(), storage::Error> {
        let Some(RestoreState::Unused { restored_ms }) = *lock(&self.restore) else {
            return Ok(());
        };
        let Ok(mut founders) = self.other_founders() else {
            return Ok(());
        };
        founders.0.insert(
            self.node,
            Founder {
                disk: self.disk,
                restored_ms,
            },
        );
        self.start_with(founders)
    }

    fn other_founders(&self) -> Result<Founders, Unrestored> {
        lock(&self.sightings).founders(&self.others(), Instant::now())
    }

    fn start_with(&self, founders: Founders) -> Result<(), storage::Error> {
        let (store, era) = (&self.ctx.store, founders.era());
        for (node, founder) in founders.0.iter().filter(|it| *it.0 != self.node) {
            store.set_fact(&disk_fact(*node), &founder.disk.encode())?;
        }
        let started = RestoreState::Started(founders);
        // This write is the decision: `stored_era` prefers it. The next one is for older versions.
        store.set_fact(RESTORE_FACT, &codec::encode(&started))?;
        store.set_fact(ERA_FACT, &codec::encode(&era))?;
        *lock(&self.era) = era;
        *lock(&self.restore) = Some(started);
        tracing::info!("all nodes run on the same restore: the cluster starts");
        // The peers have not validated this disk on the connections so far.
        if let Some(links) = self.ctx.transport() {
            links.reconnect();
        }
        Ok(())
    }
}
