//! Exchanges introductions, which describe a node and its disk. This is the first request on a link.

use std::sync::Arc;

use accord_transport::NodeId;
use accord_transport::Rejection;
use accord_transport::Reply;
use bytes::Bytes;

use super::Request;
use super::respond_blocking;
use crate::node::services::Services;
use crate::rpc::kind;

pub(super) struct Introduce;

impl Request for Introduce {
    const KIND: u8 = kind::INTRODUCE;
    const NEEDS_INTRODUCTION: bool = false;

    fn handle(
        services: &Arc<Services>,
        from: NodeId,
        body: Bytes,
        reply: Reply,
    ) -> Result<(), Rejection> {
        let witness = Arc::clone(&services.witness);
        respond_blocking(reply, move || {
            if let Err(error) = witness.accept_introduction(from, &body) {
                // The peer detects the same mismatch in the response, and logs it.
                tracing::debug!(node = from, %error, "rejected a peer's introduction");
            }
            let own = witness.introduce().map_err(Rejection::of)?;
            Ok(own.into())
        });
        Ok(())
    }
}
