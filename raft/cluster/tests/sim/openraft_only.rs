//! Clusters in which some nodes have `fast_path = false`. Their safety is checked by the runs with random faults.
//! These tests check that the mix causes no needless elections or fall backs.

use std::ops::Range;

use accord_raft::NodeId;
use accord_storage::GroupId;
use accord_storage::sim::Loss;

use crate::run::shape;
use crate::run::storm_shape;
use crate::world::Shape;
use crate::world::World;
use crate::world::metric;

/// The timeout for anything that a healthy cluster does, in simulated milliseconds.
const WAIT_MS_MAX: u64 = 60_000;
/// Longer than requests in flight take, and shorter than the time after which a silent leader's followers hibernate.
const SETTLE_MS: u64 = 500;
/// Longer than an election timeout and a lease together.
const STEADY_MS: u64 = 30_000;
const SEEDS: Range<u64> = 0..2;
const NODES: [NodeId; 3] = [1, 2, 3];

/// Three nodes with one channel, the product's own timers, and the fast path disabled on `off`.
fn mixed(seed: u64, off: NodeId) -> Shape {
    Shape {
        nodes: 3,
        channels: 1,
        clients_per_node: 1,
        latency_ms_max: 2,
        think_ms_max: 100,
        election_timeout_ms: 6_000,
        heartbeat_ms: 2_000,
        idle_ms: 600_000,
        has_agenda: false,
        openraft_only: 1 << (off - 1),
        ..shape(seed)
    }
}

/// Returns a cluster whose channel has messages, with the channel's group and its leader.
fn started(shape: Shape) -> (World, u64, NodeId) {
    let mut world = World::new(shape);
    // Otherwise each node's client would create a channel.
    world.quieten(&[2, 3]);
    assert_eq!(world.acknowledge(1, WAIT_MS_MAX), Ok(()));
    world.quieten(&[]);
    assert_eq!(world.acknowledge(20, WAIT_MS_MAX), Ok(()));
    let group = world.common.channels.borrow()[0].group;
    let leader = world.leader(group).expect("a write was just acknowledged");
    (world, group, leader)
}

fn term(world: &World, group: u64) -> u64 {
    let held = world.disks.values().map(|disk| disk.held(GroupId(group)));
    let votes = held.filter_map(|held| held.expect("the disk is readable").vote);
    votes.map(|vote| vote.term).max().unwrap_or(0)
}

fn on_fast_path(world: &World) -> Vec<NodeId> {
    let nodes = world.common.nodes.borrow();
    let fast = nodes
        .iter()
        .filter(|(_, node)| metric(node, "groups_steady") > 0);
    fast.map(|(id, _)| *id).collect()
}

fn except(nodes: &[NodeId]) -> Vec<NodeId> {
    let all = NODES.into_iter();
    all.filter(|node| !nodes.contains(node)).collect()
}

#[test]
fn the_usual_seeds_disable_the_fast_path_on_no_nodes_on_some_and_on_all() {
    let counts = crate::USUAL.map(storm_shape).map(|shape| {
        let off = (1..=shape.nodes).filter(|node| !shape.has_fast_path(*node));
        (off.count() as u64, shape.nodes)
    });
    let counts: Vec<_> = counts.collect();
    assert!(counts.iter().any(|(off, _)| *off == 0));
    assert!(counts.iter().any(|(off, nodes)| (1..*nodes).contains(off)));
    assert!(counts.iter().any(|(off, nodes)| off == nodes));
}

#[test]
fn steady_writes_cause_no_election_and_no_needless_fall_back() {
    for (seed, off) in SEEDS.flat_map(|seed| NODES.map(|off| (seed, off))) {
        let (mut world, group, leader) = started(mixed(seed, off));
        let before = term(&world, group);
        let naps = world.naps();
        assert_eq!(world.pass(STEADY_MS), Ok(()));
        assert_eq!(world.naps(), naps, "seed {seed}, node {off} off");
        let context = format!("seed {seed}, node {off} off, node {leader} leads");
        assert_eq!(term(&world, group), before, "{context}");
        if leader != off {
            assert_eq!(on_fast_path(&world), except(&[off]), "{context}");
        }
    }
}

#[test]
fn a_failover_takes_one_term_and_leaves_no_follower_detached() {
    let mut fast_winners = 0;
    for (seed, off) in SEEDS.flat_map(|seed| NODES.map(|off| (seed, off))) {
        let (mut world, group, dead) = started(mixed(seed, off));
        world.quieten(&NODES);
        // The fast path's election needs logs that end at the same entry.
        assert_eq!(
            world.until("all are even", SETTLE_MS, World::is_even),
            Ok(())
        );
        assert_eq!(world.pass(SETTLE_MS / 2), Ok(()));
        let before = term(&world, group);
        world.crash(dead, Loss::Nothing);
        world.quieten(&[]);
        assert_eq!(world.acknowledge(20, WAIT_MS_MAX), Ok(()));
        let leader = world.leader(group).expect("a write was just acknowledged");
        let context = format!("seed {seed}, node {off} off, node {leader} replaced node {dead}");
        assert_eq!(term(&world, group), before + 1, "{context}");
        if dead != off && leader != off {
            assert_eq!(on_fast_path(&world), [leader], "{context}");
            fast_winners += 1;
        }
    }
    assert!(
        fast_winners > 0,
        "openraft never voted for a fast-path candidate"
    );
}
