//! Keeps a damaged replica from failing more than itself (docs/adr/0050).

use accord_storage::GroupId;
use accord_transport::NodeId;

use super::Groups;
use crate::api::ReadError;

impl Groups {
    /// Returns `Damaged` if damage to the local replica explains `error`, so that the reader tries another replica.
    pub fn explain(&self, id: GroupId, error: ReadError) -> ReadError {
        match error {
            ReadError::Storage(_) if self.ctx.store.is_damaged(id) => ReadError::Damaged,
            ReadError::Recovering if self.ctx.store.loss(id).is_some() => ReadError::Damaged,
            error => error,
        }
    }

    /// Handles a peer's replica that has halted, or no longer is. A hibernating group checks its leader when it wakes.
    pub fn halt_changed(&self, id: GroupId, node: NodeId) {
        if self.registry.look(id, |_| ()).is_none() {
            return;
        }
        match self.ctx.has_halted(id, node) {
            true => self.elections.node_failed(self.get(id), node),
            false => self.elections.node_returned(self.get(id), node),
        }
    }

    /// Closes a replica that has halted. The group and its lane stay, as after a move.
    pub async fn close_halted(&self, id: GroupId) {
        if self.registry.look(id, |it| it.open_replica().is_some()) != Some(true) {
            return;
        }
        let group = self.get(id);
        let exclusive = group.lock_replica().await;
        if group.release_replica(&exclusive).await {
            tracing::error!(group = id.0, "a damaged replica has stopped");
            self.record_closed();
        }
    }
}
