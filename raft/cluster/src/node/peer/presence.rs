//! Receives the users that joined or left on a peer's sockets. The body is opaque to this crate.

use std::sync::Arc;

use accord_transport::NodeId;
use accord_transport::Rejection;
use accord_transport::Reply;
use bytes::Bytes;

use super::Request;
use crate::node::services::Services;
use crate::rpc::kind;

pub(super) struct Presence;

impl Request for Presence {
    const KIND: u8 = kind::PRESENCE;

    fn handle(
        services: &Arc<Services>,
        from: NodeId,
        body: Bytes,
        reply: Reply,
    ) -> Result<(), Rejection> {
        match services.ctx.delivery.presence(from, &body) {
            true => reply.ok(Bytes::new()),
            false => reply.refuse("the presence update is out of sequence"),
        }
        Ok(())
    }
}
