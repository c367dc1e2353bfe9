//! Answers a query about a channel's messages for a node without a replica.

use std::sync::Arc;

use accord_machine::channel;
use accord_storage::GroupId;
use accord_transport::NodeId;
use accord_transport::Rejection;
use accord_transport::Reply;
use bytes::Bytes;

use super::Request;
use super::replica::open_for_read;
use super::respond_async;
use crate::api;
use crate::api::Messages;
use crate::api::ReadError;
use crate::groups::history;
use crate::node::services::Services;
use crate::rpc::kind;
use crate::rpc::query;
use crate::rpc::query::QueryRequest;

/// The size of a state that is sent even over a congested link.
const SMALL_STATE_BYTES_MAX: u64 = 64 << 10;

pub(super) struct Query;

impl Request for Query {
    const KIND: u8 = kind::QUERY;

    fn handle(
        services: &Arc<Services>,
        from: NodeId,
        body: Bytes,
        reply: Reply,
    ) -> Result<(), Rejection> {
        let services = Arc::clone(services);
        respond_async(reply, async move {
            let request = QueryRequest::decode(&body).map_err(Rejection::of)?;
            Ok(query::encode_response(
                answer(&services, from, &request).await,
            ))
        });
        Ok(())
    }
}

pub(super) async fn answer(
    services: &Arc<Services>,
    from: NodeId,
    request: &QueryRequest,
) -> Result<Messages, ReadError> {
    let (group, _) = open_for_read(services, GroupId(request.group)).await?;
    let replica = group.caught_up(request.consistency()).await?;
    // Many large snapshots would fill the link's queue, which replication shares. The peer retries.
    if matches!(request.query, api::Query::State { .. })
        && services
            .ctx
            .peer(from)
            .is_some_and(|peer| peer.is_congested())
        && channel::head(&replica.rows).is_ok_and(|head| head.state_bytes() > SMALL_STATE_BYTES_MAX)
    {
        return Err(ReadError::Busy);
    }
    let searches = &services.groups.searches;
    history::answer(
        searches,
        &replica,
        &request.query,
        request.reader.as_deref(),
    )
    .await
}
