//! The node's resources for clients that servers and users share fairly (docs/adr/0049). The cluster owns the others:
//! see [`Node::pools`](accord_raft::Node::pools).

use std::sync::Arc;

use accord_raft::Pool;
use accord_raft::PoolUsage;
use accord_raft::capacity_for_one_user;

use crate::config::memory::MemoryLimits;

/// The number of reads that start in one pass of the scheduler, for each of its threads. A page of history or a batch
/// of joins takes up to a millisecond, so they delay each step of another request by a few milliseconds at most.
const READS_PER_THREAD: usize = 4;
/// The number of joins in flight, for each thread. Their responses from peers arrive together, and delay other tasks.
const JOINS_PER_THREAD: usize = 128;
/// The number of changes to the directory that this node has in flight. Every node applies them one after another,
/// and a check of rights may have to wait for that.
const DIRECTORY_WRITES_MAX: usize = 128;
/// The number of read marks that wait in HTTP requests, or for a check that asks other nodes.
const MARKS_MAX: usize = 1_024;
/// The number of event streams that one user can open: half of the limit on HTTP connections.
const EVENT_STREAMS_MAX: usize = 2_048;

pub struct Pools {
    /// Paces TLS handshakes, reads, upgrades to a WebSocket, joins, and the pages of replays.
    pub reads: Arc<Pool>,
    /// The running joins of multiplexed sockets.
    pub joins: Arc<Pool>,
    /// The channels that multiplexed sockets have joined, or watch for unread counts.
    pub joined: Arc<Pool>,
    pub event_streams: Arc<Pool>,
    pub directory_writes: Arc<Pool>,
    pub marks: Arc<Pool>,
    /// The bytes of large request bodies. They count as commands too, and this pool keeps slow uploads from taking all
    /// the memory for those.
    pub uploads: Arc<Pool>,
}

impl Pools {
    pub fn new(memory: &MemoryLimits, threads: usize) -> Pools {
        Pools {
            reads: Pool::new(READS_PER_THREAD * threads),
            joins: Pool::new(JOINS_PER_THREAD * threads),
            joined: Pool::new(memory.joins),
            event_streams: Pool::new(capacity_for_one_user(EVENT_STREAMS_MAX)),
            directory_writes: Pool::new(DIRECTORY_WRITES_MAX),
            marks: Pool::new(MARKS_MAX),
            uploads: Pool::new(memory.store.commands / 2),
        }
    }

    /// Returns the usage of each pool, by name.
    pub fn usage(&self) -> impl Iterator<Item = (&'static str, PoolUsage)> {
        let pools = [
            ("reads", &self.reads),
            ("joins", &self.joins),
            ("joined", &self.joined),
            ("event_streams", &self.event_streams),
            ("directory_writes", &self.directory_writes),
            ("marks", &self.marks),
            ("uploads", &self.uploads),
        ];
        pools.into_iter().map(|(name, pool)| (name, pool.usage()))
    }
}
