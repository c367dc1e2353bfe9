//! Exchanges the progress of erasure, and lists the groups that have text to erase.

use std::sync::Arc;

use accord_transport::NodeId;
use accord_transport::Rejection;
use accord_transport::Reply;
use bytes::Bytes;

use super::Request;
use super::respond_async;
use crate::node::services::Services;
use crate::rpc::kind;

pub(super) struct Erasure;

impl Request for Erasure {
    const KIND: u8 = kind::ERASURE;

    fn handle(
        services: &Arc<Services>,
        from: NodeId,
        body: Bytes,
        reply: Reply,
    ) -> Result<(), Rejection> {
        let erasure = Arc::clone(&services.erasure);
        respond_async(reply, async move { erasure.answer(from, &body).await });
        Ok(())
    }
}
