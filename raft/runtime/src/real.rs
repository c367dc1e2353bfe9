//! The edges as the product has them.

use std::net;
use std::os::fd::AsFd;

use tokio::sync::mpsc;
use tokio::task::JoinHandle;
use uuid::Uuid;

pub use tokio::net::TcpListener;
pub use tokio::net::TcpStream;

/// Any number, for the salt of sessions and for jitter.
pub fn random() -> u64 {
    rand::random()
}

/// An id that nobody else has, roughly in order of time.
pub fn fresh_id() -> Uuid {
    Uuid::now_v7()
}

/// Runs `work` where it may wait for a disk.
pub fn blocking<R: Send + 'static>(work: impl FnOnce() -> R + Send + 'static) -> JoinHandle<R> {
    tokio::task::spawn_blocking(work)
}

/// Sends what `items` yields, each of which may have to come from a disk, until nobody receives it.
pub fn feed<T: Send + 'static>(
    sender: mpsc::Sender<T>,
    items: impl Iterator<Item = T> + Send + 'static,
) {
    tokio::task::spawn_blocking(move || {
        for item in items {
            if sender.blocking_send(item).is_err() {
                return;
            }
        }
    });
}

/// Another way to write to a connection; it never waits, since it shares tokio's non-blocking socket. None if
/// there are no file descriptors left.
pub fn second_writer(stream: &TcpStream) -> Option<net::TcpStream> {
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
