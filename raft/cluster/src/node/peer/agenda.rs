//! Reads a channel's jobs or scheduled messages for a node without a replica.

use std::sync::Arc;

use accord_storage::GroupId;
use accord_transport::NodeId;
use accord_transport::Rejection;
use accord_transport::Reply;
use bytes::Bytes;

use super::Request;
use super::replica::open_for_read;
use super::respond_async;
use crate::api::ReadError;
use crate::groups::agenda::find;
use crate::node::services::Services;
use crate::rpc::agenda as wire;
use crate::rpc::agenda::QueryResult;
use crate::rpc::kind;

pub(super) struct Agenda;

impl Request for Agenda {
    const KIND: u8 = kind::AGENDA;

    fn handle(
        services: &Arc<Services>,
        _: NodeId,
        body: Bytes,
        reply: Reply,
    ) -> Result<(), Rejection> {
        let services = Arc::clone(services);
        respond_async(reply, async move {
            let request = wire::Request::decode(&body).map_err(Rejection::of)?;
            Ok(wire::encode_response(read(&services, &request).await))
        });
        Ok(())
    }
}

async fn read(services: &Arc<Services>, request: &wire::Request) -> Result<QueryResult, ReadError> {
    let (group, _) = open_for_read(services, GroupId(request.group)).await?;
    let replica = group.caught_up(request.consistency()).await?;
    find(&replica, &request.what)
}
