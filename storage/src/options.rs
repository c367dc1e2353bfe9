//! Store options and their defaults.

use std::fmt;
use std::path::PathBuf;
use std::sync::Arc;

/// The default size of the block cache, which includes index and filter blocks.
pub const BLOCK_CACHE_BYTES: usize = 64 << 20;
/// The default limit on the total size of the memtables of all column families.
pub const WRITE_BUFFERS_BYTES: usize = 96 << 20;
/// The default memory budget for recent entries, enough for about a hundred busy groups.
pub const RECENT_BYTES_MAX: usize = 64 << 20;
/// The default journal size limit. It allows minutes of writes between flushes, and replays in about a
/// second.
pub const WAL_BYTES_MAX: u64 = 128 << 20;
/// The default free space threshold. RocksDB needs room to flush and compact after the node stops accepting
/// writes.
pub const FREE_BYTES_MIN: u64 = 1 << 30;
/// The default write queue size above which callers should throttle, because the disk is not keeping up.
pub const QUEUE_BYTES_MAX: usize = 32 << 20;

/// Options for opening a store.
#[derive(Clone)]
pub struct Options {
    /// The node's data directory. It is created if it does not exist.
    pub dir: PathBuf,
    /// The cluster name. It must match the name with which the store was created.
    pub cluster: String,
    /// The node id. It must match the id with which the store was created.
    pub node: u64,
    /// The size of the block cache, which all column families share.
    pub block_cache_bytes: usize,
    /// The total memtable size that triggers a flush.
    pub write_buffers_bytes: usize,
    /// The memory budget for the caches of recent entries, shared by all groups.
    pub recent_bytes_max: usize,
    /// The journal size that triggers a flush.
    pub wal_bytes_max: u64,
    /// The free space threshold for [`Store::space`](crate::Store::space).
    pub free_bytes_min: u64,
    /// The write queue size above which [`Store::should_throttle`](crate::Store::should_throttle) returns true.
    pub queue_bytes_max: usize,
    /// Accepts a store that may lack its newest writes, and deletes its acknowledged mark. The store then opens only with
    /// this option, until [`Store::restore_mark`](crate::Store::restore_mark).
    pub discards_mark: bool,
    /// Called when the node's metadata or group 0 is unreadable, and the next start can repair that. If it returns,
    /// or is `None`, the error is fatal.
    pub restart: Option<fn()>,
    /// Called at most once, when a write or an fsync fails, or the node's metadata or group 0 is unreadable. The
    /// default handler exits the process with `EXIT_CODE_FATAL`.
    pub on_fatal: Arc<dyn Fn(&str) + Send + Sync>,
}

impl Options {
    /// Returns the default options for node `node` of `cluster`, with its data in `dir`.
    pub fn new(dir: impl Into<PathBuf>, cluster: impl Into<String>, node: u64) -> Self {
        Self {
            dir: dir.into(),
            cluster: cluster.into(),
            node,
            block_cache_bytes: BLOCK_CACHE_BYTES,
            write_buffers_bytes: WRITE_BUFFERS_BYTES,
            recent_bytes_max: RECENT_BYTES_MAX,
            wal_bytes_max: WAL_BYTES_MAX,
            free_bytes_min: FREE_BYTES_MIN,
            queue_bytes_max: QUEUE_BYTES_MAX,
            discards_mark: false,
            restart: None,
            on_fatal: Arc::new(|reason| {
                tracing::error!(reason, "the store failed; exiting");
                accord_runtime::fatal(reason);
            }),
        }
    }

    /// Like [`Options::new`], but for commands that inspect a store: corruption returns an error instead of
    /// exiting the process.
    pub fn for_inspection(dir: impl Into<PathBuf>, cluster: impl Into<String>, node: u64) -> Self {
        Self {
            on_fatal: Arc::new(|_| ()),
            ..Self::new(dir, cluster, node)
        }
    }
}

impl fmt::Debug for Options {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Options")
            .field("dir", &self.dir)
            .field("cluster", &self.cluster)
            .field("node", &self.node)
            .field("block_cache_bytes", &self.block_cache_bytes)
            .field("write_buffers_bytes", &self.write_buffers_bytes)
            .field("recent_bytes_max", &self.recent_bytes_max)
            .field("wal_bytes_max", &self.wal_bytes_max)
            .field("free_bytes_min", &self.free_bytes_min)
            .field("queue_bytes_max", &self.queue_bytes_max)
            .finish_non_exhaustive()
    }
}
