//! Nodes that come and go, and replicas that move (docs/adr/0040, 0041).

use std::cell::Cell;
use std::ops::Range;
use std::rc::Rc;

use accord_raft::ClusterChange;
use accord_raft::Consistency;
use accord_raft::NodeId;
use accord_raft::sim::Bug;
use accord_storage::sim::Loss;

use crate::clients;
use crate::features::Coverage;
use crate::operator;
use crate::run;
use crate::world::Shape;
use crate::world::World;
use crate::world::metric;
use crate::world::name;

/// The time for a small cluster to do something, in simulated milliseconds.
pub const WAIT_MS_MAX: u64 = 60_000;
/// The seeds of the scenarios with planted bugs.
const PLANTED_SEEDS: Range<u64> = 0..4;

#[test]
fn every_promise_holds_while_the_cluster_changes() {
    let (mut failures, mut features, mut memberships) = (Vec::new(), Vec::new(), 0);
    for seed in crate::seeds(5..9, 2) {
        let shape = Shape {
            spares: 3,
            clients_per_node: 1,
            // Shorter than many faults, so that nodes are replaced and return.
            replace_dead_after_ms: (seed % 8 >= 5).then_some(1_000),
            ..run::storm_shape(seed)
        };
        match run::run_shape(shape) {
            Ok(outcome) => {
                eprintln!("membership seed {seed}: {outcome}");
                memberships += outcome.coverage.memberships;
                features.push(outcome.features);
            }
            Err(what) => {
                eprintln!("membership {what}");
                failures.push(what);
            }
        }
    }
    assert!(failures.is_empty(), "{}", failures.join("\n\n"));
    assert!(memberships > 0, "no membership changed");
    Coverage::assert_complete(&features);
}

#[test]
fn one_node_grows_to_five_and_every_original_is_replaced() -> Result<(), String> {
    let mut world = calm(1, 1, 1, 7)?;
    for (nodes, replicas) in [(2..=3, 3), (4..=5, 5)] {
        nodes.for_each(|node| operator::add(&mut world, node));
        operator::settle(&mut world)?;
        change(&mut world, [ClusterChange::SetReplication(replicas)])?;
    }
    change(
        &mut world,
        [
            ClusterChange::SetReplication(3),
            ClusterChange::Remove(1),
            ClusterChange::Remove(2),
        ],
    )?;
    // A dead node is removed before its replacement has joined.
    world.switch_off(3);
    operator::add(&mut world, 6);
    world.until("node 6 is active", WAIT_MS_MAX, |world| {
        operator::roster(world)
            .nodes
            .values()
            .all(|it| it.state.holds_replicas())
            && operator::roster(world).state(6).is_some()
    })?;
    change(&mut world, [ClusterChange::Remove(3)])?;
    assert_eq!(world.ids(), [4, 5, 6]);
    finish(&mut world)
}

#[test]
fn changes_without_faults_wait_for_no_election_timeout() -> Result<(), String> {
    for seed in 0..2 {
        let mut world = World::new(Shape {
            channels: 12,
            election_timeout_ms: 60_000,
            latency_ms_max: 1 + seed * 10,
            ..calm_shape(seed, 3, 3, 3)
        });
        world.acknowledge(50, WAIT_MS_MAX)?;
        for node in 4..=6 {
            let began_ms = world.now_ms();
            operator::add(&mut world, node);
            operator::settle(&mut world)?;
            let leader = world.leader(0).ok_or("the directory has no leader")?;
            change(&mut world, [ClusterChange::Remove(leader)])?;
            let took_ms = world.now_ms() - began_ms;
            assert!(took_ms < 10_000, "seed {seed}, node {node}: {took_ms} ms");
        }
    }
    Ok(())
}

#[test]
fn five_voters_replace_a_deposed_leader_before_its_lease_expires() -> Result<(), String> {
    let mut world = World::new(Shape {
        election_timeout_ms: 60_000,
        ..calm_shape(4, 5, 5, 1)
    });
    world.acknowledge(50, WAIT_MS_MAX)?;
    for rival in world.ids() {
        let node = world.common.nodes.borrow()[&rival].clone();
        let campaign = async move { node.campaign(0).await };
        world.common.orders.borrow_mut().on_node(rival, campaign);
        world.pass(1_000)?;
        world.until("all nodes are ready", 10_000, |world| {
            let nodes = world.common.nodes.borrow();
            nodes.values().all(|node| node.ready().is_ok())
        })?;
    }
    Ok(())
}

/// openraft rejects writes during a transfer. The followers restart on the fast path, where they expect no
/// heartbeats, so only the leader can end it.
#[test]
fn a_leadership_transfer_outlasts_the_death_of_all_successors() -> Result<(), String> {
    let mut world = World::new(Shape {
        channels: 1,
        election_timeout_ms: 60_000,
        idle_ms: 600_000,
        ..calm_shape(0, 3, 3, 1)
    });
    world.acknowledge(20, WAIT_MS_MAX)?;
    let group = world.common.channels.borrow()[0].group;
    let leader = world.leader(group).ok_or("the group has no leader")?;
    let mut followers = world.ids();
    followers.retain(|node| *node != leader);
    followers
        .iter()
        .for_each(|node| world.crash(*node, Loss::Unsynced));
    let (node, successor) = (world.common.nodes.borrow()[&leader].clone(), followers[0]);
    let transfer = async move { node.hand_over(group, successor).await };
    world.common.orders.borrow_mut().on_node(leader, transfer);
    world.pass(5_000)?;
    followers.iter().for_each(|node| world.restart(*node));
    world.acknowledge(20, 15_000)
}

#[test]
fn a_node_that_was_down_finds_a_cluster_of_strangers() -> Result<(), String> {
    let mut world = calm(2, 3, 3, 4)?;
    world.crash(3, Loss::Unsynced);
    (4..=7).for_each(|node| operator::add(&mut world, node));
    world.until("all have joined", WAIT_MS_MAX, |world| {
        world.common.checker.borrow().replicas(0) == [1, 2, 4, 5, 6, 7]
    })?;
    operator::order(&world, ClusterChange::Remove(1));
    operator::order(&world, ClusterChange::Remove(2));
    world.until("nodes 1 and 2 have exited", WAIT_MS_MAX, |world| {
        world.common.orders.borrow().exited.len() == 2
    })?;
    world.switch_off(1);
    world.switch_off(2);
    world.restart(3);
    operator::settle(&mut world)?;
    finish(&mut world)
}

#[test]
fn a_voter_that_missed_a_move_finds_the_leader_of_a_sleeping_channel() -> Result<(), String> {
    let mut world = calm(3, 3, 3, 3)?;
    world.close_sockets();
    world.quieten(&Vec::from_iter(1..=6));
    world.crash(3, Loss::Unsynced);
    (4..=6).for_each(|node| operator::add(&mut world, node));
    world.until("all have joined", WAIT_MS_MAX, |world| {
        world.common.checker.borrow().replicas(0) == [1, 2, 4, 5, 6]
    })?;
    for node in [6, 1, 2] {
        operator::order(&world, ClusterChange::Remove(node));
        world.until("the node has exited", WAIT_MS_MAX, |world| {
            world.common.orders.borrow().exited.contains(&node)
        })?;
        world.switch_off(node);
    }
    // The restarts erase the leaders' memory of what node 3 has missed.
    (4..=5).for_each(|node| world.crash(node, Loss::Unsynced));
    (3..=5).for_each(|node| world.restart(node));
    world.until("node 3 runs", WAIT_MS_MAX, |world| {
        let nodes = world.common.nodes.borrow();
        nodes.get(&3).is_some_and(|node| node.ready().is_ok())
    })?;
    let (common, has_read) = (Rc::clone(&world.common), Rc::new(Cell::new(false)));
    let done = Rc::clone(&has_read);
    let reads = async move {
        let (node, channels) = (
            common.nodes.borrow()[&3].clone(),
            common.channels.borrow().clone(),
        );
        for channel in channels {
            while node
                .head(&channel, Consistency::Linearizable)
                .await
                .is_err()
            {
                clients::pause(100).await;
            }
        }
        done.set(true);
    };
    world.common.orders.borrow_mut().on_node(3, reads);
    world.until("node 3 has read every channel", 15_000, |_| has_read.get())
}

/// Each throttled snapshot takes longer than the leader keeps its log, so another must follow it.
#[test]
fn a_throttled_copy_of_a_busy_channel_ends() -> Result<(), String> {
    let mut world = World::new(Shape {
        channels: 2,
        clients_per_node: 3,
        snapshot_after_entries: 40,
        ..calm_shape(0, 4, 1, 1)
    });
    world.acknowledge(2_500, 4 * WAIT_MS_MAX)?;
    change(&mut world, [ClusterChange::SetReplication(4)])
}

/// Measures the cost of a large cluster. Run it with `make sim ARGS='--ignored fifty'`.
#[test]
#[ignore = "a measurement that takes minutes"]
fn fifty_nodes() -> Result<(), String> {
    let mut world = calm(1, 3, 3, 47)?;
    world.close_sockets();
    world.quieten(&Vec::from_iter(1..=50));
    for size in [3, 9, 25, 50] {
        let began_ms = world.now_ms();
        (world.ids().len() as u64 + 1..=size).for_each(|node| operator::add(&mut world, node));
        operator::settle(&mut world)?;
        let joined_ms = world.now_ms() - began_ms;
        world.pass(2_000)?;
        let sent = |world: &World| {
            let nodes = world.common.nodes.borrow();
            ["peer_frames_out_total", "peer_sent_bytes_total"]
                .map(|name| nodes.values().map(|node| metric(node, name)).sum::<u64>() / size)
        };
        let before = sent(&world);
        world.pass(5_000)?;
        let [frames, bytes] = [0, 1].map(|at| (sent(&world)[at] - before[at]) / 5);
        eprintln!(
            "{size} nodes: joined in {joined_ms} ms; an idle node sends {frames} frames and {bytes} bytes a second"
        );
    }
    world.quieten(&Vec::from_iter(4..=50));
    change(&mut world, [ClusterChange::Rebalance])
}

#[test]
fn a_read_confirmed_by_half_of_a_joint_configuration_is_caught() {
    assert_caught(
        Bug::HalfJointRead,
        &["the read index"],
        read_in_joint_configuration,
    );
}

#[test]
fn a_channel_that_is_bootstrapped_twice_is_caught() {
    assert_caught(Bug::SecondBootstrap, &["entry 0 of group"], |seed, bug| {
        let mut world = calm(seed, 3, 1, 1)?;
        accord_raft::sim::plant(bug);
        change(&mut world, [ClusterChange::SetReplication(3)])
    });
}

#[test]
fn a_returning_replica_that_votes_early_is_caught() {
    assert_caught(
        Bug::EarlyVote,
        &["another (", "both lead", "a linearizable read of"],
        return_beside_stale_replica,
    );
}

fn assert_caught(
    bug: Bug,
    violations: &[&str],
    scenario: fn(u64, Option<Bug>) -> Result<(), String>,
) {
    for seed in PLANTED_SEEDS {
        assert_eq!(scenario(seed, None), Ok(()), "seed {seed} without the bug");
    }
    let mut found = PLANTED_SEEDS.filter_map(|seed| scenario(seed, Some(bug)).err());
    let first = found.next().expect("some seed shows the bug");
    assert!(violations.iter().any(|it| first.contains(it)), "{first}");
}

/// Three voters become five. Only the two new nodes receive the joint configuration, and the two old followers
/// elect a leader of their own.
fn read_in_joint_configuration(seed: u64, bug: Option<Bug>) -> Result<(), String> {
    let mut world = calm(seed, 5, 3, 1)?;
    accord_raft::sim::plant(bug);
    world
        .ids()
        .into_iter()
        .for_each(|node| world.set_round_trip(node, 20));
    let group = world.common.channels.borrow()[0].group;
    let mut old = world.common.checker.borrow().replicas(group);
    operator::order(&world, ClusterChange::SetReplication(5));
    let is_joint = |world: &World| {
        let probes = world
            .common
            .nodes
            .borrow()
            .values()
            .flat_map(|node| node.probe())
            .collect::<Vec<_>>();
        probes
            .iter()
            .any(|it| it.group() == group && it.membership().voter_sets().len() == 2)
    };
    world.until(
        "the leader appends the joint configuration",
        WAIT_MS_MAX,
        is_joint,
    )?;
    let leader = world.leader(group).ok_or("the group has no leader")?;
    old.retain(|node| *node != leader);
    isolate(&mut world, &old);
    world.until("the old followers elect a leader", WAIT_MS_MAX, |world| {
        world.leader(group) != Some(leader)
    })?;
    let length = |world: &World| world.common.checker.borrow().lengths()[&group];
    let committed = length(&world) + 15;
    let (common, node) = (
        Rc::clone(&world.common),
        world.common.nodes.borrow()[&old[0]].clone(),
    );
    let posts = async move {
        let channel = common.channels.borrow()[0].clone();
        for _ in 0..30 {
            // The checker has recorded the outcome.
            let _ = clients::send(&common, &node, &channel, clients::draft(None)).await;
        }
    };
    world.common.orders.borrow_mut().on_node(old[0], posts);
    world.until("they commit", WAIT_MS_MAX, |world| {
        length(world) >= committed
    })?;
    let (node, answer) = (
        world.common.nodes.borrow()[&leader].clone(),
        Rc::new(Cell::new(None)),
    );
    let answered = Rc::clone(&answer);
    world
        .common
        .orders
        .borrow_mut()
        .on_node(leader, async move {
            answered.set(Some(node.read_index(group).await))
        });
    world.until("the old leader answers", WAIT_MS_MAX, |_| {
        answer.get().is_some()
    })?;
    match answer.get().flatten() {
        Some(index) if index + 1 < committed => Err(format!(
            "the read index is {index} after {committed} entries"
        )),
        Some(_) | None => Ok(()),
    }
}

/// One of three replicas is down while the channel shrinks to one replica. Another has just returned, empty, when
/// the stale one restarts, and the two are cut off from the rest.
fn return_beside_stale_replica(seed: u64, bug: Option<Bug>) -> Result<(), String> {
    let mut world = calm(seed, 5, 3, 1)?;
    accord_raft::sim::plant(bug);
    let group = world.common.channels.borrow()[0].group;
    let replicas = |world: &World| world.common.checker.borrow().replicas(group);
    let first = replicas(&world);
    // The directory's leader would bring the stale node up to date.
    let directory_leader = world.leader(0);
    let stale = *first
        .iter()
        .find(|node| Some(**node) == directory_leader)
        .unwrap_or(&first[2]);
    world.crash(stale, Loss::Unsynced);
    operator::order(&world, ClusterChange::SetReplication(1));
    world.until("one replica is left", WAIT_MS_MAX, |world| {
        replicas(world).len() == 1 && operator::roster(world).plan.is_none()
    })?;
    world.acknowledge(20, WAIT_MS_MAX)?;
    let returning = *first
        .iter()
        .find(|node| **node != stale && replicas(&world) != [**node])
        .ok_or("no replica left")?;
    world.set_round_trip(returning, 40);
    operator::order(&world, ClusterChange::SetReplication(4));
    world.until("the replica returns", WAIT_MS_MAX, |world| {
        world.common.nodes.borrow()[&returning]
            .probe()
            .iter()
            .any(|it| it.group() == group)
    })?;
    isolate(&mut world, &[stale, returning]);
    world.restart(stale);
    world.pass(15_000)?;
    world.join(stale);
    world.join(returning);
    operator::settle(&mut world)?;
    finish(&mut world)
}

/// Starts a cluster without faults, and waits until it has acknowledged some messages.
fn calm(seed: u64, nodes: u64, replication: usize, spares: u64) -> Result<World, String> {
    let mut world = World::new(calm_shape(seed, nodes, replication, spares));
    world.acknowledge(20, WAIT_MS_MAX)?;
    Ok(world)
}

pub fn calm_shape(seed: u64, nodes: u64, replication: usize, spares: u64) -> Shape {
    Shape {
        nodes,
        spares,
        replication,
        clients_per_node: 1,
        latency_ms_max: 2,
        election_timeout_ms: 600,
        heartbeat_ms: 200,
        think_ms_max: 120,
        ..run::shape(seed)
    }
}

fn change(
    world: &mut World,
    changes: impl IntoIterator<Item = ClusterChange>,
) -> Result<(), String> {
    changes
        .into_iter()
        .for_each(|change| operator::order(world, change));
    operator::settle(world)?;
    world.acknowledge(20, WAIT_MS_MAX)
}

/// Drops all packets between `side` and the other nodes.
pub fn isolate(world: &mut World, side: &[NodeId]) {
    for other in world.ids().into_iter().filter(|node| !side.contains(node)) {
        side.iter()
            .for_each(|node| world.sim.partition(name(*node), name(other)));
    }
}

/// Stops the clients, and waits until every job is done and every replica and socket has every message.
pub fn finish(world: &mut World) -> Result<(), String> {
    world.acknowledge(20, WAIT_MS_MAX)?;
    world.quieten(&world.ids());
    world.until("all that is due is done", 2 * WAIT_MS_MAX, |world| {
        world.common.checker.borrow().unserved().is_none()
    })?;
    world.until("all replicas are even", WAIT_MS_MAX, World::is_even)
}
