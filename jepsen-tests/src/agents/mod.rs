//! A model server that fails on demand: chat completions over real HTTP on loopback.
//!
//! Agents of the nodes under test are pointed at it. What it does with a call is decided by the
//! command itself, or by a seed, so that a test and a replay know what comes; what it was asked it
//! keeps in a ledger by idempotency key, since at-least-once is what it is promised.
//!
//! [`tally`] is a separate server, for the workload with a serial agent.

mod behaviour;
mod dialect;
mod endpoint;
pub mod http;
pub mod tally;

pub use behaviour::{Behaviour, Script};
pub use dialect::Dialect;
pub use endpoint::{Asked, Endpoint};
