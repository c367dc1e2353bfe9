//! The memory limits of a node's replication and storage layers.

/// Memory limits in bytes. The defaults suit a node with one gigabyte of memory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Memory {
    /// The limit on unanswered commands from this node's clients. Callers check
    /// `Node::commands` before they accept more.
    pub commands: usize,
    /// The limit on commands that peers have forwarded to leaders on this node. Above it, the peers keep
    /// their commands and retry shortly.
    pub parts: usize,
    /// The limit on responses and pages of history, from the time they are read until clients have received them.
    pub responses: usize,
    /// The size of the cache for the newest entries and messages of all open channels.
    pub recent: usize,
    /// The size of the disk write queue above which leaders on this node throttle proposals. Entries from
    /// remote leaders may fill the queue to four times this size.
    pub writes: usize,
    /// The limit on the send queue to each peer. Most of the queued data is shared with other buffers.
    pub peer_queue: usize,
    /// The size of the memtables, which hold rows and entries not yet flushed to SST files. Usage exceeds
    /// this during a flush.
    pub write_buffers: usize,
}

impl Default for Memory {
    fn default() -> Self {
        Memory {
            commands: 128 << 20,
            parts: 128 << 20,
            responses: 64 << 20,
            recent: 64 << 20,
            writes: 32 << 20,
            peer_queue: 64 << 20,
            write_buffers: 96 << 20,
        }
    }
}
