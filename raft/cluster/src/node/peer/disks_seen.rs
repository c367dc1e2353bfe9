//! Receives the latest disk positions that a peer has witnessed.

use std::sync::Arc;

use accord_transport::NodeId;
use accord_transport::Rejection;
use accord_transport::Reply;
use bytes::Bytes;

use super::Request;
use crate::node::services::Services;
use crate::rpc::kind;

pub(super) struct DisksSeen;

impl Request for DisksSeen {
    const KIND: u8 = kind::DISKS_SEEN;

    fn handle(
        services: &Arc<Services>,
        from: NodeId,
        body: Bytes,
        reply: Reply,
    ) -> Result<(), Rejection> {
        services.witness.receive_report(from, &body)?;
        reply.ok(Bytes::new());
        Ok(())
    }
}
