//! Groups that sleep: what they miss comes to them, and what is in use does not sleep.

use accord_raft::NodeId;
use accord_storage::GroupId;
use accord_storage::sim::Loss;

use crate::run::shape;
use crate::world::Naps;
use crate::world::Shape;
use crate::world::World;

/// Time for a small cluster to do something, in simulated milliseconds.
const WAIT_MS_MAX: u64 = 60_000;
/// Longer than a link takes to be lost, or to be made again.
const LINKS_MS: u64 = 5_000;
/// How long nobody may have noticed anything, or a client reads.
const WHILE_MS: u64 = 20_000;
/// Longer than requests that are under way take.
const ANSWERED_MS: u64 = 200;
const SEEDS: std::ops::Range<u64> = 0..4;

/// Three nodes whose channels have messages and are asleep; nobody asks for anything.
fn sleepy(seed: u64) -> Result<World, String> {
    sleepy_with(seed, 0)
}

/// Like [`sleepy`], with [`Shape::openraft_only`].
fn sleepy_with(seed: u64, openraft_only: u64) -> Result<World, String> {
    let mut world = World::new(Shape {
        openraft_only,
        nodes: 3,
        latency_ms_max: 5,
        idle_ms: 400,
        think_ms_max: 100,
        election_timeout_ms: 6_000,
        heartbeat_ms: 2_000,
        has_agenda: false,
        ..shape(seed)
    });
    write(&mut world, &[1, 2, 3], 20)?;
    sleep(&mut world, &[1, 2, 3])?;
    Ok(world)
}

/// Has clients write through these nodes until so many messages more are acknowledged.
fn write(world: &mut World, through: &[NodeId], count: u64) -> Result<(), String> {
    let others: Vec<NodeId> = world
        .ids()
        .into_iter()
        .filter(|node| !through.contains(node))
        .collect();
    world.quieten(&others);
    world.acknowledge(count, WAIT_MS_MAX)?;
    world.quieten(&world.ids());
    Ok(())
}

fn sleep(world: &mut World, nodes: &[NodeId]) -> Result<(), String> {
    world.until("these nodes' channels sleep", WAIT_MS_MAX, |world| {
        world.is_asleep(nodes)
    })
}

/// Packets are dropped, so the node that is cut off notices nothing but silence.
#[test]
fn what_a_node_missed_comes_although_nobody_asks() {
    for seed in SEEDS {
        for away in 1..=3 {
            assert_eq!(missed(seed, away), Ok(()), "seed {seed}, node {away}");
        }
    }
}

fn missed(seed: u64, away: NodeId) -> Result<(), String> {
    let mut world = sleepy(seed)?;
    let others: Vec<NodeId> = world.ids().into_iter().filter(|id| *id != away).collect();
    world.cut_off(away);
    write(&mut world, &others, 12)?;
    sleep(&mut world, &others)?;
    world.join(away);
    world.until("nothing is missing anywhere", WAIT_MS_MAX, World::is_even)?;
    sleep(&mut world, &[1, 2, 3])
}

/// The restarts lose the leaders' lists of what the node has missed.
#[test]
fn a_node_catches_up_after_the_others_have_restarted() -> Result<(), String> {
    let mut world = sleepy(0)?;
    world.close_sockets();
    world.crash(3, Loss::Nothing);
    write(&mut world, &[1, 2], 12)?;
    sleep(&mut world, &[1, 2])?;
    for node in 1..=3 {
        world.crash(node, Loss::Nothing);
        world.restart(node);
        world.pass(LINKS_MS)?;
    }
    let lengths = world.common.checker.borrow().lengths();
    world.until("node 3 has every entry", WAIT_MS_MAX, |world| {
        lengths.iter().all(|(group, length)| {
            let held = world.disks[&3].held(GroupId(*group));
            held.is_ok_and(|it| it.last().is_some_and(|last| last.index + 1 >= *length))
        })
    })
}

#[test]
fn what_missed_nothing_sleeps_on_when_links_come_back() {
    for seed in SEEDS {
        assert_eq!(missed_nothing(seed), Ok(Naps::default()), "seed {seed}");
    }
}

/// How many replicas were opened and closed meanwhile.
fn missed_nothing(seed: u64) -> Result<Naps, String> {
    let mut world = sleepy(seed)?;
    let before = world.naps();
    for away in 1..=3 {
        world.cut_off(away);
        world.pass(LINKS_MS)?;
        world.join(away);
        world.pass(LINKS_MS)?;
    }
    let after = world.naps();
    Ok(Naps {
        wakes: after.wakes - before.wakes,
        sleeps: after.sleeps - before.sleeps,
    })
}

#[test]
fn what_is_read_on_any_node_stays_awake() {
    for seed in SEEDS {
        for reader in 1..=3 {
            assert_eq!(
                read_all_the_time(seed, reader),
                Ok(0),
                "seed {seed}, node {reader}"
            );
        }
    }
}

/// How often replicas were closed while a client read on one node what that node has.
fn read_all_the_time(seed: u64, reader: NodeId) -> Result<u64, String> {
    let mut world = sleepy(seed)?;
    world.watch(&[reader]);
    world.pass(LINKS_MS)?;
    let before = world.naps();
    world.pass(WHILE_MS)?;
    Ok(world.naps().sleeps - before.sleeps)
}

/// What opens the replicas of a restarted node.
#[derive(Clone, Copy, Debug)]
enum Opener {
    StaleReads,
    /// Status requests read no messages.
    StatusRequests,
    /// The replicas open while no leader can be reached.
    StatusRequestsInPartition,
}

/// Rows are written without an fsync of their own, and a leader sends each commit index once.
#[test]
fn a_follower_that_lost_applied_rows_catches_up_in_an_idle_channel() {
    check_lost_rows(|seed, node| lost_rows(seed, node, 0, Opener::StaleReads, WHILE_MS));
}

#[test]
fn a_follower_that_lost_applied_rows_catches_up_without_a_read() {
    check_lost_rows(|seed, node| lost_rows(seed, node, 0, Opener::StatusRequests, LINKS_MS));
}

#[test]
fn a_follower_that_lost_applied_rows_catches_up_after_a_partition() {
    let opener = Opener::StatusRequestsInPartition;
    check_lost_rows(|seed, node| lost_rows(seed, node, 0, opener, WHILE_MS));
}

/// A fast-path leader sends no heartbeats that would repeat the commit index to an openraft follower.
#[test]
fn a_follower_without_the_fast_path_catches_up_before_its_election_timeout() {
    check_lost_rows(|seed, node| {
        lost_rows(seed, node, 1 << (node - 1), Opener::StaleReads, LINKS_MS)
    });
}

/// Runs a scenario for each seed and node, and checks that some crash lost rows.
fn check_lost_rows(scenario: impl Fn(u64, NodeId) -> Result<bool, String>) {
    let mut fell_behind = 0;
    for seed in SEEDS {
        for node in 1..=3 {
            let was_behind = scenario(seed, node);
            assert!(
                was_behind.is_ok(),
                "seed {seed}, node {node}: {was_behind:?}"
            );
            fell_behind += usize::from(was_behind == Ok(true));
        }
    }
    assert!(fell_behind > 0, "no crash lost any rows");
}

/// Returns whether the crash lost rows. No write follows it.
fn lost_rows(
    seed: u64,
    node: NodeId,
    openraft_only: u64,
    opener: Opener,
    ms_max: u64,
) -> Result<bool, String> {
    let mut world = sleepy_with(seed, openraft_only)?;
    write(&mut world, &[1, 2, 3], 5)?;
    world.until("all is applied", WAIT_MS_MAX, World::is_even)?;
    world.pass(ANSWERED_MS)?;
    // A node compares the channels that it has sockets for as soon as its links come up.
    world.close_sockets();
    world.crash(node, Loss::Unsynced);
    let is_behind = |world: &World| {
        let channels = world.common.channels.borrow();
        let mut held = channels
            .iter()
            .map(|it| world.disks[&node].held(GroupId(it.group)));
        held.any(|held| held.is_ok_and(|held| held.applied < held.last()))
    };
    world.restart(node);
    // A replica that is opened before the links are up would look for its leader.
    world.pass(LINKS_MS)?;
    let was_behind = is_behind(&world);
    match opener {
        Opener::StaleReads => world.watch(&[node]),
        Opener::StatusRequests => world.common.polled.set(Some(node)),
        Opener::StatusRequestsInPartition => {
            world.cut_off(node);
            world.common.polled.set(Some(node));
            world.pass(WHILE_MS)?;
            world.join(node);
        }
    }
    world.until("the follower has applied its log", ms_max, |world| {
        !is_behind(world)
    })?;
    Ok(was_behind)
}

/// The winner of an election detaches the nodes that were down when the election began.
#[test]
fn a_node_that_returns_during_an_election_receives_later_entries() {
    for down_ms in (0..1_200).step_by(100) {
        let result = returned_during_election(down_ms);
        assert_eq!(result, Ok(()), "down for {down_ms} ms");
    }
}

/// Reads on the other nodes prevent hibernation, which would also repair the follower.
fn returned_during_election(down_ms: u64) -> Result<(), String> {
    let mut world = sleepy(0)?;
    world.close_sockets();
    world.watch(&[1, 2, 3]);
    write(&mut world, &[1, 2, 3], 10)?;
    world.pass(LINKS_MS)?;
    let mut leaders = world.leaders();
    leaders.remove(&0);
    let (_, node) = leaders.pop_first().ok_or("no channel has a leader")?;
    let others: Vec<NodeId> = world.ids().into_iter().filter(|id| *id != node).collect();
    // Only the link between the two voters is slow, so that their election takes long.
    world.set_round_trip(others[0], 300);
    world.set_round_trip(node, 2);
    world.watch(&others);
    world.crash(node, Loss::Unsynced);
    world.pass(down_ms)?;
    world.restart(node);
    world.pass(2_000)?;
    world.set_round_trip(others[0], 2);
    // A linearizable read would open the replica on every node.
    world.common.posts_only.set(true);
    write(&mut world, &others, 10)?;
    world.until("the node has every entry", 1_000, |world| {
        let channels = world.common.channels.borrow();
        channels.iter().all(|channel| {
            let held = |node: &NodeId| world.disks[node].held(GroupId(channel.group)).ok();
            held(&node).map(|it| it.last()) == held(&others[0]).map(|it| it.last())
        })
    })
}
