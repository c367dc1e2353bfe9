//! Handles a leader's entries. They need no introduction, because no node becomes leader without other requests.

use std::sync::Arc;

use accord_consensus::decode_append;
use accord_consensus::decode_fast_append;
use accord_consensus::kind;
use accord_consensus::wire::Malformed;
use accord_machine::DIRECTORY;
use accord_machine::directory::FIRST_LEVEL;
use accord_storage::GroupId;
use accord_transport::NodeId;
use accord_transport::Reply;
use bytes::Bytes;

use super::TOO_FULL;
use crate::groups::Groups;
use crate::groups::disk_space;
use crate::groups::disk_space::freeing;
use crate::groups::group;
use crate::rpc::Request;
use crate::rpc::format::Raw;

/// Entries from an openraft leader.
pub struct Append;

impl Request for Append {
    const KIND: u8 = kind::APPEND;
    const LEVEL: u32 = FIRST_LEVEL;
    const NEEDS_INTRODUCTION: bool = false;
    type Body = Raw;
    type Response = Raw;
}

/// Entries or a commit index from a fast-path leader.
pub struct FastAppend;

impl Request for FastAppend {
    const KIND: u8 = kind::FAST_APPEND;
    const LEVEL: u32 = FIRST_LEVEL;
    const NEEDS_INTRODUCTION: bool = false;
    type Body = Raw;
    type Response = Raw;
}

pub fn full_raft(groups: &Arc<Groups>, from: NodeId, body: Bytes, reply: Reply) {
    let decoded = decode_append(body).map(|(id, it)| (id, group::Append::FullRaft(it)));
    append(groups, from, decoded, reply);
}

pub fn fast_path(groups: &Arc<Groups>, from: NodeId, body: Bytes, reply: Reply) {
    let decoded = decode_fast_append(from, body).map(|(id, it)| (id, group::Append::Fast(it)));
    append(groups, from, decoded, reply);
}

/// Passes entries to the replica, unless the disk is full or the store is overloaded.
fn append(
    groups: &Groups,
    from: NodeId,
    decoded: Result<(u64, group::Append), Malformed>,
    reply: Reply,
) {
    let (group, request) = match decoded {
        Ok((group, request)) => (GroupId(group), request),
        Err(error) => {
            tracing::warn!(from, %error, "refused a peer's entries");
            return reply.refuse(&error.to_string());
        }
    };
    let ctx = &groups.ctx;
    // Accept blank entries and duplicates even on a full disk. A new leader sends both, and serves no reads
    // until a majority has accepted them.
    let is_new = |index: u64| index > groups.get(group).status().last;
    if !disk_space::accepts_entries(ctx, group)
        && request.last_payload_index().is_some_and(is_new)
        && !may_free_space(groups, group, &request)
    {
        reply.refuse(TOO_FULL);
        return;
    }
    // A leader sees only its own group's backlog on this node, so the follower must enforce the total.
    if !request.is_empty() && ctx.store.is_over_hard_limit() {
        reply.refuse("too many entries wait for this node's disk");
        return;
    }
    groups.get(group).append(request, reply);
}

/// Whether a full disk should accept the entries, because they may lead to free space. A request that ends
/// with another kind of entry is part of a backlog of any size.
fn may_free_space(groups: &Groups, id: GroupId, request: &group::Append) -> bool {
    let frees = |payload| freeing::is_entry(id, payload);
    groups.get(id).may_use_reserve()
        && (id == DIRECTORY || request.last_payload().is_some_and(frees))
}
