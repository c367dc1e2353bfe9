//! Returns this node's wall-clock time, in microseconds.

use std::sync::Arc;

use accord_runtime::clock;
use accord_transport::NodeId;
use accord_transport::Rejection;
use accord_transport::Reply;
use bytes::Bytes;

use super::Request;
use crate::node::services::Services;
use crate::rpc::kind;

pub(super) struct Clock;

impl Request for Clock {
    const KIND: u8 = kind::CLOCK;

    fn handle(_: &Arc<Services>, _: NodeId, _: Bytes, reply: Reply) -> Result<(), Rejection> {
        let shown_us = clock::wall_us().to_le_bytes();
        reply.ok(Bytes::copy_from_slice(&shown_us));
        Ok(())
    }
}
