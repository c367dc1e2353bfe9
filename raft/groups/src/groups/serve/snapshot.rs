//! Handles the three requests of a snapshot transfer: begin, chunk and end.

use std::sync::Arc;

use accord_consensus::kind;
use accord_consensus::wire;
use accord_machine::directory::FIRST_LEVEL;
use accord_storage::GroupId;
use accord_transport::NodeId;
use accord_transport::Rejection;
use bytes::Bytes;

use super::Purpose;
use super::TOO_FULL;
use super::open;
use crate::groups::Groups;
use crate::groups::disk_space;
use crate::groups::group::Group;
use crate::rpc::Request;
use crate::rpc::format::Raw;

/// Announces a snapshot.
pub struct SnapshotBegin;

impl Request for SnapshotBegin {
    const KIND: u8 = kind::SNAPSHOT_BEGIN;
    const LEVEL: u32 = FIRST_LEVEL;
    type Body = Raw;
    type Response = Raw;
}

/// Carries a part of a snapshot.
pub struct SnapshotChunk;

impl Request for SnapshotChunk {
    const KIND: u8 = kind::SNAPSHOT_CHUNK;
    const LEVEL: u32 = FIRST_LEVEL;
    type Body = Raw;
    type Response = Raw;
}

/// Installs a snapshot.
pub struct SnapshotEnd;

impl Request for SnapshotEnd {
    const KIND: u8 = kind::SNAPSHOT_END;
    const LEVEL: u32 = FIRST_LEVEL;
    type Body = Raw;
    type Response = Raw;
}

pub async fn begin(groups: Arc<Groups>, from: NodeId, body: Bytes) -> Result<Bytes, Rejection> {
    let begin: wire::SnapshotBegin = wire::decode(&body).map_err(Rejection::of)?;
    let (group, replica) = open(&groups, from, GroupId(begin.group), Purpose::Replication).await?;
    check_disk_space(&group)?;
    replica.consensus.on_snapshot_begin(&body)
}

pub async fn chunk(groups: Arc<Groups>, from: NodeId, body: Bytes) -> Result<Bytes, Rejection> {
    let (header, _): (wire::SnapshotChunk, Bytes) =
        wire::decode_parts(body.clone()).map_err(Rejection::of)?;
    let (group, replica) = open(&groups, from, GroupId(header.group), Purpose::Replication).await?;
    check_disk_space(&group)?;
    replica.consensus.on_snapshot_chunk(body).await
}

pub async fn end(groups: Arc<Groups>, from: NodeId, body: Bytes) -> Result<Bytes, Rejection> {
    let end: wire::SnapshotEnd = wire::decode(&body).map_err(Rejection::of)?;
    let (_group, replica) = open(&groups, from, GroupId(end.group), Purpose::Replication).await?;
    replica.consensus.on_snapshot_end(&body).await
}

fn check_disk_space(group: &Group) -> Result<(), Rejection> {
    match disk_space::accepts_snapshot(&group.ctx, group.id) {
        true => Ok(()),
        false => Err(TOO_FULL.into()),
    }
}
