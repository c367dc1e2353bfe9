//! Checks whether this node's logs have diverged from the given log positions.

use std::sync::Arc;

use accord_transport::NodeId;
use accord_transport::Rejection;
use accord_transport::Reply;
use bytes::Bytes;

use super::Request;
use super::respond_blocking;
use crate::node::services::Services;
use crate::rpc::kind;
use crate::witness::differences;

pub(super) struct Differs;

impl Request for Differs {
    const KIND: u8 = kind::DIFFERS;

    fn handle(
        services: &Arc<Services>,
        _: NodeId,
        body: Bytes,
        reply: Reply,
    ) -> Result<(), Rejection> {
        let store = services.ctx.store.clone();
        respond_blocking(reply, move || {
            differences::answer(&store, &body).map_err(Rejection::of)
        });
        Ok(())
    }
}
