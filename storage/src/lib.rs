//! Durable storage for all groups of one node.
//!
//! One RocksDB instance holds all data, behind one write-ahead log (the journal), so one fsync serves every
//! group. Invariants:
//!
//! - A write's `done` callback runs only when the write has the requested durability. The writes of all
//!   groups take effect in call order.
//! - An appended entry is readable when [`Group::append`] returns.
//! - Applied rows and the applied position change atomically, and are never ahead of the log on disk.
//! - Installing a snapshot is atomic.
//! - Opening a directory detects the loss of acknowledged writes.
//! - After a failed write, the store accepts no more. A damaged journal or manifest is rejected with an
//!   error that names it, before any file is changed.
//! - A read returns correct data or an error. A damaged SST file affects only the groups that it makes unreadable.
//!
//! Entries and rows are opaque bytes here. No other crate uses RocksDB.

mod alarm;
mod check;
mod chunk;
mod codec;
#[cfg(not(feature = "sim"))]
mod compaction;
mod core;
mod damage;
mod data_dir;
mod due;
mod edge;
#[cfg(not(feature = "sim"))]
mod engine;
#[cfg(feature = "sim")]
#[path = "sim/engine.rs"]
mod engine;
mod entry_cache;
mod erasure;
mod error;
#[cfg(any(test, feature = "fuzzing"))]
#[doc(hidden)]
pub mod fuzzing;
mod group;
mod group_set;
mod inline_rows;
mod install;
#[cfg(not(feature = "sim"))]
mod journal;
mod keys;
mod label;
mod layout;
#[cfg(not(feature = "sim"))]
mod mark;
#[cfg(feature = "sim")]
#[path = "sim/mark.rs"]
mod mark;
mod marked;
mod options;
#[cfg(feature = "planted-bugs")]
pub mod planted;
mod pool;
mod queue;
mod read;
mod records;
mod registry;
mod row_cache;
#[cfg(feature = "sim")]
pub mod sim;
mod snapshot;
#[cfg_attr(
    feature = "sim",
    expect(
        dead_code,
        reason = "a simulated disk has no files, and the test sets its free space"
    )
)]
mod space;
mod stats;
mod step;
mod store;
mod types;
#[cfg_attr(
    feature = "sim",
    expect(dead_code, reason = "a simulated disk is slow, but never hangs")
)]
mod watchdog;
mod writer;

pub use accord_runtime::EXIT_CODE_FATAL;
pub use check::{check_store, check_store_with};
pub use damage::{DamageReport, Excerpt, Hole, Loss, Repaired, Wanted};
pub use data_dir::{SetAsideOutcome, check_data_dir, find_set_aside, set_aside};
pub use data_dir::{check_unlocked, list_set_aside};
pub use due::{DUE_KEY, DueChange};
pub use erasure::{Cutoff, Floor, QueuedReview};
pub use error::{Error, OpenError};
pub use group::{Group, KEY_BYTES_MAX, WriterWakeUp};
pub use group_set::GroupSet;
pub use inline_rows::INLINE_TAG_MAX;
pub use install::Install;
pub use options::Options;
pub use pool::{CacheReservation, MemoryPool, MemoryReservation};
pub use read::Row;
pub use row_cache::CACHED_GROUP;
pub use snapshot::{Chunks, Rewrite, Snapshot};
pub use space::Space;
pub use stats::{LATENCY_BUCKETS, LatencyHistogram, Stats, WriteProgress};
pub use store::Store;
pub use types::{
    Done, Entry, GroupId, HeldData, LogId, LogSpan, LogState, Order, ReplicaPosition, Table, Vote,
    Write,
};
