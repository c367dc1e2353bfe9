//! Receives a peer's report of whether it is recovering from the loss of its disk.

use std::sync::Arc;

use accord_transport::NodeId;
use accord_transport::Rejection;
use accord_transport::Reply;
use bytes::Bytes;

use super::Request;
use super::links;
use crate::node::services::Services;
use crate::rpc::kind;

pub(super) struct Recovers;

impl Request for Recovers {
    const KIND: u8 = kind::RECOVERS;

    fn handle(
        services: &Arc<Services>,
        from: NodeId,
        body: Bytes,
        reply: Reply,
    ) -> Result<(), Rejection> {
        let recovers = body.first() != Some(&0);
        let peer = services.ctx.peer(from);
        let did = peer.is_some_and(|peer| peer.set_recovers(recovers));
        if did && !recovers {
            tracing::info!(
                node = from,
                "a peer has recovered from the loss of its disk"
            );
            links::on_peer_up(services, from);
        }
        reply.ok(Bytes::new());
        Ok(())
    }
}
