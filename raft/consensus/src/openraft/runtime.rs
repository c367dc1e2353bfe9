//! The runtime of openraft's tasks: Tokio, with timers aligned to the beat and seeded randomness.

use std::future::Future;
use std::time::Duration;

use accord_runtime::beat::Beat;
use accord_runtime::vital;
use accord_transport::PING_EVERY;
use openraft::AsyncRuntime;
use openraft::Instant as _;
use openraft::impls::TokioRuntime;
use rand::SeedableRng;
use rand::rngs::SmallRng;
use tokio::time::Instant;

/// The time for which openraft batches write completions. Tokio would round it up to a millisecond, which is longer
/// than a write, so this runtime skips the wait.
const GATHER: Duration = Duration::from_micros(1);

/// In the simulation, election timeouts come from the seed.
#[derive(Debug)]
pub struct Runtime(TokioRuntime);

impl AsyncRuntime for Runtime {
    type JoinError = <TokioRuntime as AsyncRuntime>::JoinError;
    type JoinHandle<T: Send + 'static> = <TokioRuntime as AsyncRuntime>::JoinHandle<T>;
    type Sleep = <TokioRuntime as AsyncRuntime>::Sleep;
    type Instant = <TokioRuntime as AsyncRuntime>::Instant;
    type TimeoutError = <TokioRuntime as AsyncRuntime>::TimeoutError;
    type Timeout<R, T: Future<Output = R> + Send> = <TokioRuntime as AsyncRuntime>::Timeout<R, T>;
    type ThreadLocalRng = SmallRng;
    type Mpsc = <TokioRuntime as AsyncRuntime>::Mpsc;
    type Watch = <TokioRuntime as AsyncRuntime>::Watch;
    type Oneshot = <TokioRuntime as AsyncRuntime>::Oneshot;
    type Mutex<T: Send + 'static> = <TokioRuntime as AsyncRuntime>::Mutex<T>;

    fn spawn<T>(future: T) -> Self::JoinHandle<T::Output>
    where
        T: Future + Send + 'static,
        T::Output: Send + 'static,
    {
        TokioRuntime::spawn(vital::task("consensus", future))
    }

    fn sleep(duration: Duration) -> Self::Sleep {
        TokioRuntime::sleep(duration)
    }

    fn sleep_until(deadline: Self::Instant) -> Self::Sleep {
        tokio::time::sleep_until(aligned(deadline))
    }

    fn timeout<R, F: Future<Output = R> + Send>(
        duration: Duration,
        future: F,
    ) -> Self::Timeout<R, F> {
        TokioRuntime::timeout(duration, future)
    }

    /// openraft's heartbeat and election timers use this.
    fn timeout_at<R, F: Future<Output = R> + Send>(
        deadline: Self::Instant,
        future: F,
    ) -> Self::Timeout<R, F> {
        tokio::time::timeout_at(aligned(deadline), future)
    }

    fn is_panic(join_error: &Self::JoinError) -> bool {
        TokioRuntime::is_panic(join_error)
    }

    fn thread_rng() -> Self::ThreadLocalRng {
        SmallRng::seed_from_u64(accord_runtime::random())
    }

    fn new(threads: usize) -> Self {
        Runtime(TokioRuntime::new(threads))
    }

    fn block_on<F: Future<Output = T>, T>(&mut self, future: F) -> T {
        self.0.block_on(future)
    }
}

fn aligned(deadline: <Runtime as AsyncRuntime>::Instant) -> Instant {
    let left = deadline - <Runtime as AsyncRuntime>::Instant::now();
    let now = Instant::now();
    Beat::process_wide().map_or(now + left, |beat| wake_at(beat, now, left))
}

/// Returns the end of a wait. A long wait ends with the node's other periodic work, up to one [`PING_EVERY`] late.
/// Both timeouts for heartbeats allow for that: hibernation's `silence`, and the lease of openraft's followers.
fn wake_at(beat: Beat, now: Instant, left: Duration) -> Instant {
    if left <= GATHER {
        // Tokio rounds up to the next millisecond, even if the moment has passed by then.
        beat.start()
    } else if left > PING_EVERY {
        beat.next(PING_EVERY, now + left)
    } else {
        now + left
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn long_sleeps_end_on_a_beat_and_the_shortest_at_once() {
        let start = Instant::now();
        let now = start + Duration::from_millis(5);
        let wake_at = |left| wake_at(Beat::new(start), now, left);
        assert_eq!(wake_at(Duration::from_micros(1)), start);
        let short = Duration::from_millis(50);
        assert_eq!(wake_at(short), now + short);
        assert_eq!(wake_at(Duration::from_millis(400)), start + PING_EVERY * 2);
    }
}
