//! Returns the heads of channels, without opening their replicas.

use std::sync::Arc;

use accord_transport::NodeId;
use accord_transport::Rejection;
use accord_transport::Reply;
use bytes::Bytes;

use super::Request;
use super::respond_async;
use crate::groups::heads;
use crate::node::services::Services;
use crate::rpc::kind;

pub(super) struct Heads;

impl Request for Heads {
    const KIND: u8 = kind::HEADS;

    fn handle(
        services: &Arc<Services>,
        from: NodeId,
        body: Bytes,
        reply: Reply,
    ) -> Result<(), Rejection> {
        let groups = Arc::clone(&services.groups);
        respond_async(reply, async move {
            let request = heads::decode(&body).map_err(Rejection::of)?;
            let found = heads::answer(&groups, from, request).await;
            Ok(heads::encode(&found.map_err(Rejection::of)?))
        });
        Ok(())
    }
}
