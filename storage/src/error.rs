//! Storage errors, classified by how the caller can respond.

use std::path::PathBuf;

use thiserror::Error;

use crate::types::GroupId;

/// An error from an operation on an open store.
///
/// It implements `Clone` because one failed batch returns the same error to many callers.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub enum Error {
    /// A write or an fsync failed. The state of the disk is unknown, so the store rejects all further
    /// operations.
    #[error("the store has failed and rejects all operations: {0}")]
    Failed(String),
    /// The store was closed before this call.
    #[error("the store is closed")]
    Closed,
    /// A RocksDB read failed.
    #[error("reading the store failed: {0}")]
    Read(String),
    /// Required data is missing or cannot be decoded.
    #[error("group {group} is damaged at index {index}: {detail}")]
    Corrupt {
        group: GroupId,
        /// The index of the affected log entry, or 0 if the corruption is outside the log.
        index: u64,
        detail: String,
    },
    /// The group is damaged, and cannot be opened before the next start.
    #[error("group {0} is damaged")]
    Halted(GroupId),
    /// The group already has a handle. Two owners would overwrite each other's changes.
    #[error("group {0} is already open")]
    GroupOpen(GroupId),
    /// The group was destroyed or released, and cannot be opened.
    #[error("group {0} was destroyed")]
    Destroyed(GroupId),
    /// A snapshot is already being installed in this group.
    #[error("group {0} is already installing a snapshot")]
    Installing(GroupId),
    /// A snapshot chunk is malformed, out of order, or would leave a gap in this replica.
    #[error("a snapshot chunk was rejected: {0}")]
    Chunk(String),
    /// The disk has too little room for a flush or a compaction. The store remains usable.
    #[error("the disk is too full for a compaction")]
    NoSpace,
    /// The caller violated a precondition. Nothing was changed.
    #[error("misuse of the store: {0}")]
    Misuse(String),
}

/// An error from opening a store.
#[derive(Debug, Error)]
pub enum OpenError {
    #[error("{} is in use by another process (or an earlier store that is still open)", dir.display())]
    Locked { dir: PathBuf },
    #[error("{} cannot be used: {source}", path.display())]
    Io {
        path: PathBuf,
        source: std::io::Error,
    },
    #[error("{} belongs to cluster \"{found}\", not to \"{wanted}\"", dir.display())]
    OtherCluster {
        dir: PathBuf,
        found: String,
        wanted: String,
    },
    #[error("{} belongs to node {found}, not to node {wanted}", dir.display())]
    OtherNode {
        dir: PathBuf,
        found: u64,
        wanted: u64,
    },
    #[error("{} is not part of an Accord store, but is in the store's location: check the data directory", file.display())]
    NotAStore { file: PathBuf },
    #[error(
        "{} was not deleted: it is too damaged to identify its node. Omit --delete to move it \
         aside", dir.display()
    )]
    Unidentified { dir: PathBuf },
    #[error("{} has disk format {found}; this program reads formats 4 to {supported}", dir.display())]
    OtherFormat {
        dir: PathBuf,
        found: u32,
        supported: u32,
    },
    #[error(
        "{} is damaged: {detail}. Acknowledged messages may be missing from it, so this node must not \
         serve. If you have the intact file, put it back. Otherwise, while the other nodes are running, run \
         `accord rejoin --config FILE --node ID` to move the store aside and prepare an empty one. \
         `accord serve` then restores the data from the other replicas. If there are none, see \
         \"When no copy is intact\" in docs/operate/recovery.md", file.display()
    )]
    Damaged {
        /// The damaged file, or the directory when RocksDB names no file.
        file: PathBuf,
        detail: String,
    },
    #[error("RocksDB cannot open {}: {detail}", dir.display())]
    Engine { dir: PathBuf, detail: String },
}
