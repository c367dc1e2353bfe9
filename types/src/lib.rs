//! Value types that storage, consensus and the state machines share.
//!
//! This crate depends on no other crate of the workspace, so its users build without RocksDB.

use std::fmt;

use bytes::Bytes;

/// A node's id, which is the same in every node's configuration.
pub type NodeId = u64;

/// The id of a Raft group. Group 0 is the directory.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct GroupId(pub u64);

impl fmt::Display for GroupId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.0)
    }
}

/// A position in a Raft log, ordered by term and then by index. A term has one leader, so the pair
/// identifies one entry.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct LogId {
    pub term: u64,
    pub index: u64,
}

impl fmt::Display for LogId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}@{}", self.index, self.term)
    }
}

/// A replica's durable vote.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub struct Vote {
    pub term: u64,
    pub node: u64,
    /// True if a quorum granted the vote, which makes `node` the leader of `term`.
    pub committed: bool,
}

/// One entry of a Raft log.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct Entry {
    pub log_id: LogId,
    pub payload: Bytes,
}

/// One of a group's two tables.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Table {
    /// Mutable rows. A snapshot replaces all of them. The store keeps rows whose first key byte is at
    /// most `accord_storage::INLINE_TAG_MAX` in one record that it rewrites with every change of the
    /// group, so those rows should be few and small.
    State,
    /// Immutable rows that index committed history. They are appended in key order and are equal on all
    /// replicas. A snapshot adds only the missing ones.
    Index,
}

/// One change to a group's rows.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Write {
    Put {
        table: Table,
        /// At most `accord_storage::KEY_BYTES_MAX` bytes.
        key: Vec<u8>,
        value: Vec<u8>,
    },
    Delete {
        table: Table,
        key: Vec<u8>,
    },
}

impl Write {
    pub fn key(&self) -> &[u8] {
        match self {
            Self::Put { key, .. } | Self::Delete { key, .. } => key,
        }
    }

    pub fn table(&self) -> Table {
        match self {
            Self::Put { table, .. } | Self::Delete { table, .. } => *table,
        }
    }
}

/// The order in which a scan returns rows.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Order {
    Ascending,
    Descending,
}
