//! Fair shares of a node's resources: first between servers, then between the users of a server (docs/adr/0049).
//!
//! [`Ledger`] holds the rules, and has no I/O. [`Pool`] adds a lock, waiting, and permits that release on drop.

mod ledger;
mod pool;

use std::hash::BuildHasher as _;
use std::hash::BuildHasherDefault;
use std::hash::DefaultHasher;
use std::hash::Hash;

pub use ledger::Ledger;
pub use ledger::Ticket;
pub use ledger::capacity_for_one_user;
pub use pool::Permit;
pub use pool::Pool;
pub use pool::PoolUsage;

/// The server and the user that a resource is charged to. Both are hashes, because every joined channel stores a
/// share. A collision would only merge two shares.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Share {
    server: u64,
    user: u64,
}

impl Share {
    /// Returns a server's share for work that has no known user. All work outside any server counts as one more
    /// server.
    #[must_use]
    pub fn of_server(server: Option<&[u8; 16]>) -> Share {
        Share {
            server: server.map_or(0, hash),
            user: 0,
        }
    }

    /// Returns the share of a user in the same server. `user` is a name, or the address of an anonymous client.
    #[must_use]
    pub fn with_user(self, user: impl Hash) -> Share {
        Share {
            user: hash(user),
            ..self
        }
    }
}

/// The hash is the same in every process, so that a simulation repeats.
fn hash(value: impl Hash) -> u64 {
    BuildHasherDefault::<DefaultHasher>::default().hash_one(value)
}
