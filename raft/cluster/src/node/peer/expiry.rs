//! Counts the messages that a retention policy would remove from this node's replicas.

use std::sync::Arc;

use accord_transport::NodeId;
use accord_transport::Rejection;
use accord_transport::Reply;
use bytes::Bytes;

use super::Request;
use super::respond_async;
use crate::controllers::retention::preview;
use crate::groups::heads;
use crate::node::services::Services;
use crate::rpc::kind;

pub(super) struct Expiry;

impl Request for Expiry {
    const KIND: u8 = kind::EXPIRY;

    fn handle(
        services: &Arc<Services>,
        _: NodeId,
        body: Bytes,
        reply: Reply,
    ) -> Result<(), Rejection> {
        let groups = Arc::clone(&services.groups);
        respond_async(reply, async move {
            let request = heads::decode(&body).map_err(Rejection::of)?;
            let found = preview::answer(&groups, request).await;
            Ok(heads::encode(&found))
        });
        Ok(())
    }
}
