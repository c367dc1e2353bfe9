//! The runtime that openraft's tasks run on: tokio's, with other sleeps and dice.

use std::future::Future;
use std::time::Duration;

use accord_runtime::beat::Beat;
use accord_runtime::beat::WHEEL_SLOT;
use accord_runtime::vital;
use accord_transport::PING_EVERY;
use openraft::AsyncRuntime;
use openraft::Instant as _;
use openraft::impls::TokioRuntime;
use rand::SeedableRng;
use rand::rngs::SmallRng;
use tokio::time::Instant;

/// openraft lets news of writes that have ended gather for so long. tokio makes a millisecond of it, several
/// times the write itself, so it is no time here.
const GATHER: Duration = Duration::from_micros(1);

/// tokio's runtime; election timeouts come from the simulation's seed where there is one.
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

    /// Only openraft's clock, which ticks a few times a second, and its wait for more writes end like this.
    fn sleep_until(deadline: Self::Instant) -> Self::Sleep {
        let Some(beat) = Beat::process_wide() else {
            return TokioRuntime::sleep_until(deadline);
        };
        let left = deadline - Self::Instant::now();
        tokio::time::sleep_until(wake_at(beat, Instant::now(), left))
    }

    fn timeout<R, F: Future<Output = R> + Send>(
        duration: Duration,
        future: F,
    ) -> Self::Timeout<R, F> {
        TokioRuntime::timeout(duration, future)
    }

    fn timeout_at<R, F: Future<Output = R> + Send>(
        deadline: Self::Instant,
        future: F,
    ) -> Self::Timeout<R, F> {
        TokioRuntime::timeout_at(deadline, future)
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

/// When a sleep of this length ends: a long one with the rest of a node's periodic work, up to one
/// [`PING_EVERY`] late. (Both timers for heartbeats allow for that: `silence` in `hibernation::sweep`, and
/// openraft's followers, which wait for three times the time of an election.)
fn wake_at(beat: Beat, now: Instant, left: Duration) -> Instant {
    if left <= GATHER {
        // tokio rounds up to the next millisecond, even if the moment has passed by then.
        beat.start()
    } else if left > WHEEL_SLOT {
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
