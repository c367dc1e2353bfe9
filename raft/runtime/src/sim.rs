//! The simulated environment: each node's wall clock and freezes, seeded randomness, and reports of process
//! exits.
//!
//! All state is local to the simulation's thread.

use std::cell::Cell;
use std::cell::RefCell;
use std::collections::BTreeMap;
use std::time::Duration;

use tokio::runtime::Handle;
use tokio::runtime::Id;

/// The start time of every simulated wall clock: 2026-01-01.
pub const EPOCH_MS: u64 = 1_767_225_600_000;

/// SplitMix64's constants: an additive step and two multipliers.
const STEP: u64 = 0x9e37_79b9_7f4a_7c15;
const MIX: (u64, u64) = (0xbf58_476d_1ce4_e5b9, 0x94d0_49bb_1331_11eb);

#[derive(Default)]
struct Clocks {
    /// The node of each runtime. A restarted node has a new runtime.
    nodes: BTreeMap<String, u64>,
    /// The offset of each node's wall clock from simulation time, in milliseconds.
    ahead_ms: BTreeMap<u64, i64>,
}

thread_local! {
    static RANDOM_STATE: Cell<u64> = const { Cell::new(0) };
    static CLOCKS: RefCell<Clocks> = RefCell::default();
    /// The repeating freeze pattern of each node: milliseconds frozen, then milliseconds running.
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

/// Registers the current runtime as that of `node`.
pub fn register_node(node: u64) {
    let runtime = name(Handle::current().id());
    CLOCKS.with_borrow_mut(|clocks| {
        clocks.nodes.retain(|_, other| *other != node);
        clocks.nodes.insert(runtime, node)
    });
}

/// Sets the offset of `node`'s wall clock from simulation time, in milliseconds.
pub fn set_clock(node: u64, ahead_ms: i64) {
    CLOCKS.with_borrow_mut(|clocks| clocks.ahead_ms.insert(node, ahead_ms));
}

/// Periodically freezes a node's sockets and [`pause_until`](crate::pause_until). The pair gives the
/// milliseconds frozen and running in each cycle. `None` stops the freezes.
pub fn set_stutter(node: u64, frozen_and_running_ms: Option<(u64, u64)>) {
    STUTTERS.with_borrow_mut(|stutters| match frozen_and_running_ms {
        Some(pattern) => stutters.insert(node, pattern),
        None => stutters.remove(&node),
    });
}

/// Returns the time left in the current node's freeze.
pub(crate) fn frozen_for() -> Duration {
    let pattern = STUTTERS.with_borrow(|stutters| {
        stutters.first_key_value()?;
        stutters.get(&this_node()?).copied()
    });
    let left_ms =
        |(frozen, running): (u64, u64)| frozen.saturating_sub(true_ms() % (frozen + running));
    Duration::from_millis(pattern.map_or(0, left_ms))
}

/// Returns the problems that nodes reported since the previous call, such as attempts to exit.
pub fn take_reports() -> Vec<String> {
    REPORTS.take()
}

pub fn report(what: String) {
    REPORTS.with_borrow_mut(|reports| reports.push(what));
}

/// Returns the simulation's Unix time in milliseconds, without clock skew.
pub fn true_ms() -> u64 {
    let elapsed = turmoil::sim_elapsed().unwrap_or_default();
    EPOCH_MS.saturating_add(u64::try_from(elapsed.as_millis()).unwrap_or(u64::MAX))
}

/// Returns the Unix time in milliseconds on the current node's wall clock.
pub fn wall_ms() -> u64 {
    let ahead_ms =
        this_node().and_then(|node| CLOCKS.with_borrow(|it| it.ahead_ms.get(&node).copied()));
    true_ms().saturating_add_signed(ahead_ms.unwrap_or(0))
}

fn this_node() -> Option<u64> {
    let runtime = name(Handle::try_current().ok()?.id());
    CLOCKS.with_borrow(|clocks| clocks.nodes.get(&runtime).copied())
}

/// Converts a runtime id to a map key, since `Id` does not implement `Ord`.
fn name(runtime: Id) -> String {
    runtime.to_string()
}
