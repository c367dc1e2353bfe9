//! Turns to open replicas: few at a time, and a line that is no longer than a client's patience.
//!
//! Without a bound on the line a node that is asked for more sleeping channels than it can open works
//! only for clients that have given up, and its followers' answers come so late that their leaders turn
//! to openraft, which costs several times as much (measured: at 2,000 wakings a second on two cores,
//! 1,800 are possible, and after half a minute none).

use std::sync::atomic::AtomicU64;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering;
use std::time::Duration;

use tokio::sync::Semaphore;
use tokio::sync::SemaphorePermit;
use tokio::time::Instant;

/// Replicas that are opened at the same time for clients, and as many again for other nodes: each reads
/// its state from the store.
const AT_ONCE_MAX: usize = 64;
/// With so many in line, clients that ask for another sleeping channel are refused. Two cores open them
/// in about two seconds, half of the time that a request may take. Peers are not refused: what they ask
/// for has been begun elsewhere, and an election fails if a voter takes too long to open; so they do
/// not stand in this line either.
const IN_LINE_MAX: usize = 4_096;

/// The same if the request that had the last turn has waited for longer than this: its client has a second left.
const WAIT_MAX: Duration = Duration::from_secs(3);

pub(crate) struct Openings {
    turns: Semaphore,
    /// Of replicas that other nodes wait for.
    turns_at_once: Semaphore,
    in_line: AtomicUsize,
    in_line_max: usize,
    /// How long the last one waited in line, in milliseconds.
    waited_ms: AtomicU64,
}

impl Openings {
    pub(crate) fn new() -> Self {
        Openings::with(AT_ONCE_MAX, IN_LINE_MAX)
    }

    fn with(at_once_max: usize, in_line_max: usize) -> Self {
        Openings {
            turns: Semaphore::new(at_once_max),
            turns_at_once: Semaphore::new(at_once_max),
            in_line: AtomicUsize::new(0),
            in_line_max,
            waited_ms: AtomicU64::new(0),
        }
    }

    /// Waits for a turn. `wanted` resolves when another node waits for the replica.
    pub(crate) async fn turn(&self, wanted: impl Future<Output = ()>) -> SemaphorePermit<'_> {
        self.in_line.fetch_add(1, Ordering::Relaxed);
        let place = WaitingGuard(&self.in_line);
        let since = Instant::now();
        let turn = tokio::select! {
            biased;
            () = wanted => {
                drop(place);
                self.turns_at_once.acquire().await
            }
            turn = self.turns.acquire() => {
                let waited_ms = u64::try_from(since.elapsed().as_millis()).unwrap_or(u64::MAX);
                self.waited_ms.store(waited_ms, Ordering::Relaxed);
                turn
            }
        };
        turn.expect("nobody closes the semaphores")
    }

    /// Whether so many wait that a client had better ask again later, or elsewhere.
    pub(crate) fn are_overloaded(&self) -> bool {
        let in_line = self.in_line.load(Ordering::Relaxed);
        let waited = Duration::from_millis(self.waited_ms.load(Ordering::Relaxed));
        in_line >= self.in_line_max || (in_line > 0 && waited > WAIT_MAX)
    }
}

/// Ends with the wait, also if that is given up.
struct WaitingGuard<'a>(&'a AtomicUsize);

impl Drop for WaitingGuard<'_> {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use std::future::pending;
    use std::future::ready;

    use futures_util::FutureExt;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_line_that_moves_too_slowly_is_overloaded() {
        let openings = Openings::with(1, 9);
        let first = openings.turn(pending()).await;
        let mut one = Box::pin(openings.turn(pending()));
        let mut two = Box::pin(openings.turn(pending()));
        assert!(one.as_mut().now_or_never().is_none() && two.as_mut().now_or_never().is_none());
        tokio::time::advance(WAIT_MAX + Duration::from_millis(1)).await;
        assert!(
            !openings.are_overloaded(),
            "nobody has had to wait for long yet"
        );
        drop(first);
        let one = one.await;
        assert!(openings.are_overloaded());
        drop(one);
        let _two = two.await;
        assert!(!openings.are_overloaded(), "nobody waits");
    }

    #[tokio::test]
    async fn only_those_who_wait_are_in_line() {
        let openings = Openings::with(1, 2);
        let first = openings.turn(pending()).await;
        assert!(!openings.are_overloaded());
        let mut one = Box::pin(openings.turn(pending()));
        let mut two = Box::pin(openings.turn(pending()));
        assert!(one.as_mut().now_or_never().is_none() && two.as_mut().now_or_never().is_none());
        assert!(openings.are_overloaded());
        let peers = openings.turn(ready(())).now_or_never();
        assert!(peers.is_some(), "what another node waits for has its turn");
        drop(two);
        assert!(
            !openings.are_overloaded(),
            "a caller that gives up is not in line"
        );
        drop(first);
        let _second = one.await;
        assert_eq!(openings.in_line.load(Ordering::Relaxed), 0);
    }
}
