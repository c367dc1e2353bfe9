//! One run: a cluster suffers random faults for a while, is healed, and must then recover completely.

use std::fmt;
use std::panic::AssertUnwindSafe;
use std::panic::catch_unwind;
use std::time::Instant;

use accord_storage::sim::random;

use crate::check::Coverage;
use crate::features;
use crate::nemesis::Nemesis;
use crate::operator;
use crate::operator::Operator;
use crate::world::Naps;
use crate::world::Shape;
use crate::world::World;

/// The duration of the faults, in simulated milliseconds.
const TROUBLE_MS: u64 = 30_000;
/// The time that a healed cluster may take to serve again and to converge.
const RECOVERY_MS_MAX: u64 = 60_000;
/// The time that the remaining jobs and scheduled messages may take: the longest delay, an attempt or two, and the
/// pause before the agenda is read again.
const SERVED_MS_MAX: u64 = 120_000;
/// Writes that must succeed once everything is healed.
const WRITES_AFTER: u64 = 20;

/// The statistics of a run that has passed.
#[derive(Debug, Clone, Copy)]
pub struct Outcome {
    /// The hash of all events, and their number.
    pub trace: (u64, u64),
    pub coverage: Coverage,
    /// The uses of the features before the cluster was healed.
    pub features: features::Coverage,
    pub faults: u64,
    pub lost_batches: u64,
    pub naps: Naps,
    pub simulated_ms: u64,
    pub real_ms: u64,
}

impl fmt::Display for Outcome {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Coverage {
            acknowledged,
            unknown,
            refused,
            reads,
            leaders,
            entries,
            snapshots,
            digests,
            scheduled,
            replies,
            memberships,
            damaged,
            rejoins,
        } = self.coverage;
        write!(
            f,
            "{acknowledged} writes acknowledged, {unknown} unknown, {refused} refused; {reads} reads; \
             {entries} entries; {leaders} leaders; {memberships} memberships; {snapshots} snapshots; {digests} states compared; {scheduled} messages scheduled, {replies} commands answered; \
             {} faults; {damaged} replicas damaged; {rejoins} rejoins; {} batches lost; {} replicas woken, {} put to sleep; {} events, trace {:016x}; {} ms in {} ms\n    during the faults: {}",
            self.faults,
            self.lost_batches,
            self.naps.wakes,
            self.naps.sleeps,
            self.trace.1,
            self.trace.0,
            self.simulated_ms,
            self.real_ms,
            self.features
        )
    }
}

/// The cluster of a seed: small ones and larger ones, quick timers and the product's own.
pub fn shape(seed: u64) -> Shape {
    let nodes = if seed % 4 == 3 { 5 } else { 3 };
    let is_quick = seed.is_multiple_of(2);
    Shape {
        seed,
        nodes,
        spares: 0,
        replication: 3,
        channels: 2,
        clients_per_node: 2,
        latency_ms_max: [2, 10, 40][usize::try_from(seed % 3).unwrap_or(0)],
        election_timeout_ms: if is_quick { 600 } else { 6_000 },
        heartbeat_ms: if is_quick { 200 } else { 2_000 },
        snapshot_after_entries: [40, 200, 10_000][usize::try_from(seed / 3 % 3).unwrap_or(0)],
        // So short that groups fall asleep between two requests, or so long that they never do.
        idle_ms: [100, 400, 10_000, 600_000][usize::try_from(seed / 9 % 4).unwrap_or(0)],
        // In some runs, requests are so rare that groups are idle between them.
        think_ms_max: [120, 120, 6_000][usize::try_from(seed % 3).unwrap_or(0)],
        has_agenda: true,
        has_changes: false,
        has_features: false,
        has_damage: false,
        tries_max: 3,
        openraft_only: 0,
        replace_dead_after_ms: None,
    }
}

/// Returns the shape of a run with random faults. Of every seven seeds, one disables the fast path on some nodes and
/// one on all. Seven is coprime to the periods in [`shape`], so both combine with every other parameter.
pub fn storm_shape(seed: u64) -> Shape {
    let shape = shape(seed);
    let all = (1 << shape.nodes) - 1;
    let openraft_only = match seed % 7 {
        4 => 1 + seed / 7 % (all - 1),
        5 => all,
        _ => 0,
    };
    Shape {
        openraft_only,
        has_features: true,
        has_damage: seed % 5 < 2,
        channels: features::CHANNELS,
        ..shape
    }
}

/// Runs `seed`.
///
/// # Errors
/// The violation, with the command that reproduces it.
pub fn run(seed: u64) -> Result<Outcome, String> {
    run_shape(storm_shape(seed))
}

/// Like [`run`], for any shape. If it has spare machines, an operator changes the cluster during the faults.
pub fn run_shape(shape: Shape) -> Result<Outcome, String> {
    let seed = shape.seed;
    let result = catch_unwind(AssertUnwindSafe(|| storm(shape)));
    let outcome = result.unwrap_or_else(|_| Err("a node panicked; see above".into()));
    outcome.map_err(|what| {
        format!(
            "seed {seed}: {what}\nagain: make sim SEEDS={seed}..{} (ACCORD_SIM_TRACE=1 shows every event)",
            seed + 1
        )
    })
}

fn storm(shape: Shape) -> Result<Outcome, String> {
    let begun = Instant::now();
    let mut world = World::new(shape);
    let (mut nemesis, mut operator) = (Nemesis::default(), Operator::default());
    world.until("the channels exist", RECOVERY_MS_MAX, |world| {
        world.common.channels.borrow().len() >= shape.channels
    })?;
    let end = world.now_ms() + TROUBLE_MS;
    while world.now_ms() < end {
        nemesis.act(&mut world);
        crate::damage::strike_running(&world);
        crate::rejoin::strike(&mut world);
        if shape.spares > 0 {
            operator.act(&mut world);
        }
        world.step()?;
    }
    let used_during_faults = features::end_faults(&world);
    nemesis.heal(&mut world);
    if shape.spares > 0 {
        operator::settle(&mut world)?;
    }
    let all = world.ids();
    if shape.seed.is_multiple_of(2) {
        // Replicas must catch up without any request.
        world.quieten(&all);
        world.until("all are even by themselves", RECOVERY_MS_MAX, |world| {
            world.is_even()
        })?;
        world.quieten(&[]);
    }
    world.acknowledge(WRITES_AFTER, RECOVERY_MS_MAX)?;
    crate::damage::verify(&mut world, RECOVERY_MS_MAX)?;
    features::exercise(&mut world)?;
    crate::clocks::is_not_ahead(&world)?;
    world.quieten(&all);
    let served = world.until("all that is due is done", SERVED_MS_MAX, |world| {
        world.common.checker.borrow().unserved().is_none()
    });
    let unserved = world.common.checker.borrow().unserved();
    served.map_err(|why| format!("{why}{}", unserved.unwrap_or_default()))?;
    world.until("all replicas are even", RECOVERY_MS_MAX, |world| {
        world.is_even()
    })?;
    let checker = &world.common.checker;
    checker.borrow_mut().finish(&world.common.nodes.borrow());
    if let Some(first) = checker.borrow().violations().first() {
        return Err(first.clone());
    }
    features::verify(&mut world)?;
    let checker = world.common.checker.borrow();
    let (hash, events) = checker.trace.sum();
    Ok(Outcome {
        // The next random number also reveals a run that has drawn one more.
        trace: (hash ^ random(), events),
        coverage: checker.coverage,
        features: used_during_faults,
        faults: nemesis.faults,
        naps: world.naps(),
        lost_batches: world.disks.values().map(|disk| disk.lost()).sum(),
        simulated_ms: world.now_ms(),
        real_ms: u64::try_from(begun.elapsed().as_millis()).unwrap_or(u64::MAX),
    })
}
