//! A snapshot on its way to this follower: its chunks are staged in the store until all are there.

use std::sync::Mutex;

use accord_runtime::lock::lock;
use accord_storage as storage;
use accord_transport::Rejection;
use bytes::Bytes;

use super::snapshot::SnapshotData;
use super::state_machine::Snapshot;
use super::types;
use crate::store::completion;
use crate::wire;

/// At most one transfer: a newer one replaces it.
#[derive(Default)]
pub(crate) struct IncomingSnapshot(Mutex<Option<Staging>>);

struct Staging {
    transfer: u64,
    next: u64,
    install: storage::Install,
}

/// A complete snapshot, with the vote of its sender.
pub(crate) struct StagedSnapshot {
    pub(super) vote: types::Vote,
    pub(super) snapshot: Snapshot,
}

impl IncomingSnapshot {
    /// Gets ready for a snapshot and answers what is here already.
    ///
    /// # Errors
    /// If the store cannot stage one.
    pub(crate) fn begin(&self, group: &storage::Group, body: &[u8]) -> Result<Bytes, Rejection> {
        let begin: wire::SnapshotBegin = wire::decode(body).map_err(Rejection::of)?;
        let sender: types::Vote = begin.vote.into();
        let known = group.vote().map_or(0, |vote| vote.term);
        if types::stored_vote(&sender).term < known {
            return Err("this snapshot's sender does not lead any more".into());
        }
        let mut incoming = lock(&self.0);
        // The rows staged by an older transfer go before new ones are staged.
        drop(incoming.take());
        let install = group.install().map_err(Rejection::of)?;
        let have = group.have().map_err(Rejection::of)?;
        let transfer = accord_runtime::random();
        *incoming = Some(Staging {
            transfer,
            next: 0,
            install,
        });
        Ok(wire::encode(&wire::SnapshotHave {
            transfer,
            applied_index: have.applied_index,
            index_after: have.index_after,
        }))
    }

    /// Discards the transfer in progress, if any. Its sender gets an error for its next request.
    pub(crate) fn discard(&self) {
        drop(lock(&self.0).take());
    }

    /// # Errors
    /// If the chunk is not the next of the transfer, or is malformed.
    pub(crate) async fn chunk(&self, body: Bytes) -> Result<Bytes, Rejection> {
        let (header, chunk): (wire::SnapshotChunk, Bytes) =
            wire::decode_parts(body).map_err(Rejection::of)?;
        let (done, written) = completion();
        {
            let mut incoming = lock(&self.0);
            let Some(current) = incoming
                .as_mut()
                .filter(|current| current.transfer == header.transfer)
            else {
                return Err("this snapshot's transfer was replaced by another".into());
            };
            if current.next != header.number {
                return Err(
                    format!("chunk {} came instead of {}", header.number, current.next).into(),
                );
            }
            current.install.chunk(&chunk, done);
            current.next += 1;
        }
        if let Err(error) = written.wait().await {
            // What is staged is incomplete now.
            let mut incoming = lock(&self.0);
            incoming.take_if(|current| current.transfer == header.transfer);
            return Err(Rejection::of(error));
        }
        Ok(Bytes::new())
    }

    /// # Errors
    /// If the transfer is incomplete.
    pub(crate) fn end(&self, body: &[u8]) -> Result<StagedSnapshot, Rejection> {
        let end: wire::SnapshotEnd = wire::decode(body).map_err(Rejection::of)?;
        let staged = {
            let mut incoming = lock(&self.0);
            match incoming.take() {
                Some(current) if current.transfer == end.transfer && current.next == end.chunks => {
                    current.install
                }
                Some(other) => {
                    *incoming = Some(other);
                    return Err("this snapshot's transfer is not complete here".into());
                }
                None => return Err("this snapshot's transfer was not begun here".into()),
            }
        };
        let meta = super::snapshot::meta(end.last.map(Into::into), &end.membership)
            .map_err(Rejection::of)?;
        let last = meta.last_log_id.as_ref().map(types::stored_log_id);
        let vote = types::stored_vote(&end.vote.into());
        if last.is_none()
            || staged.covers() != last
            || last.is_some_and(|last| last.term > vote.term)
        {
            return Err("this snapshot does not end where its sender says".into());
        }
        let snapshot = Snapshot {
            meta,
            snapshot: SnapshotData::Staged(staged),
        };
        Ok(StagedSnapshot {
            vote: end.vote.into(),
            snapshot,
        })
    }
}
