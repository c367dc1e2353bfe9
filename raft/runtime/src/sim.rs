//! What a simulation has in place of the world: the wall clock of each node, and what its processes say when they
//! end.
//!
//! Everything here belongs to the thread that simulates.

use std::cell::Cell;
use std::cell::RefCell;
use std::collections::BTreeMap;
use std::time::Duration;

use tokio::runtime::Handle;
use tokio::runtime::Id;

/// Where every simulated wall clock begins: 2026-01-01.
pub const EPOCH_MS: u64 = 1_767_225_600_000;

/// SplitMix64's constants: an additive step and two multipliers.
const STEP: u64 = 0x9e37_79b9_7f4a_7c15;
const MIX: (u64, u64) = (0xbf58_476d_1ce4_e5b9, 0x94d0_49bb_1331_11eb);

#[derive(Default)]
struct Clocks {
    /// Which node runs on a runtime; a restarted node has a new one.
    nodes: BTreeMap<String, u64>,
    /// How far a node's wall clock is ahead of the simulation's time, in milliseconds.
    ahead_ms: BTreeMap<u64, i64>,
}

thread_local! {
    static RANDOM_STATE: Cell<u64> = const { Cell::new(0) };
    static CLOCKS: RefCell<Clocks> = RefCell::default();
    /// By node: for how many milliseconds it is frozen, and for how many it runs, again and again.
    static STUTTERS: RefCell<BTreeMap<u64, (u64, u64)>> = const { RefCell::new(BTreeMap::new()) };
    static REPORTS: RefCell<Vec<String>> = const { RefCell::new(Vec::new()) };
}

/// Starts a simulation on this thread and seeds [`random`].
pub fn begin(seed: u64) {
    RANDOM_STATE.set(seed);
    CLOCKS.set(Clocks::default());
    REPORTS.take();
    STUTTERS.take();
}

/// Returns the simulation's next pseudorandom number (SplitMix64).
pub fn random() -> u64 {
    let state = RANDOM_STATE.get().wrapping_add(STEP);
    RANDOM_STATE.set(state);
    let mixed = (state ^ (state >> 30)).wrapping_mul(MIX.0);
    let mixed = (mixed ^ (mixed >> 27)).wrapping_mul(MIX.1);
    mixed ^ (mixed >> 31)
}

/// Says that the runtime which this is called on is `node`'s.
pub fn runs_here(node: u64) {
    let runtime = name(Handle::current().id());
    CLOCKS.with_borrow_mut(|clocks| {
        clocks.nodes.retain(|_, other| *other != node);
        clocks.nodes.insert(runtime, node)
    });
}

/// Sets how far `node`'s wall clock is ahead of the simulation's time, in milliseconds.
pub fn set_clock(node: u64, ahead_ms: i64) {
    CLOCKS.with_borrow_mut(|clocks| clocks.ahead_ms.insert(node, ahead_ms));
}

/// Freezes a node's sockets and [`pause_until`](crate::pause_until) for so many milliseconds, then lets them run for so
/// many, and so on. `None` ends that.
pub fn set_stutter(node: u64, frozen_and_running_ms: Option<(u64, u64)>) {
    STUTTERS.with_borrow_mut(|stutters| match frozen_and_running_ms {
        Some(pattern) => stutters.insert(node, pattern),
        None => stutters.remove(&node),
    });
}

/// How much longer the node is frozen on whose runtime this is called.
pub(crate) fn frozen_for() -> Duration {
    let pattern = STUTTERS.with_borrow(|stutters| {
        stutters.first_key_value()?;
        stutters.get(&this_node()?).copied()
    });
    let left_ms =
        |(frozen, running): (u64, u64)| frozen.saturating_sub(true_ms() % (frozen + running));
    Duration::from_millis(pattern.map_or(0, left_ms))
}

/// What went wrong inside the nodes since the last call: a wish to end the process.
pub fn take_reports() -> Vec<String> {
    REPORTS.take()
}

pub fn report(what: String) {
    REPORTS.with_borrow_mut(|reports| reports.push(what));
}

/// Unix time in milliseconds, as no clock has gone wrong.
pub fn true_ms() -> u64 {
    let elapsed = turmoil::sim_elapsed().unwrap_or_default();
    EPOCH_MS.saturating_add(u64::try_from(elapsed.as_millis()).unwrap_or(u64::MAX))
}

/// Unix time in milliseconds by the clock of the node on whose runtime this is called.
pub fn wall_ms() -> u64 {
    let ahead_ms =
        this_node().and_then(|node| CLOCKS.with_borrow(|it| it.ahead_ms.get(&node).copied()));
    true_ms().saturating_add_signed(ahead_ms.unwrap_or(0))
}

fn this_node() -> Option<u64> {
    let runtime = name(Handle::try_current().ok()?.id());
    CLOCKS.with_borrow(|clocks| clocks.nodes.get(&runtime).copied())
}

/// Runtimes have no order, so they go by name.
fn name(runtime: Id) -> String {
    runtime.to_string()
}
