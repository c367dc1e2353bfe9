//! Snapshots between nodes: the sender asks what the follower has and streams the rest, in bounded
//! chunks, from a consistent view of its store; the follower stages them and openraft has them
//! switched in atomically.

use accord_machine::DIRECTORY;
use std::io;

use accord_storage as storage;
use accord_transport::CallError;
use accord_transport::Peer;
use accord_transport::Traffic;
use bytes::Bytes;
use openraft::type_config::alias::SnapshotOf;

use super::types;
use super::types::SnapshotMeta;
use super::types::TypeConfig;
use super::types::Vote;
use crate::copies::Copies;
use crate::kind;
use crate::kind::REPLICATION_DEADLINE;
use crate::store::completion;
use crate::wire;

/// Bytes of one chunk: large enough to keep the follower's disk busy.
const CHUNK_BYTES_MAX: usize = 512 * 1024;

/// What openraft passes around as "the snapshot".
pub enum SnapshotData {
    /// The sender's consistent view.
    View(storage::Snapshot),
    /// The follower's staged rows, complete and ready to be switched in.
    Staged(storage::Install),
}

/// Why a snapshot did not arrive.
#[derive(Debug, thiserror::Error)]
pub enum SendError {
    #[error("the follower could not be reached: {0}")]
    Link(#[from] CallError),
    #[error(transparent)]
    Malformed(#[from] wire::Malformed),
    #[error("the snapshot could not be read: {0}")]
    Storage(String),
}

/// Streams `snapshot` to `peer`; answers the peer's vote.
pub async fn send_snapshot(
    peer: Peer,
    group: u64,
    copies: &Copies,
    vote: Vote,
    snapshot: SnapshotOf<TypeConfig, SnapshotData>,
) -> Result<Vote, SendError> {
    let SnapshotData::View(view) = snapshot.snapshot else {
        return Err(SendError::Storage(
            "a staged snapshot cannot be sent on".into(),
        ));
    };
    let begin = wire::encode(&wire::SnapshotBegin {
        group,
        vote: (&vote).into(),
    });
    let answer = peer
        .call(kind::SNAPSHOT_BEGIN, begin, REPLICATION_DEADLINE)
        .await?;
    let have: wire::SnapshotHave = wire::decode(&answer)?;
    let transfer = have.transfer;
    // A busy group purges its log during a slow transfer, so another snapshot follows. If that one were throttled
    // too, the replica might never catch up.
    let first_missing = have.applied_index.map_or(0, |index| index + 1);
    let held = storage::HeldData {
        applied_index: have.applied_index,
        index_after: have.index_after,
    };
    let mut chunks = view.chunks(held, CHUNK_BYTES_MAX);
    let mut number = 0;
    loop {
        // Read only when the peer and the link have room, or each of many transfers would keep a chunk in memory.
        // The directory does not queue, because a node serves nothing without it.
        let unanswered = match group == DIRECTORY.0 {
            true => None,
            false => Some(peer.acquire_snapshot_permit().await),
        };
        let turn = peer.acquire_bulk_permit().await;
        let Some((chunk, rest)) = read_chunk(chunks).await? else {
            break;
        };
        chunks = rest;
        let header = wire::SnapshotChunk {
            group,
            transfer,
            number,
        };
        let bytes = chunk.len();
        let call = peer.call_parts(
            Traffic::Bulk(group),
            kind::SNAPSHOT_CHUNK,
            &wire::encode_parts(&header, chunk),
            REPLICATION_DEADLINE,
        );
        drop(turn);
        call.await?;
        drop(unanswered);
        copies.pace(peer.node(), first_missing, bytes).await;
        number += 1;
    }
    let end = wire::encode(&wire::SnapshotEnd {
        group,
        transfer,
        chunks: number,
        vote: (&vote).into(),
        last: snapshot.meta.last_log_id.as_ref().map(Into::into),
        membership: types::encode_stored_membership(&snapshot.meta.last_membership),
    });
    let answer = peer
        .call(kind::SNAPSHOT_END, end, REPLICATION_DEADLINE)
        .await?;
    let vote: wire::WireVote = wire::decode(&answer)?;
    tracing::info!(group, to = peer.node(), chunks = number, "sent a snapshot");
    Ok(vote.into())
}

/// Reads on a blocking thread, because the rows may have to come from the disk.
async fn read_chunk(
    mut chunks: storage::Chunks,
) -> Result<Option<(Bytes, storage::Chunks)>, SendError> {
    let read = accord_runtime::blocking(move || Some(chunks.next()?.map(|chunk| (chunk, chunks))));
    let read = read
        .await
        .map_err(|error| SendError::Storage(error.to_string()))?;
    read.transpose()
        .map_err(|error| SendError::Storage(error.to_string()))
}

pub fn meta(last: Option<types::LogId>, membership: &[u8]) -> io::Result<SnapshotMeta> {
    Ok(SnapshotMeta {
        last_log_id: last,
        last_membership: types::decode_stored_membership(membership)?,
    })
}

/// Brings a view of another store in, row for row: what a follower does with a stream of chunks,
/// without the network.
pub async fn stage(
    group: &storage::Group,
    view: storage::Snapshot,
) -> io::Result<storage::Install> {
    let mut install = group.install().map_err(io::Error::other)?;
    let mut chunks = view.chunks(group.have().map_err(io::Error::other)?, CHUNK_BYTES_MAX);
    while let Some((chunk, rest)) = read_chunk(chunks).await.map_err(io::Error::other)? {
        chunks = rest;
        let (done, written) = completion();
        install.chunk(&chunk, done);
        written.wait().await?;
    }
    Ok(install)
}
