//! How the memory that a node may have is shared out.
//!
//! Everything that grows with use has a bound elsewhere, one by one; here they are made to fit together. With
//! a gigabyte they are as follows, and with less each is smaller by as much:
//!
//! | MiB | what | when it is used up |
//! |---|---|---|
//! | 128 | messages of this node's clients that are not acknowledged | clients' sockets and bodies are not read on |
//! | 128 | messages that other nodes sent to leaders here | those nodes keep them and ask again |
//! | 64 | answers and pages of history that clients have yet to read | the next ones wait, or are refused |
//! | 64 | the newest messages of channels that have sockets here | slow sockets are served from storage |
//! | 64 | the newest log entries of open channels | they are read from storage |
//! | 32 | what waits for the disk; 128 of what other leaders decide | leaders hold back; entries are refused |
//! | 64 | what waits for another node, for each that is slow | it has to catch up from the log |
//! | 96 | rows that are not in tables yet | tables are written |
//! | 64 | blocks of tables (`storage.block_cache_bytes`) | they are read again |
//!
//! What is left is for the program itself, for idle sockets and their channels, whose numbers are bounded by it, and
//! for what an allocator cannot use.

mod limit;

use accord_raft::Memory;

/// More is taken only if the configuration says so: it makes a node hold more that is lost with it, and serve
/// nobody better.
const USUAL_MAX: usize = 1 << 30;
/// Of an idle socket, here and in the kernel.
const SOCKET_BYTES: usize = 10_000;

/// Of a channel that a socket has joined, with its user's presence on three nodes.
const JOIN_BYTES: usize = 300;

/// Bytes for each purpose.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Shares {
    pub store: Memory,
    pub block_cache: usize,
    /// The newest messages of channels with sockets.
    pub tails: usize,
    /// What clients have asked for and not read yet.
    pub answers: usize,
    /// How many sockets the memory allows.
    pub sockets: usize,
    /// How many channels all sockets of many channels may have joined together.
    pub joins: usize,
}

impl Shares {
    /// Of one of so many nodes that share what this process's container or machine has.
    pub fn usual(nodes_here: usize) -> Shares {
        let bytes = usize::try_from(limit::of_process()).unwrap_or(usize::MAX) / nodes_here.max(1);
        Shares {
            sockets: Shares::of(bytes).sockets,
            joins: Shares::of(bytes).joins,
            ..Shares::of(bytes.min(USUAL_MAX))
        }
    }

    /// Of a node that may have `bytes`.
    pub fn of(bytes: usize) -> Shares {
        let unit = bytes / 32;
        let usual = Memory::default();
        Shares {
            store: Memory {
                commands: 4 * unit,
                parts: 4 * unit,
                recent: 2 * unit,
                // More of these two would only make the disk's work come in larger heaps.
                writes: unit.min(usual.writes),
                peer_queue: 2 * unit,
                write_buffers: (3 * unit).min(usual.write_buffers),
            },
            block_cache: 2 * unit,
            tails: 2 * unit,
            answers: 2 * unit,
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
        let shares = Shares::of(1 << 30);
        assert_eq!(shares.store, Memory::default());
        let mebibytes = [shares.block_cache, shares.tails, shares.answers].map(|it| it >> 20);
        assert_eq!(mebibytes, [64, 64, 64]);
    }

    #[test]
    fn all_of_it_fits() {
        for bytes in [64 << 20, 256 << 20, 1 << 30, 1 << 40] {
            let shares = Shares::of(bytes);
            let Memory {
                commands,
                parts,
                recent,
                writes,
                write_buffers,
                // The same bytes, mostly.
                peer_queue: _,
            } = shares.store;
            let store = commands + parts + recent + 4 * writes + write_buffers;
            let sockets = shares.sockets * SOCKET_BYTES;
            let all = store + shares.block_cache + shares.tails + shares.answers + sockets;
            assert!(all <= bytes / 8 * 7, "{all} of {bytes}");
        }
    }
}
