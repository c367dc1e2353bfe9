//! Handles `AppendEntries` from an openraft leader.

use std::sync::Arc;

use accord_consensus::decode_append;
use accord_consensus::wire::Malformed;
use accord_machine::DIRECTORY;
use accord_storage::GroupId;
use accord_transport::NodeId;
use accord_transport::Rejection;
use accord_transport::Reply;
use bytes::Bytes;

use super::Request;
use super::TOO_FULL;
use crate::groups::disk_space;
use crate::groups::disk_space::freeing;
use crate::groups::group;
use crate::node::services::Services;
use crate::rpc::kind;

pub(super) struct Append;

impl Request for Append {
    const KIND: u8 = kind::APPEND;
    const NEEDS_INTRODUCTION: bool = false;

    fn handle(
        services: &Arc<Services>,
        _: NodeId,
        body: Bytes,
        reply: Reply,
    ) -> Result<(), Rejection> {
        let decoded = decode_append(body);
        let decoded = decoded.map(|(group, it)| (group, group::Append::FullRaft(it)));
        append(services, decoded, reply)
    }
}

/// Passes entries to the replica, unless the disk is full or the store is overloaded.
pub(super) fn append(
    services: &Arc<Services>,
    decoded: Result<(u64, group::Append), Malformed>,
    reply: Reply,
) -> Result<(), Rejection> {
    let (group, request) = match decoded {
        Ok((group, request)) => (GroupId(group), request),
        Err(error) => {
            reply.refuse(&error.to_string());
            return Err(Rejection::of(error));
        }
    };
    let ctx = &services.ctx;
    // Accept blank entries and duplicates even on a full disk. A new leader sends both, and serves no reads
    // until a majority has accepted them.
    let is_new = |index: u64| index > services.groups.get(group).status().last;
    if !disk_space::accepts_entries(ctx, group)
        && request.last_payload_index().is_some_and(is_new)
        && !may_free_space(services, group, &request)
    {
        reply.refuse(TOO_FULL);
        return Ok(());
    }
    // A leader sees only its own group's backlog on this node, so the follower must enforce the total.
    if !request.is_empty() && ctx.store.is_over_hard_limit() {
        reply.refuse("too many entries wait for this node's disk");
        return Ok(());
    }
    services.groups.get(group).append(request, reply);
    Ok(())
}

/// Whether a full disk should accept the entries, because they may lead to free space. A request that ends
/// with another kind of entry is part of a backlog of any size.
fn may_free_space(services: &Services, id: GroupId, request: &group::Append) -> bool {
    let frees = |payload| freeing::is_entry(id, payload);
    services.groups.get(id).may_use_reserve()
        && (id == DIRECTORY || request.last_payload().is_some_and(frees))
}
