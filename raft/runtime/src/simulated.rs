//! The simulated counterpart of `real`: one thread, a simulated network and seeded randomness.

use std::net;

use tokio::task::JoinHandle;
use uuid::Builder;
use uuid::Uuid;

pub use crate::shaped::TcpListener;
pub use crate::shaped::TcpStream;

use crate::clock;
use crate::sim;
use crate::task::{AnyResult, Work};

/// The number of random bytes in a UUIDv7.
const ID_RANDOM_BYTES: usize = 10;

pub fn random() -> u64 {
    sim::random()
}

pub fn fresh_id() -> Uuid {
    let bytes = [random().to_le_bytes(), random().to_le_bytes()].concat();
    let random = bytes
        .first_chunk::<ID_RANDOM_BYTES>()
        .expect("two numbers have sixteen bytes");
    Builder::from_unix_timestamp_millis(clock::now_ms(), random).into_uuid()
}

/// Runs `work` as an ordinary task, since a simulated disk never blocks.
pub(crate) fn spawn_blocking(work: Work) -> JoinHandle<AnyResult> {
    tokio::spawn(async move { work() })
}

/// Returns `None`: a simulated connection cannot be duplicated.
pub fn duplicate_socket(_: &TcpStream) -> Option<net::TcpStream> {
    None
}

/// Records the exit without performing it, since all simulated nodes share one process.
pub fn end_process(code: i32) {
    sim::report(format!("a node ends itself with exit code {code}"));
}

/// Fails the simulation run, since all of its nodes share one process.
pub fn fatal(reason: &str) {
    panic!("a node exits after a fatal error: {reason}");
}

/// Returns, as if it had failed: all simulated nodes share one process.
pub fn restart() {}
