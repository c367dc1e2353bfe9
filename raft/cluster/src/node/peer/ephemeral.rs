//! Delivers an ephemeral event, which is never stored, to a channel's local clients.

use std::sync::Arc;

use accord_storage::GroupId;
use accord_transport::NodeId;
use accord_transport::Rejection;
use accord_transport::Reply;
use bytes::Buf;
use bytes::Bytes;

use super::Request;
use crate::node::services::Services;
use crate::rpc::kind;

pub(super) struct Ephemeral;

impl Request for Ephemeral {
    const KIND: u8 = kind::EPHEMERAL;

    fn handle(
        services: &Arc<Services>,
        _: NodeId,
        mut body: Bytes,
        reply: Reply,
    ) -> Result<(), Rejection> {
        if body.len() >= 8 {
            let channel = GroupId(body.get_u64_le());
            services.ctx.delivery.ephemeral(channel, &body);
        }
        reply.ok(Bytes::new());
        Ok(())
    }
}
