//! Divides a node's memory among its buffers and caches.
//!
//! Each component enforces its own limit. This module sizes the limits so that they fit together. The table
//! shows them for 1 GiB, and they scale down proportionally.
//!
//! | MiB | use | at the limit |
//! |---|---|---|
//! | 128 | unacknowledged messages from this node's clients | the node stops reading sockets and request bodies |
//! | 128 | messages that peers forwarded to leaders on this node | the peers keep them and retry |
//! | 64 | responses and history pages that clients have not read yet | new ones wait or are rejected |
//! | 64 | the tails of channels with sockets on this node | slow sockets are served from storage |
//! | 64 | the newest log entries of open channels | entries are read from storage |
//! | 32 | the disk write queue (128 for entries from remote leaders) | leaders throttle; entries are rejected |
//! | 64 | the send queue of each slow peer | the peer catches up from the log |
//! | 96 | memtables | they are flushed to SST files |
//! | 64 | the block cache (`storage.block_cache_bytes`) | blocks are evicted |
//!
//! The remainder covers the program itself, the directory's cached rows, allocator overhead, and idle sockets and their joined channels.
//! It also determines the limits on sockets and joins.

mod limit;

use accord_raft::Memory;

/// The most memory that buffers and caches are sized for by default. Larger buffers do not improve service,
/// and hold more in-flight work that a crash would lose.
const DEFAULT_BYTES_MAX: usize = 1 << 30;
/// The memory used by an idle socket, including kernel memory.
const SOCKET_BYTES: usize = 10_000;

/// The memory used by one joined channel, including the user's presence on three nodes.
const JOIN_BYTES: usize = 300;

/// The memory limit of each component, in bytes unless noted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct MemoryLimits {
    pub store: Memory,
    pub block_cache: usize,
    /// The limit on the tails of channels that have sockets.
    pub tails: usize,
    /// The maximum number of sockets.
    pub sockets: usize,
    /// The maximum number of joined channels across all multiplexed sockets.
    pub joins: usize,
}

impl MemoryLimits {
    /// Returns the default limits when `nodes_here` nodes share this container or machine.
    pub fn default_for_nodes(nodes_here: usize) -> MemoryLimits {
        let bytes = usize::try_from(limit::of_process()).unwrap_or(usize::MAX) / nodes_here.max(1);
        MemoryLimits {
            sockets: MemoryLimits::of(bytes).sockets,
            joins: MemoryLimits::of(bytes).joins,
            ..MemoryLimits::of(bytes.min(DEFAULT_BYTES_MAX))
        }
    }

    /// Returns the limits for a node with `bytes` of memory.
    pub fn of(bytes: usize) -> MemoryLimits {
        let unit = bytes / 32;
        let default_for_nodes = Memory::default();
        MemoryLimits {
            store: Memory {
                commands: 4 * unit,
                parts: 4 * unit,
                responses: 2 * unit,
                recent: 2 * unit,
                // Cap the write queue and the memtables, because larger ones only make disk I/O burstier.
                writes: unit.min(default_for_nodes.writes),
                peer_queue: 2 * unit,
                write_buffers: (3 * unit).min(default_for_nodes.write_buffers),
            },
            block_cache: 2 * unit,
            tails: 2 * unit,
            sockets: 4 * unit / SOCKET_BYTES,
            joins: 2 * unit / JOIN_BYTES,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_gigabyte_is_what_the_table_says() {
        let shares = MemoryLimits::of(1 << 30);
        assert_eq!(shares.store, Memory::default());
        let mebibytes =
            [shares.block_cache, shares.tails, shares.store.responses].map(|it| it >> 20);
        assert_eq!(mebibytes, [64, 64, 64]);
    }

    #[test]
    fn all_of_it_fits() {
        for bytes in [64 << 20, 256 << 20, 1 << 30, 1 << 40] {
            let shares = MemoryLimits::of(bytes);
            let Memory {
                commands,
                parts,
                responses,
                recent,
                writes,
                write_buffers,
                // The same bytes, mostly.
                peer_queue: _,
            } = shares.store;
            let store = commands + parts + recent + 4 * writes + write_buffers;
            let sockets = shares.sockets * SOCKET_BYTES;
            let all = store + shares.block_cache + shares.tails + responses + sockets;
            assert!(all <= bytes / 8 * 7, "{all} of {bytes}");
        }
    }
}
