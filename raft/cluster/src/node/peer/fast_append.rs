//! Handles an append request from a fast-path leader.

use std::sync::Arc;

use accord_consensus::decode_fast_append;
use accord_transport::NodeId;
use accord_transport::Rejection;
use accord_transport::Reply;
use bytes::Bytes;

use super::Request;
use super::append::append;
use crate::groups::group::Append;
use crate::node::services::Services;
use crate::rpc::kind;

pub(super) struct FastAppend;

impl Request for FastAppend {
    const KIND: u8 = kind::FAST_APPEND;
    const NEEDS_INTRODUCTION: bool = false;

    fn handle(
        services: &Arc<Services>,
        from: NodeId,
        body: Bytes,
        reply: Reply,
    ) -> Result<(), Rejection> {
        let decoded = decode_fast_append(from, body);
        let decoded = decoded.map(|(group, it)| (group, Append::Fast(it)));
        append(services, decoded, reply)
    }
}
