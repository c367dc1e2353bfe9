//! Reads a channel's messages for a node that has no replica and predates positions.

use std::sync::Arc;

use accord_transport::NodeId;
use accord_transport::Rejection;
use accord_transport::Reply;
use bytes::Bytes;

use super::Request;
use super::respond_async;
use crate::api::Consistency;
use crate::api::Messages;
use crate::api::Query;
use crate::api::ReadError;
use crate::node::services::Services;
use crate::rpc::kind;
use crate::rpc::messages;
use crate::rpc::messages::ReadRequest;
use crate::rpc::query::QueryRequest;

pub(super) struct Read;

impl Request for Read {
    const KIND: u8 = kind::READ;

    fn handle(
        services: &Arc<Services>,
        from: NodeId,
        body: Bytes,
        reply: Reply,
    ) -> Result<(), Rejection> {
        let services = Arc::clone(services);
        respond_async(reply, async move {
            let request = ReadRequest::decode(&body).map_err(Rejection::of)?;
            Ok(messages::encode_response(
                read(&services, from, request).await,
            ))
        });
        Ok(())
    }
}

async fn read(
    services: &Arc<Services>,
    from: NodeId,
    request: ReadRequest,
) -> Result<Messages, ReadError> {
    let request = QueryRequest {
        group: request.group,
        is_linearizable: request.consistency() == Consistency::Linearizable,
        query: request.range().map_or(Query::Extent, Query::Range),
        reader: None,
    };
    super::query::answer(services, from, &request).await
}
