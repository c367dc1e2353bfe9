//! Stores the record of a channel repair.

use std::sync::Arc;

use accord_transport::NodeId;
use accord_transport::Rejection;
use accord_transport::Reply;
use bytes::Bytes;

use super::Request;
use super::respond_blocking;
use crate::kind;
use crate::services::Services;

pub(super) struct Repair;

impl Request for Repair {
    const KIND: u8 = kind::REPAIR;

    fn handle(
        services: &Arc<Services>,
        from: NodeId,
        body: Bytes,
        reply: Reply,
    ) -> Result<(), Rejection> {
        let witness = Arc::clone(&services.witness);
        respond_blocking(reply, move || {
            witness.receive_repair(from, &body).map(|()| Bytes::new())
        });
        Ok(())
    }
}
