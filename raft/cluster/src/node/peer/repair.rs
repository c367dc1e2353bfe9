//! Stores the record of a channel repair.

use std::sync::Arc;

use accord_transport::NodeId;
use accord_transport::Rejection;
use accord_transport::Reply;
use bytes::Bytes;

use super::Request;
use super::respond_async;
use crate::node::services::Services;
use crate::rpc::kind;

pub(super) struct Repair;

impl Request for Repair {
    const KIND: u8 = kind::REPAIR;

    fn handle(
        services: &Arc<Services>,
        from: NodeId,
        body: Bytes,
        reply: Reply,
    ) -> Result<(), Rejection> {
        let (groups, witness) = (Arc::clone(&services.groups), Arc::clone(&services.witness));
        respond_async(reply, async move {
            let released = groups.release_added(witness.newly_repaired(&body)).await;
            released.map_err(Rejection::of)?;
            let stored = accord_runtime::blocking(move || witness.receive_repair(from, &body));
            stored.await.map_err(Rejection::of)??;
            Ok(Bytes::new())
        });
        Ok(())
    }
}
