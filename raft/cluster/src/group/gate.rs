//! Bounds the bytes that this node's clients have in flight to one leader, over all channels.
//!
//! The bound is a [`Window`] over the whole path of a write, from this node to its acknowledgement, so it follows
//! whatever is slowest: a link, a disk or a CPU. Busy channels take turns in a line. Quiet ones have two reserves
//! beside the window and pass the line. What cannot pass waits in its own lane, where it can still be refused.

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
    // Far above what a busy cluster needs to gather entries, far below the time that clients wait.
    slack: Duration::from_millis(300),
    // So the longest span is 1.3 s, and a post that has waited half of the request timeout is still in time.
    base_max: Duration::from_millis(500),
};
/// A window holds at least so many parts, so that forwarding and replication overlap.
const PARTS_MIN: usize = 4;
/// A channel with no more than this waiting and in flight is a chat, whatever else goes on.
const SMALL_BYTES_MAX: usize = 4 * 1024;
/// Bytes in flight stop counting after one to two such periods. A channel without a majority is never answered, and
/// must not close the gate for others.
const GENERATION: Duration = Duration::from_secs(2);

/// A gate is moving while acknowledgements come less than this apart: the time in which a silent leader is replaced.
const PAUSE_MAX: Duration = Duration::from_secs(1);

/// What a lane would like to send.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Demand {
    /// The bytes of its next command, which cannot be split.
    pub(crate) first: usize,
    /// The bytes of all that could go into its next part.
    pub(crate) waiting: usize,
    /// The bytes that it has in flight.
    pub(crate) in_flight: usize,
}

#[derive(Clone, Copy, Debug)]
enum Pool {
    Window,
    /// For a channel with one command only.
    Single,
    /// For a channel with few bytes.
    Small,
}

/// See the module.
pub(super) struct Gate(Mutex<State>);

struct State {
    window: Window,
    /// By pool: the bytes in flight of this generation, and of the one before.
    in_flight: [[usize; 3]; 2],
    generation: u64,
    generation_began: Instant,
    /// One place for each lane at most, beside abandoned ones that are dropped at their turn.
    line: VecDeque<(Demand, oneshot::Sender<Permit>)>,
    /// The first and the last of the acknowledgements since the last pause.
    moved: Option<(Instant, Instant)>,
}

/// The right to have so many bytes in flight; returned when dropped.
pub(super) struct Permit {
    gate: Arc<Gate>,
    pool: Pool,
    generation: u64,
    pub(super) bytes: usize,
    /// The bytes that were in flight before it.
    ahead: usize,
    /// The bytes that were sent with it, and when.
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
            line: VecDeque::new(),
            moved: None,
        })))
    }

    /// # Errors
    /// A place in the line, if the lane has to wait.
    pub(super) fn enter(
        self: &Arc<Self>,
        demand: Demand,
        now: Instant,
    ) -> Result<Permit, oneshot::Receiver<Permit>> {
        let mut state = lock(&self.0);
        let window = state.size(now);
        let pool = if state.line.is_empty() && state.total() < window {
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
            state.line.push_back((demand, sender));
            return Err(place);
        };
        Ok(self.permit(&mut state, pool, demand, window / PARTS_MIN))
    }

    /// Gives permits to the lanes in line, as far as the window allows.
    pub(super) fn serve(self: &Arc<Self>, now: Instant) {
        loop {
            let mut state = lock(&self.0);
            let window = state.size(now);
            let share = window / state.line.len().max(PARTS_MIN);
            // The reserves refill past the line, and must not starve it.
            if state.total() >= window && state.used(Pool::Window) >= window / PARTS_MIN {
                return;
            }
            let Some((demand, lane)) = state.line.pop_front() else {
                return;
            };
            if !lane.is_closed() {
                let permit = self.permit(&mut state, Pool::Window, demand, share);
                // A permit that is not received is dropped, which takes the lock.
                drop(state);
                drop(lane.send(permit));
            }
        }
    }

    /// Since when the leader has acknowledged writes without a pause; `None` if it acknowledges nothing now.
    pub(super) fn moving_since(&self, now: Instant) -> Option<Instant> {
        lock(&self.0).moving_since(now)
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
    /// The size of the window, after forgetting what has been in flight for too long.
    fn size(&mut self, now: Instant) -> usize {
        let age = now.saturating_duration_since(self.generation_began);
        for _ in (1..=2).filter(|periods| age >= GENERATION * *periods) {
            self.in_flight = [[0; 3], self.in_flight[0]];
            self.generation += 1;
            self.generation_began = now;
        }
        self.window.size(now)
    }

    fn moving_since(&self, now: Instant) -> Option<Instant> {
        let (first, last) = self.moved?;
        (now < last + PAUSE_MAX).then_some(first)
    }

    fn used(&self, pool: Pool) -> usize {
        self.in_flight.iter().map(|it| it[pool as usize]).sum()
    }

    fn total(&self) -> usize {
        self.in_flight.as_flattened().iter().sum()
    }
}

impl Permit {
    /// Records that a part of this size leaves now.
    pub(super) fn sent(&mut self, bytes: usize, now: Instant) {
        self.sent = Some((bytes, now));
    }

    /// Returns the permit of a part that was committed.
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
            state.moved = Some((state.moving_since(now).unwrap_or(now), now));
            state.window.record(bytes, self.ahead, now - sent_at, now);
        }
        let has_line = !state.line.is_empty();
        drop(state);
        if has_line {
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
        assert_eq!(gate.moving_since(Instant::now()), None);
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
        assert!(gate.moving_since(Instant::now()).is_some());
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
