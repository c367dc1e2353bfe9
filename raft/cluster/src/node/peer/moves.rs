//! Handles the three requests of replica moves: admitting a replica, advancing a move, and reporting progress.

use std::sync::Arc;

use accord_transport::NodeId;
use accord_transport::Rejection;
use accord_transport::Reply;
use bytes::Bytes;

use super::Request;
use super::respond_async;
use crate::controllers::moves::admission;
use crate::controllers::moves::wire;
use crate::node::services::Services;
use crate::rpc::kind;

pub(super) struct Admit;
pub(super) struct Advance;
pub(super) struct Report;

impl Request for Admit {
    const KIND: u8 = kind::ADMIT;

    fn handle(
        services: &Arc<Services>,
        from: NodeId,
        body: Bytes,
        reply: Reply,
    ) -> Result<(), Rejection> {
        let groups = Arc::clone(&services.groups);
        respond_async(reply, async move {
            let request = wire::decode(&body).map_err(Rejection::of)?;
            admission::admit(&groups, from, request).await?;
            Ok(Bytes::new())
        });
        Ok(())
    }
}

impl Request for Advance {
    const KIND: u8 = kind::MOVE;

    fn handle(
        services: &Arc<Services>,
        _: NodeId,
        body: Bytes,
        reply: Reply,
    ) -> Result<(), Rejection> {
        let driver = Arc::clone(&services.moves.driver);
        respond_async(reply, async move {
            let request = wire::decode(&body).map_err(Rejection::of)?;
            Ok(wire::encode(&driver.advance(request).await))
        });
        Ok(())
    }
}

impl Request for Report {
    const KIND: u8 = kind::MOVES;

    fn handle(
        services: &Arc<Services>,
        _: NodeId,
        _: Bytes,
        reply: Reply,
    ) -> Result<(), Rejection> {
        reply.ok(wire::encode(&*services.moves.board.report()));
        Ok(())
    }
}
