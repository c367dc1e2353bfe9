//! Tells sockets and event streams when to close: gradually while the node drains, and together when it stops.
//!
//! Each connection belongs to one of [`BATCHES`] batches, and waits only for that batch's signal. It therefore
//! needs no timer of its own, and a step of the drain wakes only the connections that it closes.

use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use tokio::sync::watch;
use tokio::time::Instant;

/// The number of steps of a drain. With 50,000 sockets, a step closes about 200.
const BATCHES: usize = 256;
/// The distance between the batches of consecutive connections. It is odd and near `BATCHES` divided by the golden
/// ratio, so that any number of connections is spread evenly.
const STRIDE: usize = 159;

#[derive(Debug)]
pub struct CloseSignals {
    batches: Vec<watch::Sender<bool>>,
    subscribed: AtomicUsize,
}

impl CloseSignals {
    pub fn new() -> CloseSignals {
        CloseSignals {
            batches: (0..BATCHES).map(|_| watch::Sender::new(false)).collect(),
            subscribed: AtomicUsize::new(0),
        }
    }

    /// Returns the signal for a new connection. It is true once the connection should close.
    pub fn subscribe(&self) -> watch::Receiver<bool> {
        let number = self.subscribed.fetch_add(1, Relaxed);
        self.batches[number.wrapping_mul(STRIDE) % BATCHES].subscribe()
    }

    /// Closes all connections within `time`. None closes in its first fifth, in which load balancers notice that the
    /// node is not ready.
    pub async fn close_gradually(&self, time: Duration) {
        let grace = time / 5;
        let (mut due, step) = (Instant::now() + grace, (time - grace) / BATCHES as u32);
        for batch in &self.batches {
            tokio::time::sleep_until(due).await;
            batch.send_replace(true);
            due += step;
        }
    }

    pub fn close_all(&self) {
        for batch in &self.batches {
            batch.send_replace(true);
        }
    }

    /// Lets connections stay open again.
    pub fn reset(&self) {
        for batch in &self.batches {
            batch.send_if_modified(std::mem::take);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn connections_close_evenly_after_a_fifth_of_the_time() {
        let signals = CloseSignals::new();
        let connections: Vec<_> = (0..20).map(|_| signals.subscribe()).collect();
        let closed = || connections.iter().filter(|it| *it.borrow()).count();
        let began = Instant::now();
        let observe = async {
            for (ms, expected) in [
                (1_999, 0),
                (4_000, 5),
                (6_000, 10),
                (8_000, 15),
                (9_999, 20),
            ] {
                tokio::time::sleep_until(began + Duration::from_millis(ms)).await;
                let tolerance = usize::from(expected % 20 != 0);
                assert!(
                    closed().abs_diff(expected) <= tolerance,
                    "{} at {ms} ms",
                    closed()
                );
            }
        };
        tokio::join!(signals.close_gradually(Duration::from_secs(10)), observe);
        signals.reset();
        assert_eq!(closed(), 0);
    }
}
