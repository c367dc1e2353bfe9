//! Reads a channel for a node without a replica.

use std::sync::Arc;
use std::time::Duration;

use accord_machine::Extent;
use accord_machine::channel;
use accord_storage::GroupId;
use accord_transport::NodeId;
use accord_transport::Rejection;

use super::open_for_read;
use crate::api::Consistency;
use crate::api::Messages;
use crate::api::Query;
use crate::api::ReadError;
use crate::groups::Groups;
use crate::groups::agenda;
use crate::groups::history;
use crate::groups::history::Answer;
use crate::groups::history::ReadMemory;
use crate::groups::unopened_head;
use crate::rpc::agenda::AgendaRequest;
use crate::rpc::agenda::Bounded;
use crate::rpc::agenda::QueryResult;
use crate::rpc::messages::ReadRequest;
use crate::rpc::query::QueryRequest;

/// The size of a state that is sent even over a congested link.
const SMALL_STATE_BYTES_MAX: u64 = 64 << 10;
/// The maximum wait for memory, after which the peer tries another replica.
const MEMORY_WAIT_MAX: Duration = Duration::from_secs(1);

pub async fn query(
    groups: Arc<Groups>,
    from: NodeId,
    request: QueryRequest,
) -> Result<Result<Messages, ReadError>, Rejection> {
    let found = answer(&groups, from, &request).await;
    Ok(found.map_err(|error| groups.explain(GroupId(request.group), error)))
}

/// Serves a peer that predates positions.
pub async fn messages(
    groups: Arc<Groups>,
    from: NodeId,
    request: ReadRequest,
) -> Result<Result<Messages, ReadError>, Rejection> {
    let request = QueryRequest {
        group: request.group,
        is_linearizable: request.consistency() == Consistency::Linearizable,
        query: request.range().map_or(Query::Extent, Query::Range),
        reader: None,
    };
    query(groups, from, request).await
}

pub async fn bounded_agenda(
    groups: Arc<Groups>,
    _: NodeId,
    request: AgendaRequest,
) -> Result<Result<Bounded, ReadError>, Rejection> {
    let id = GroupId(request.group);
    let found = async {
        let (group, _) = open_for_read(&groups, id).await?;
        let replica = group.caught_up(request.consistency()).await?;
        agenda::find_bounded(&replica, &request.what)
    };
    Ok(found.await.map_err(|error| groups.explain(id, error)))
}

/// Serves a peer of an earlier version.
pub async fn agenda(
    groups: Arc<Groups>,
    from: NodeId,
    request: AgendaRequest,
) -> Result<Result<QueryResult, ReadError>, Rejection> {
    let found = bounded_agenda(groups, from, request).await?;
    Ok(found.map(|(found, _)| found))
}

async fn answer(
    groups: &Groups,
    from: NodeId,
    request: &QueryRequest,
) -> Result<Messages, ReadError> {
    let id = GroupId(request.group);
    if request.query == Query::Extent
        && let Some(extent) = unopened_extent(groups, id).await
    {
        return Ok(Messages::empty(extent));
    }
    let (group, _) = open_for_read(groups, id).await?;
    let replica = group.caught_up(request.consistency()).await?;
    // Many large snapshots would fill the link's queue, which replication shares. The peer retries.
    if matches!(request.query, Query::State { .. })
        && groups
            .ctx
            .peer(from)
            .is_some_and(|peer| peer.is_congested())
        && channel::head(&replica.rows).is_ok_and(|head| head.state_bytes() > SMALL_STATE_BYTES_MAX)
    {
        return Err(ReadError::Busy);
    }
    group.load_record();
    let reader = request.reader.as_deref();
    // The link's queue limits the response once it is encoded.
    let mut memory = ReadMemory {
        permit: groups.reads.responses.permit(group.share()),
        wait_max: Some(MEMORY_WAIT_MAX),
    };
    loop {
        let permit = Some(&mut memory.permit);
        match history::answer(&groups.reads, &replica, &request.query, reader, permit).await? {
            Answer::Found(found) => return Ok(found),
            Answer::Needs(bytes) => memory.wait_for(bytes).await?,
        }
    }
}

/// Returns the bounds of a hibernating channel's history, so that a subscriber on another node does not wake it.
async fn unopened_extent(groups: &Groups, id: GroupId) -> Option<Extent> {
    let group = groups.get(id);
    if group.open_replica().is_some() || groups.is_deleted(id) != Ok(false) {
        return None;
    }
    group.load_record();
    match group.can_serve_locally() {
        true => unopened_head::of(groups, &group).await,
        false => None,
    }
}
