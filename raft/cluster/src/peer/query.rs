//! Answers a query about a channel's messages for a node without a replica.

use std::sync::Arc;

use accord_storage::GroupId;
use accord_transport::NodeId;
use accord_transport::Rejection;
use accord_transport::Reply;
use bytes::Bytes;

use super::Request;
use super::replica::open_for_read;
use super::respond_async;
use crate::api::Messages;
use crate::api::ReadError;
use crate::history;
use crate::kind;
use crate::query;
use crate::query::QueryRequest;
use crate::services::Services;

pub(super) struct Query;

impl Request for Query {
    const KIND: u8 = kind::QUERY;

    fn handle(
        services: &Arc<Services>,
        _: NodeId,
        body: Bytes,
        reply: Reply,
    ) -> Result<(), Rejection> {
        let services = Arc::clone(services);
        respond_async(reply, async move {
            let request = QueryRequest::decode(&body).map_err(Rejection::of)?;
            Ok(query::encode_response(answer(&services, &request).await))
        });
        Ok(())
    }
}

pub(super) async fn answer(
    services: &Arc<Services>,
    request: &QueryRequest,
) -> Result<Messages, ReadError> {
    let (group, _) = open_for_read(services, GroupId(request.group)).await?;
    let replica = group.caught_up(request.consistency()).await?;
    let searches = &services.groups.searches;
    history::answer(
        searches,
        &replica,
        &request.query,
        request.reader.as_deref(),
    )
    .await
}
