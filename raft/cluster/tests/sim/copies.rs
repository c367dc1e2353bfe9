//! Old copies of disks that an operator puts back: the others know better, and say so before anything is
//! lost (docs/adr/0027).

use accord_raft::NodeId;
use accord_storage::sim::Loss;
use accord_storage::sim::random;

use crate::run::shape;
use crate::world::Shape;
use crate::world::World;

/// Time for a small cluster to do something, in simulated milliseconds.
const WAIT_MS_MAX: u64 = 60_000;
/// As long as a node may take to report to the others how far its disk is.
const REPORT_MS: u64 = 700;
/// Messages between the copy and its return.
const WRITES: u64 = 30;
const SEEDS: std::ops::Range<u64> = 0..40;

/// What the process does that finds its own disk out of date.
const REFUSED: &str = "a node ends itself with exit code 70";

#[test]
fn an_old_copy_is_refused_before_it_does_harm() {
    for seed in SEEDS {
        let ended = restore_backup(seed);
        let refused = ended.as_ref().is_err_and(|ended| ended.contains(REFUSED));
        assert!(refused, "seed {seed}: {ended:?}");
    }
}

/// A copy of one node's disk is made while it runs or is stopped, and put back later, while another node was away or
/// is just starting.
fn restore_backup(seed: u64) -> Result<(), String> {
    let mut world = World::new(Shape {
        nodes: 3,
        replication: 3,
        election_timeout_ms: 600,
        heartbeat_ms: 200,
        has_agenda: false,
        ..shape(seed)
    });
    world.acknowledge(10, WAIT_MS_MAX)?;
    let node = 1 + random() % 3;
    let other = 1 + node % 3;
    let is_running = random().is_multiple_of(2);
    if !is_running {
        world.crash(node, Loss::Nothing);
    }
    let copy = world.disks[&node].copy();
    world.restart(node);
    world.acknowledge(WRITES, WAIT_MS_MAX)?;
    if random().is_multiple_of(2) {
        // One that misses what follows makes a majority with the copy.
        world.cut_off(other);
        world.acknowledge(WRITES, WAIT_MS_MAX)?;
        world.pass(REPORT_MS)?;
        world.crash(node, Loss::Nothing);
        world.join(other);
    } else {
        world.pass(REPORT_MS)?;
        world.crash(node, Loss::Nothing);
    }
    if random().is_multiple_of(2) {
        restart_other(&mut world, other)?;
    }
    world.restore_backup(node, &copy);
    world.restart(node);
    world.acknowledge(WRITES, WAIT_MS_MAX)?;
    world.until("all replicas are even", WAIT_MS_MAX, World::is_even)
}

fn restart_other(world: &mut World, other: NodeId) -> Result<(), String> {
    world.crash(other, Loss::Unsynced);
    world.pass(random() % 100)?;
    world.restart(other);
    Ok(())
}
