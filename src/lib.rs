//! The Accord node and its command line.
//!
//! A module may use only the modules below it in this list (docs/adr/0036):
//!
//! | module | job |
//! |---|---|
//! | `cli` | the command line; `accord_cli` has the client commands |
//! | `server` | startup and shutdown, listeners, the router and its middleware |
//! | `api`, `socket` | REST and WebSocket handlers; neither uses the other |
//! | `ops` | operations that the handlers share, and the node's shared state |
//! | `protocol` | paths, frames and problems as clients see them |
//! | `access` | authentication, rights, rate limits, the audit log |
//! | `delivery` | fan-out of committed messages to connections |
//! | `presence` | the users who are connected to a channel, and their display names |
//! | `agents` | the executor of agent jobs |
//! | `telemetry` | logging and counters |
//! | `parse` | ids, JSON objects and query strings |
//!
//! `config` and `net` come from `accord_common`.
//! Consensus and storage are separate crates, which this one uses only through `accord_raft`.

mod access;
mod agents;
mod api;
pub mod cli;
mod delivery;
#[cfg(any(test, feature = "fuzzing"))]
#[doc(hidden)]
pub mod fuzzing;
mod json;
mod ops;
mod parse;
mod presence;
mod protocol;
mod server;
mod socket;
mod telemetry;

use accord_common::{config, net};

/// The delivery hot path, exported for `benches/edge` and `tests/costs`. Not a stable API.
#[doc(hidden)]
pub mod hot_path {
    pub use crate::delivery::websocket::encode_frames;
    pub use crate::socket::wire::Wire;

    pub fn frames(batch: &accord_raft::machine::Committed) -> Vec<bytes::Bytes> {
        crate::delivery::encode::frames(batch, &crate::presence::DisplayNames::default())
    }
}
