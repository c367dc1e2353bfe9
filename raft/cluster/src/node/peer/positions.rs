//! Returns this node's log positions for the given groups, without opening their replicas.

use std::sync::Arc;

use accord_transport::NodeId;
use accord_transport::Rejection;
use accord_transport::Reply;
use bytes::Bytes;

use super::Request;
use super::respond_async;
use crate::groups::positions;
use crate::node::services::Services;
use crate::rpc::kind;

pub(super) struct Positions;

impl Request for Positions {
    const KIND: u8 = kind::POSITIONS;

    fn handle(
        services: &Arc<Services>,
        _: NodeId,
        body: Bytes,
        reply: Reply,
    ) -> Result<(), Rejection> {
        let (ctx, recovery) = (Arc::clone(&services.ctx), Arc::clone(&services.recovery));
        respond_async(reply, async move {
            let answer = positions::answer(&ctx, &recovery, &body).await;
            answer.map_err(Rejection::of)
        });
        Ok(())
    }
}
