//! A disk that runs full: the others go on, wherever the clients are connected.

use std::ops::Range;

use accord_raft::NodeId;
use accord_storage::Space;
use accord_storage::sim::Loss;

use crate::run::shape;
use crate::world::Shape;
use crate::world::World;

/// Time for a small cluster to do something, in simulated milliseconds.
const WAIT_MS_MAX: u64 = 60_000;
/// The same for what clients wait for.
const SOON_MS_MAX: u64 = 5_000;
const SEEDS: Range<u64> = 0..4;
const CHANNELS: usize = 6;

#[test]
fn one_full_disk_costs_nobody_a_write() {
    for seed in SEEDS {
        for space in [Space::Short, Space::Scarce, Space::Full] {
            // Groups that are asleep while it happens are found by the next request for them.
            for idle_ms in [200, 600_000] {
                let result = one_full(seed, space, idle_ms);
                assert_eq!(result, Ok(0), "seed {seed}, {space:?}, idle {idle_ms}");
            }
        }
    }
}

/// Quick clients on three nodes.
fn small(seed: u64) -> Shape {
    Shape {
        nodes: 3,
        channels: CHANNELS,
        latency_ms_max: 5,
        election_timeout_ms: 6_000,
        heartbeat_ms: 2_000,
        think_ms_max: 300,
        has_agenda: false,
        ..shape(seed)
    }
}

/// How many writes were refused.
fn one_full(seed: u64, space: Space, idle_ms: u64) -> Result<u64, String> {
    let mut world = World::new(Shape {
        idle_ms,
        ..small(seed)
    });
    world.until("the channels exist", WAIT_MS_MAX, |world| {
        world.common.channels.borrow().len() >= CHANNELS
    })?;
    world.acknowledge(20, WAIT_MS_MAX)?;
    let refused = |world: &World| world.common.checker.borrow().coverage.refused;
    let before = refused(&world);
    let full = 1 + seed % 3;
    world.set_space(full, space);
    world.acknowledge(100, WAIT_MS_MAX)?;
    world.until("others lead", WAIT_MS_MAX, |world| {
        world.leaders().values().all(|leader| *leader != full)
    })?;
    // Through the full node alone.
    let others: Vec<NodeId> = world.ids().into_iter().filter(|id| *id != full).collect();
    world.quieten(&others);
    world.acknowledge(10, SOON_MS_MAX)?;
    world.set_space(full, Space::Ample);
    world.quieten(&world.ids());
    world.until("all replicas are even", WAIT_MS_MAX, World::is_even)?;
    Ok(refused(&world) - before)
}

#[test]
fn two_full_disks_refuse_writes_until_space_is_freed() {
    for seed in SEEDS {
        for space in [Space::Short, Space::Scarce, Space::Full] {
            assert_eq!(two_full(seed, space), Ok(()), "seed {seed}, {space:?}");
        }
    }
}

/// Reads go on, also of what only the two full disks have.
fn two_full(seed: u64, space: Space) -> Result<(), String> {
    let mut world = World::new(Shape {
        channels: 1,
        ..small(seed)
    });
    world.acknowledge(20, WAIT_MS_MAX)?;
    // What was under way may still come, as a disk does not fill up at once.
    for space in [Space::Short, space] {
        for node in [1, 2] {
            world.set_space(node, space);
        }
        world.pass(SOON_MS_MAX)?;
    }
    let acknowledged = |world: &World| world.common.checker.borrow().coverage.acknowledged;
    let before = acknowledged(&world);
    world.pass(SOON_MS_MAX)?;
    let taken = acknowledged(&world) - before;
    if taken > 0 {
        return Err(format!("{taken} writes were taken"));
    }
    let reads = |world: &World| world.common.checker.borrow().coverage.reads;
    for reader in world.ids() {
        let others: Vec<NodeId> = world.ids().into_iter().filter(|id| *id != reader).collect();
        world.quieten(&others);
        let before = reads(&world);
        world.until("the channel is read", WAIT_MS_MAX, |world| {
            reads(world) >= before + 5
        })?;
    }
    world.quieten(&[]);
    world.set_space(1, Space::Ample);
    world.acknowledge(20, SOON_MS_MAX)?;
    world.set_space(2, Space::Ample);
    world.quieten(&world.ids());
    world.until("all replicas are even", WAIT_MS_MAX, World::is_even)
}

#[test]
fn a_socket_that_connects_to_a_full_node_while_it_is_cut_off_gets_what_comes_later() {
    for seed in SEEDS {
        for space in [Space::Scarce, Space::Full] {
            assert_eq!(
                full_and_cut_off(seed, space),
                Ok(()),
                "seed {seed}, {space:?}"
            );
        }
    }
}

fn full_and_cut_off(seed: u64, space: Space) -> Result<(), String> {
    let mut world = World::new(Shape {
        channels: 1,
        ..small(seed)
    });
    world.acknowledge(20, WAIT_MS_MAX)?;
    world.close_sockets();
    world.crash(1, Loss::Nothing);
    world.set_space(1, space);
    world.cut_off(1);
    world.restart(1);
    world.pass(SOON_MS_MAX)?;
    world.open_sockets();
    world.pass(2 * SOON_MS_MAX)?;
    world.join(1);
    world.acknowledge(50, WAIT_MS_MAX)?;
    world.quieten(&world.ids());
    world.until("every node has delivered all", WAIT_MS_MAX, |world| {
        world.common.checker.borrow().untold().is_none()
    })
}
