//! Confirms that this node has stopped the groups of all deleted channels.

use std::sync::Arc;

use accord_transport::NodeId;
use accord_transport::Rejection;
use accord_transport::Reply;
use bytes::Bytes;

use super::Request;
use super::respond_async;
use crate::controllers::deletion::confirm;
use crate::node::services::Services;
use crate::rpc::kind;

pub(super) struct ConfirmDeletions;

impl Request for ConfirmDeletions {
    const KIND: u8 = kind::CONFIRM_DELETIONS;

    fn handle(
        services: &Arc<Services>,
        _: NodeId,
        _: Bytes,
        reply: Reply,
    ) -> Result<(), Rejection> {
        let groups = Arc::clone(&services.groups);
        respond_async(reply, async move {
            confirm::locally(&groups).await.map_err(Rejection::of)?;
            Ok(Bytes::new())
        });
        Ok(())
    }
}
