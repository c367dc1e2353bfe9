//! Spreads the records of channel repairs to all nodes (docs/adr/0028).

use std::sync::Arc;
use std::time::Duration;

use accord_machine::directory::PLACEMENT_LEVEL;
use accord_transport::NodeId;
use accord_transport::Rejection;
use bytes::Bytes;

use super::runner::Controller;
use super::runner::Next;
use crate::api::ReadError;
use crate::groups::Groups;
use crate::rpc::Request;
use crate::rpc::format::Empty;
use crate::rpc::format::Raw;
use crate::witness::Witness;

/// The timeout for a peer to store a record.
const SEND_DEADLINE: Duration = Duration::from_secs(10);
/// The delay before retrying a peer that was down or did not respond.
const RETRY_PAUSE: Duration = Duration::from_millis(200);

/// Sends the record of a channel repair, if the receiver's introduction shows that it supports repairs.
pub(crate) struct StoreRepair;

impl Request for StoreRepair {
    const KIND: u8 = 29;
    const LEVEL: u32 = PLACEMENT_LEVEL;
    type Body = Raw;
    type Response = Empty;
}

pub(crate) async fn serve(
    groups: Arc<Groups>,
    from: NodeId,
    record: Bytes,
) -> Result<(), Rejection> {
    let witness = Arc::clone(&groups.witness);
    let released = groups.release_added(witness.newly_repaired(&record)).await;
    released.map_err(Rejection::of)?;
    let stored = accord_runtime::blocking(move || witness.receive_repair(from, &record));
    stored.await.map_err(Rejection::of)?
}

/// Sends each peer the records that it lacks, one at a time.
pub(crate) struct SpreadRepairs(pub(crate) Arc<Witness>);

impl Controller for SpreadRepairs {
    const NAME: &'static str = "repairs";

    async fn step(&mut self) -> Result<Next, ReadError> {
        let (ctx, repairs) = (&self.0.ctx, &self.0.repairs);
        let mut next = Next::Event;
        for node in ctx.roster.view().nodes.keys().copied() {
            while let Some((id, record)) = repairs.missing_on(node) {
                let is_stored = match ctx.peer(node) {
                    Some(peer) => StoreRepair::call(&peer, &record, SEND_DEADLINE)
                        .await
                        .is_ok(),
                    None => false,
                };
                if !is_stored {
                    next = Next::after(RETRY_PAUSE);
                    break;
                }
                repairs.mark_held(node, id);
            }
        }
        Ok(next)
    }

    async fn event(&mut self) {
        self.0.repairs_changed.notified().await;
    }
}
