//! Limits the bytes that this node's clients have in flight to one leader, across all channels.
//!
//! The limit is a [`Window`] over the whole path of a write, from this node to the acknowledgement, so it
//! adapts to the bottleneck: a link, a disk or a CPU. Busy channels wait in a FIFO queue. Quiet channels
//! bypass the queue, using two reserves beside the window. A command that is not admitted stays in its lane,
//! where it can still be rejected.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::Mutex;
use std::time::Duration;

use accord_runtime::lock::lock;
use accord_transport::Window;
use accord_transport::WindowLimits;
use tokio::sync::oneshot;
use tokio::time::Instant;

const LIMITS: WindowLimits = WindowLimits {
    bytes_min: 64 * 1024,
    // Far above the time that a busy cluster needs to batch entries, and far below the request timeout.
    slack: Duration::from_millis(300),
    // Caps the longest span at 1.3 s, so a post that has waited half of the request timeout still completes
    // in time.
    base_max: Duration::from_millis(500),
};
/// The minimum number of parts in a window, so that forwarding and replication overlap.
const PARTS_MIN: usize = 4;
/// A channel with at most this many bytes queued and in flight counts as interactive, and may bypass the
/// queue.
const SMALL_BYTES_MAX: usize = 4 * 1024;
/// Bytes in flight expire after one to two of these periods. A channel without a quorum never gets a
/// response, and must not block the gate for other channels.
const GENERATION: Duration = Duration::from_secs(2);

/// A gate is making progress while acknowledgements arrive less than this far apart. It is the time needed to
/// replace an unresponsive leader.
const STALL_AFTER: Duration = Duration::from_secs(1);

/// The amount of data that a lane wants to send.
#[derive(Clone, Copy, Debug)]
pub struct Demand {
    /// The size of the lane's next command, which cannot be split.
    pub first: usize,
    /// The size of all commands that could go into the next part.
    pub waiting: usize,
    /// The bytes that the lane has in flight.
    pub in_flight: usize,
}

#[derive(Clone, Copy, Debug)]
enum Pool {
    Window,
    /// The reserve for channels with a single command.
    Single,
    /// The reserve for channels with few bytes.
    Small,
}

pub(super) struct Gate(Mutex<State>);

struct State {
    window: Window,
    /// The bytes in flight per pool, for the current generation and the previous one.
    in_flight: [[usize; 3]; 2],
    generation: u64,
    generation_began: Instant,
    /// Holds at most one entry per lane, plus cancelled entries, which are dropped when they reach the front.
    queue: VecDeque<(Demand, oneshot::Sender<Permit>)>,
    /// The times of the first and the last acknowledgement since the last stall.
    moved: Option<(Instant, Instant)>,
    /// A decaying maximum of the time from sending a part to its acknowledgement.
    latency: Duration,
}

/// A permit to have `bytes` in flight. Released when dropped.
pub(super) struct Permit {
    gate: Arc<Gate>,
    pool: Pool,
    generation: u64,
    pub(super) bytes: usize,
    /// The bytes that were already in flight when the permit was granted.
    ahead: usize,
    /// The size of the part sent under this permit, and the time of sending.
    sent: Option<(usize, Instant)>,
    is_acknowledged: bool,
}

impl Gate {
    pub(super) fn new(now: Instant) -> Arc<Gate> {
        Arc::new(Gate(Mutex::new(State {
            window: Window::new(LIMITS),
            in_flight: [[0; 3]; 2],
            generation: 0,
            generation_began: now,
            queue: VecDeque::new(),
            moved: None,
            latency: Duration::ZERO,
        })))
    }

    /// Acquires a permit without waiting.
    ///
    /// # Errors
    /// Returns a receiver for the permit if the lane has to queue.
    pub(super) fn enter(
        self: &Arc<Self>,
        demand: Demand,
        now: Instant,
    ) -> Result<Permit, oneshot::Receiver<Permit>> {
        let mut state = lock(&self.0);
        let window = state.size(now);
        let pool = if state.queue.is_empty() && state.total() < window {
            Pool::Window
        } else if demand.waiting + demand.in_flight <= SMALL_BYTES_MAX
            && state.used(Pool::Small) < 2 * window
        {
            Pool::Small
        } else if demand.waiting + demand.in_flight == demand.first
            && state.used(Pool::Single) < window
        {
            Pool::Single
        } else {
            let (sender, place) = oneshot::channel();
            state.queue.push_back((demand, sender));
            return Err(place);
        };
        Ok(self.permit(&mut state, pool, demand, window / PARTS_MIN))
    }

    /// Grants permits to queued lanes until the window is full.
    pub(super) fn serve(self: &Arc<Self>, now: Instant) {
        loop {
            let mut state = lock(&self.0);
            let window = state.size(now);
            let share = window / state.queue.len().max(PARTS_MIN);
            // The reserves bypass the queue, and must not starve it.
            if state.total() >= window && state.used(Pool::Window) >= window / PARTS_MIN {
                return;
            }
            let Some((demand, lane)) = state.queue.pop_front() else {
                return;
            };
            if !lane.is_closed() {
                let permit = self.permit(&mut state, Pool::Window, demand, share);
                // If the receiver is gone, the permit is dropped, and its destructor takes the lock.
                drop(state);
                drop(lane.send(permit));
            }
        }
    }

    /// Returns the start of the current run of acknowledgements, or `None` if the gate is stalled.
    pub(super) fn progressing_since(&self, now: Instant) -> Option<Instant> {
        lock(&self.0).progressing_since(now)
    }

    /// Returns the time that recent parts took to be acknowledged, at worst.
    pub(super) fn latency(&self) -> Duration {
        lock(&self.0).latency
    }

    fn permit(
        self: &Arc<Self>,
        state: &mut State,
        pool: Pool,
        demand: Demand,
        share: usize,
    ) -> Permit {
        let bytes = demand.waiting.min(share).max(demand.first);
        let ahead = state.total();
        state.in_flight[0][pool as usize] += bytes;
        Permit {
            gate: Arc::clone(self),
            pool,
            generation: state.generation,
            bytes,
            ahead,
            sent: None,
            is_acknowledged: false,
        }
    }
}

impl State {
    /// Expires bytes that have been in flight for too long, and returns the window size.
    fn size(&mut self, now: Instant) -> usize {
        let age = now.saturating_duration_since(self.generation_began);
        for _ in (1..=2).filter(|periods| age >= GENERATION * *periods) {
            self.in_flight = [[0; 3], self.in_flight[0]];
            self.generation += 1;
            self.generation_began = now;
        }
        self.window.size(now)
    }

    fn progressing_since(&self, now: Instant) -> Option<Instant> {
        let (first, last) = self.moved?;
        (now < last + STALL_AFTER).then_some(first)
    }

    fn used(&self, pool: Pool) -> usize {
        self.in_flight.iter().map(|it| it[pool as usize]).sum()
    }

    fn total(&self) -> usize {
        self.in_flight.as_flattened().iter().sum()
    }
}

impl Permit {
    /// Records the size and the send time of the part.
    pub(super) fn sent(&mut self, bytes: usize, now: Instant) {
        self.sent = Some((bytes, now));
    }

    /// Releases the permit of a committed part, and records its round-trip time.
    pub(super) fn acknowledged(mut self) {
        self.is_acknowledged = true;
    }
}

impl Drop for Permit {
    fn drop(&mut self) {
        let now = Instant::now();
        let mut state = lock(&self.gate.0);
        let age = usize::try_from(state.generation - self.generation).unwrap_or(usize::MAX);
        if let Some(pools) = state.in_flight.get_mut(age) {
            pools[self.pool as usize] -= self.bytes;
        }
        if let Some((bytes, sent_at)) = self.sent.filter(|_| self.is_acknowledged) {
            state.moved = Some((state.progressing_since(now).unwrap_or(now), now));
            state.latency = (state.latency * 7 / 8).max(now - sent_at);
            state.window.record(bytes, self.ahead, now - sent_at, now);
        }
        let has_queue = !state.queue.is_empty();
        drop(state);
        if has_queue {
            self.gate.serve(now);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const BUSY: Demand = Demand {
        first: 8_000,
        waiting: 1 << 20,
        in_flight: 8_000,
    };

    /// Takes permits until the demand has to wait.
    fn fill(gate: &Arc<Gate>, demand: Demand) -> (Vec<Permit>, oneshot::Receiver<Permit>) {
        let mut permits = Vec::new();
        loop {
            match gate.enter(demand, Instant::now()) {
                Ok(permit) => permits.push(permit),
                Err(place) => return (permits, place),
            }
        }
    }

    #[tokio::test(start_paused = true)]
    async fn busy_channels_take_turns_and_acknowledgements_widen_the_window() {
        let gate = Gate::new(Instant::now());
        let (mut permits, mut first) = fill(&gate, BUSY);
        let (none, mut second) = fill(&gate, BUSY);
        assert_eq!((permits.len(), none.len()), (PARTS_MIN, 0));
        permits.pop();
        permits.push(first.try_recv().unwrap());
        assert!(second.try_recv().is_err());
        assert_eq!(gate.progressing_since(Instant::now()), None);
        drop(second);
        for _ in 0..2 {
            for mut permit in permits {
                permit.sent(permit.bytes, Instant::now());
                permit.acknowledged();
            }
            (permits, _) = fill(&gate, BUSY);
        }
        let bytes: usize = permits.iter().map(|permit| permit.bytes).sum();
        assert_eq!(bytes, 2 * LIMITS.bytes_min);
        assert!(gate.progressing_since(Instant::now()).is_some());
    }

    #[tokio::test(start_paused = true)]
    async fn quiet_channels_pass_the_line_within_their_reserves() {
        let gate = Gate::new(Instant::now());
        let _busy = fill(&gate, BUSY);
        let quiet = |bytes| Demand {
            first: bytes,
            waiting: bytes,
            in_flight: 0,
        };
        let (single, _) = fill(&gate, quiet(8_192));
        let (small, _) = fill(&gate, quiet(128));
        assert_eq!((single.len(), small.len()), (8, 1_024));
    }

    #[tokio::test(start_paused = true)]
    async fn full_reserves_do_not_starve_the_line() {
        let gate = Gate::new(Instant::now());
        let (busy, mut place) = fill(&gate, BUSY);
        let small = Demand {
            first: 128,
            waiting: 128,
            in_flight: 0,
        };
        let _small = fill(&gate, small);
        drop(busy);
        assert!(place.try_recv().is_ok());
    }

    #[tokio::test(start_paused = true)]
    async fn bytes_that_are_never_answered_stop_counting() {
        let gate = Gate::new(Instant::now());
        let (stuck, mut place) = fill(&gate, BUSY);
        tokio::time::advance(2 * GENERATION).await;
        gate.serve(Instant::now());
        let permit = place.try_recv().unwrap();
        drop(stuck);
        assert_eq!(lock(&gate.0).total(), permit.bytes);
    }
}
