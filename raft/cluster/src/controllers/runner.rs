//! Runs the controllers: wakeups, pacing, backoff, metrics and shutdown.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::Mutex;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering;
use std::time::Duration;

use accord_runtime::beat::Beat;
use accord_runtime::lock::lock;
use accord_runtime::pause;
use accord_runtime::vital;
use tokio::sync::watch;
use tokio::task::AbortHandle;
use tokio::time::Instant;

use crate::api::ControllerStats;
use crate::api::ReadError;
use crate::context::Context;

/// The number of consecutive failures from which each is logged as a warning. Elections and restarts cause fewer.
const FAILURES_BEFORE_WARNING: u32 = 5;

/// A background task that works in steps. A step compares the desired state with the actual one, so it can be
/// repeated, and it can be cancelled at any `await` when the node stops. A panic ends the process.
pub trait Controller: Send + 'static {
    /// The name in logs and metrics.
    const NAME: &'static str;
    /// The pause after each step, which merges a burst of events.
    const PAUSE: Duration = Duration::ZERO;
    /// The bounds of the exponential backoff after a failed step. An event shortens it to the minimum.
    const BACKOFF_MIN: Duration = Duration::from_millis(250);
    const BACKOFF_MAX: Duration = Duration::from_secs(10);

    /// Does a bounded amount of work. The first step runs at once.
    fn step(&mut self) -> impl Future<Output = Result<Next, ReadError>> + Send;

    /// Waits for an event that needs a step. It must lose nothing when it is cancelled.
    fn event(&mut self) -> impl Future<Output = ()> + Send {
        std::future::pending()
    }
}

/// The time of the next step, unless an event comes first.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Next {
    Now,
    At(Instant),
    /// A beat in about this time. Periodic work uses beats, so that an idle node wakes up rarely.
    Beat(Duration),
    Event,
    /// The controller has finished for good.
    Never,
}

impl Next {
    pub fn after(delay: Duration) -> Next {
        Next::At(Instant::now() + delay)
    }
}

/// Waits for a new value. If the sender is gone, the node is stopping, and no further event comes.
pub async fn changed<T>(receiver: &mut watch::Receiver<T>) {
    if receiver.changed().await.is_err() {
        std::future::pending::<()>().await;
    }
}

pub(crate) struct Runner {
    ctx: Arc<Context>,
    counters: Mutex<BTreeMap<&'static str, Arc<Counters>>>,
}

#[derive(Default)]
struct Counters {
    steps: AtomicU64,
    failures: AtomicU64,
}

impl Runner {
    pub(crate) fn new(ctx: &Arc<Context>) -> Runner {
        Runner {
            ctx: Arc::clone(ctx),
            counters: Mutex::default(),
        }
    }

    /// Runs a controller until the node stops.
    pub(crate) fn spawn(&self, controller: impl Controller) {
        self.spawn_when(std::future::ready(controller));
    }

    /// Like [`Runner::spawn`], for a controller that first waits for its preconditions.
    pub(crate) fn spawn_when<C: Controller>(
        &self,
        start: impl Future<Output = C> + Send + 'static,
    ) -> AbortHandle {
        let (ctx, counters) = (Arc::clone(&self.ctx), Arc::<Counters>::default());
        let replaced = lock(&self.counters).insert(C::NAME, Arc::clone(&counters));
        assert!(replaced.is_none(), "two controllers are named {}", C::NAME);
        tokio::spawn(vital::task(C::NAME, async move {
            let running = async { run(start.await, ctx.beat(), &counters).await };
            ctx.until_stopping(running).await;
        }))
        .abort_handle()
    }

    pub(crate) fn stats(&self) -> Vec<ControllerStats> {
        let counters = lock(&self.counters);
        let stats = counters.iter().map(|(name, counters)| ControllerStats {
            name,
            steps: counters.steps.load(Ordering::Relaxed),
            failures: counters.failures.load(Ordering::Relaxed),
        });
        stats.collect()
    }
}

async fn run<C: Controller>(mut controller: C, beat: Beat, counters: &Counters) {
    let (mut failures, mut backoff) = (0_u32, C::BACKOFF_MIN);
    loop {
        let result = controller.step().await;
        counters.steps.fetch_add(1, Ordering::Relaxed);
        match result {
            Ok(Next::Never) => return,
            Ok(next) => {
                (failures, backoff) = (0, C::BACKOFF_MIN);
                if !C::PAUSE.is_zero() {
                    pause(C::PAUSE).await;
                }
                wait(&mut controller, beat, next).await;
            }
            Err(error) => {
                counters.failures.fetch_add(1, Ordering::Relaxed);
                failures = failures.saturating_add(1);
                log_failure(C::NAME, failures, &error);
                let retry = Next::after(backoff);
                pause(C::BACKOFF_MIN).await;
                backoff = match wait(&mut controller, beat, retry).await {
                    Wakeup::Event => C::BACKOFF_MIN,
                    Wakeup::Time => C::BACKOFF_MAX.min(backoff.saturating_mul(2)),
                };
            }
        }
    }
}

enum Wakeup {
    Event,
    Time,
}

async fn wait(controller: &mut impl Controller, beat: Beat, next: Next) -> Wakeup {
    let time = async {
        match next {
            Next::Now => tokio::task::yield_now().await,
            Next::At(time) => tokio::time::sleep_until(time).await,
            Next::Beat(length) => {
                tokio::time::sleep_until(beat.next(length, Instant::now() + length / 2)).await;
            }
            Next::Event | Next::Never => std::future::pending().await,
        }
    };
    tokio::select! {
        biased;
        () = controller.event() => Wakeup::Event,
        () = time => Wakeup::Time,
    }
}

fn log_failure(controller: &str, failures: u32, error: &ReadError) {
    match failures >= FAILURES_BEFORE_WARNING {
        true => {
            tracing::warn!(controller, failures, %error, "background work keeps failing, and will be retried")
        }
        false => tracing::debug!(controller, failures, %error, "background work failed"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the scripted results in turn, and has events at the given times.
    struct Scripted {
        began: Instant,
        results: Vec<Result<Next, ReadError>>,
        events_ms: Vec<u64>,
        steps_ms: Arc<Mutex<Vec<u128>>>,
    }

    impl Controller for Scripted {
        const NAME: &'static str = stringify!(scripted);
        const PAUSE: Duration = Duration::from_millis(10);
        const BACKOFF_MIN: Duration = Duration::from_millis(100);
        const BACKOFF_MAX: Duration = Duration::from_millis(400);

        async fn step(&mut self) -> Result<Next, ReadError> {
            lock(&self.steps_ms).push(self.began.elapsed().as_millis());
            self.results.remove(0)
        }

        async fn event(&mut self) {
            let Some(ms) = self.events_ms.first() else {
                return std::future::pending().await;
            };
            tokio::time::sleep_until(self.began + Duration::from_millis(*ms)).await;
            self.events_ms.remove(0);
        }
    }

    /// Returns the time of each step, and the number of failures.
    async fn play(results: &[Result<Next, ReadError>], events_ms: &[u64]) -> (Vec<u128>, u64) {
        let (began, steps_ms, counters) = (Instant::now(), Arc::default(), Counters::default());
        let controller = Scripted {
            began,
            results: [results, &[Ok(Next::Never)]].concat(),
            events_ms: events_ms.to_vec(),
            steps_ms: Arc::clone(&steps_ms),
        };
        run(controller, Beat::new(began), &counters).await;
        let steps_ms = lock(&steps_ms).clone();
        assert_eq!(counters.steps.into_inner(), steps_ms.len() as u64);
        (steps_ms, counters.failures.into_inner())
    }

    const FAILED: Result<Next, ReadError> = Err(ReadError::NoLeader);

    #[tokio::test(start_paused = true)]
    async fn the_backoff_doubles_up_to_its_limit_and_a_success_resets_it() {
        let results = [FAILED, FAILED, FAILED, FAILED, Ok(Next::Now), FAILED];
        let steps_ms = vec![0, 100, 300, 700, 1_100, 1_110, 1_210];
        assert_eq!(play(&results, &[]).await, (steps_ms, 5));
    }

    #[tokio::test(start_paused = true)]
    async fn an_event_shortens_the_backoff_to_its_minimum() {
        let steps_ms = vec![0, 100, 300, 400, 500];
        assert_eq!(play(&[FAILED; 4], &[310]).await, (steps_ms, 4));
    }

    #[tokio::test(start_paused = true)]
    async fn an_event_ends_a_wait_but_not_the_pause() {
        let late = Ok(Next::after(Duration::from_secs(1)));
        let results = [Ok(Next::Event), late.clone(), late];
        assert_eq!(play(&results, &[50, 51]).await.0, [0, 50, 60, 1_000]);
    }
}
