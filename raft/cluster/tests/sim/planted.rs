//! What the simulation must find: disks that lie, and the leader that wakes up too sure of itself.

use std::ops::Range;

use accord_raft::NodeId;
use accord_storage::sim::Fsync;
use accord_storage::sim::Loss;

use crate::run::shape;
use crate::world::Shape;
use crate::world::World;
use crate::world::name;

/// Time for a small cluster to do something, in simulated milliseconds.
const WAIT_MS_MAX: u64 = 60_000;
/// So long that nothing is synced any more.
const NEVER_MS: u64 = 3_600_000;
/// Frames that a node may send in [`LEADERLESS_MS`]: pings, and a few tries a second for each group.
const FRAMES_MAX: f64 = 2_000.0;
const LEADERLESS_MS: u64 = 4_000;
/// The seeds in which a restarted leader may show the planted bug.
const REOPENED: Range<u64> = 0..256;

#[test]
fn a_disk_that_says_synced_and_has_not_is_caught() {
    let mut world = World::new(shape(0));
    for disk in world.disks.values().take(2) {
        disk.ignore_fsyncs();
    }
    let result = world.until("something is acknowledged", WAIT_MS_MAX, |world| {
        world.common.checker.borrow().coverage.acknowledged > 10
    });
    let violation = result.expect_err("two of three disks hold nothing");
    assert!(
        violation.contains("is committed and durable on"),
        "{violation}"
    );
}

#[test]
fn an_honest_cluster_of_the_same_seed_is_not() {
    let mut world = World::new(shape(0));
    let result = world.until("something is acknowledged", WAIT_MS_MAX, |world| {
        world.common.checker.borrow().coverage.acknowledged > 10
    });
    assert_eq!(result, Ok(()));
}

#[test]
fn leadership_that_is_restored_after_a_crash_is_caught() {
    // The leader's log is shorter than what it had committed, so reads miss entries and writes replace them. Only the
    // fast path resumes a term, and only if the stored log is applied, so many seeds do not show it.
    let mut seeds = REOPENED;
    let caught = seeds.find_map(|seed| Some((seed, reopened_leader(seed, true).err()?)));
    let (last, violation) = caught.expect("its followers hold more than it");
    let known = ["a linearizable read of", "entry ", "two messages of"];
    assert!(
        known.iter().any(|known| violation.contains(known)),
        "{violation}"
    );
    for seed in (0..8).chain([last]) {
        assert_eq!(reopened_leader(seed, false), Ok(()), "seed {seed}");
    }
    println!("caught in seed {last}");
}

/// A leader whose own disk is behind its followers' loses power and is back at once.
fn reopened_leader(seed: u64, restores: bool) -> Result<(), String> {
    let mut world = World::new(Shape {
        clients_per_node: 2,
        think_ms_max: 120,
        nodes: 3,
        latency_ms_max: 2,
        idle_ms: 600_000,
        has_agenda: false,
        ..shape(seed)
    });
    if restores {
        accord_raft::sim::restore_leaders();
    }
    let acknowledged = |world: &World| world.common.checker.borrow().coverage.acknowledged;
    world.until("something is acknowledged", WAIT_MS_MAX, |world| {
        acknowledged(world) > 10
    })?;
    let group = world
        .common
        .channels
        .borrow()
        .first()
        .map_or(0, |channel| channel.group);
    world.until("a node leads", WAIT_MS_MAX, |world| {
        world.leader(group).is_some()
    })?;
    let leader = world.leader(group).expect("it was just there");
    if let Some(disk) = world.disks.get(&leader) {
        disk.set_fsync(Fsync {
            usual_ms_min: NEVER_MS,
            usual_ms_max: NEVER_MS,
            ..Fsync::default()
        });
    }
    let before = acknowledged(&world);
    world.until(
        "more is acknowledged without the leader's disk",
        WAIT_MS_MAX,
        |world| acknowledged(world) > before + 20,
    )?;
    if let Some(disk) = world.disks.get(&leader) {
        disk.set_fsync(Fsync::default());
    }
    // The others cannot see that they both miss it, so nobody is elected before it is back.
    let others: Vec<NodeId> = world.ids().into_iter().filter(|id| *id != leader).collect();
    world.sim.partition(name(others[0]), name(others[1]));
    world.crash(leader, Loss::Unsynced);
    world.restart(leader);
    let before = acknowledged(&world);
    world.until("clients can write again", WAIT_MS_MAX, |world| {
        acknowledged(world) > before + 20
    })
}

/// Seed 7 found a node that asked the replicas of a leaderless channel in turn, as fast as they answered
/// and each time with all that it had sent before.
#[test]
fn a_channel_without_a_leader_is_not_asked_for_one_all_the_time() {
    let mut world = World::new(shape(3));
    let written = |world: &World| world.common.checker.borrow().coverage.acknowledged;
    let result = world.until("something is acknowledged", WAIT_MS_MAX, |world| {
        written(world) > 10
    });
    assert_eq!(result, Ok(()));
    let replicas = world.common.channels.borrow()[0].replicas.clone();
    let outside = world
        .ids()
        .into_iter()
        .find(|node| !replicas.contains(node));
    let outside = outside.expect("five nodes, three replicas");
    // The two that are left of three are parted, so that nobody can lead.
    world.crash(replicas[0], Loss::Unsynced);
    world.sim.partition(name(replicas[1]), name(replicas[2]));
    let before = frames_sent(&world, outside);
    let end = world.now_ms() + LEADERLESS_MS;
    while world.now_ms() < end {
        assert_eq!(world.step(), Ok(()));
    }
    let sent = frames_sent(&world, outside) - before;
    assert!(sent < FRAMES_MAX, "{sent} frames in {LEADERLESS_MS} ms");
}

fn frames_sent(world: &World, node: NodeId) -> f64 {
    let metrics = world.common.nodes.borrow()[&node].metrics();
    let mut values = metrics.values.into_iter();
    let found = values.find(|(name, ..)| *name == "peer_frames_out_total");
    found.map_or(0.0, |(_, _, _, value)| value)
}
