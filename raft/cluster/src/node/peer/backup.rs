//! Handles the two requests of a node that serves a backup.

use std::sync::Arc;

use accord_transport::NodeId;
use accord_transport::Rejection;
use accord_transport::Reply;
use bytes::Bytes;

use super::Request;
use super::respond_async;
use crate::controllers::backup::wire;
use crate::node::services::Services;
use crate::rpc::kind;

pub(super) struct Survey;
pub(super) struct Read;

impl Request for Survey {
    const KIND: u8 = kind::BACKUP_SURVEY;

    fn handle(
        services: &Arc<Services>,
        _: NodeId,
        body: Bytes,
        reply: Reply,
    ) -> Result<(), Rejection> {
        let holder = Arc::clone(&services.backup);
        respond_async(reply, async move {
            let groups = wire::decode(&body).map_err(Rejection::of)?;
            Ok(wire::encode(&holder.survey(groups).await?))
        });
        Ok(())
    }
}

impl Request for Read {
    const KIND: u8 = kind::BACKUP_READ;

    fn handle(
        services: &Arc<Services>,
        _: NodeId,
        body: Bytes,
        reply: Reply,
    ) -> Result<(), Rejection> {
        let holder = Arc::clone(&services.backup);
        respond_async(reply, async move {
            let request = wire::decode(&body).map_err(Rejection::of)?;
            Ok(wire::encode(&holder.read(request).await?))
        });
        Ok(())
    }
}
