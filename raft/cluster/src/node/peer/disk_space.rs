//! Receives a peer's report of its free disk space.

use std::sync::Arc;

use accord_transport::NodeId;
use accord_transport::Rejection;
use accord_transport::Reply;
use bytes::Bytes;

use super::Request;
use super::links;
use crate::groups::disk_space;
use crate::node::services::Services;
use crate::rpc::kind;

pub(super) struct DiskSpace;

impl Request for DiskSpace {
    const KIND: u8 = kind::DISK_SPACE;

    fn handle(
        services: &Arc<Services>,
        from: NodeId,
        body: Bytes,
        reply: Reply,
    ) -> Result<(), Rejection> {
        if disk_space::receive_report(&services.ctx, from, &body) {
            links::on_peer_up(services, from);
        }
        reply.ok(Bytes::new());
        Ok(())
    }
}
