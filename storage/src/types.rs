//! Values that the store exchanges with its callers. Payloads and rows are opaque bytes.

pub use accord_types::{Entry, GroupId, LogId, Order, Table, Vote, Write};

use crate::error::Error;

/// The bounds of a Raft log.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct LogState {
    /// The last purged entry. It and all earlier entries are no longer part of the Raft log.
    pub purged: Option<LogId>,
    /// The last entry, or `purged` if the log is empty.
    pub last: Option<LogId>,
}

/// The log and apply positions of a replica.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct ReplicaPosition {
    /// The last log entry, even if it is purged.
    pub last: Option<LogId>,
    /// The last entry whose rows are written.
    pub applied: Option<LogId>,
}

/// A callback that receives the result of a write.
///
/// It runs on the writer thread, or on the caller's thread if the write is rejected immediately. It
/// blocks every other write, so it must only notify.
pub type Done = Box<dyn FnOnce(Result<(), Error>) + Send>;

/// The data that a follower already holds. The sender omits it from a snapshot.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct HeldData {
    /// The follower holds and has applied all entries up to this index.
    pub applied_index: Option<u64>,
    /// The follower holds all rows of [`Table::Index`] up to this key.
    pub index_after: Option<Vec<u8>>,
}

/// Consecutive log entries, and the location of their index rows.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LogSpan {
    pub first: u64,
    pub last: u64,
    /// A key of [`Table::Index`] near the row of the first entry, or `None` for the start of the table.
    pub index_hint: Option<Vec<u8>>,
}
