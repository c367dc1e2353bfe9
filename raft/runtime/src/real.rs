//! The production implementation of sockets, randomness, blocking work and process exit.

use std::net;
use std::os::fd::AsFd;

use tokio::task::JoinHandle;
use uuid::Uuid;

pub use tokio::net::TcpListener;
pub use tokio::net::TcpStream;

use crate::task::{AnyResult, Work};

/// Returns a random number, for session salts and jitter.
pub fn random() -> u64 {
    rand::random()
}

/// Returns a unique id that is roughly ordered by time (UUIDv7).
pub fn fresh_id() -> Uuid {
    Uuid::now_v7()
}

pub(crate) fn spawn_blocking(work: Work) -> JoinHandle<AnyResult> {
    tokio::task::spawn_blocking(work)
}

/// Duplicates the socket for direct writes. They never block, since the handle shares Tokio's non-blocking
/// socket. Returns `None` if no file descriptor is available.
pub fn duplicate_socket(stream: &TcpStream) -> Option<net::TcpStream> {
    let descriptor = stream.as_fd().try_clone_to_owned();
    descriptor.ok().map(net::TcpStream::from)
}

pub fn end_process(code: i32) {
    crate::exit(code);
}

/// Exits after a failure of the store or of a vital task. The caller has logged the reason.
pub fn fatal(_reason: &str) {
    crate::exit(crate::EXIT_CODE_FATAL);
}
