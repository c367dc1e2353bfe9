//! Damaged replicas. A node finds the damage while it runs and restarts by itself, or starts with a group set aside.
//! It must fetch the group without breaking any promise.
//!
//! Invariants: no repair takes a serving group's majority away, and none discards the last copy of an entry.

use std::collections::BTreeMap;
use std::collections::BTreeSet;

use accord_raft::ClusterChange;
use accord_raft::NodeId;
use accord_raft::sim::Bug;
use accord_storage::GroupId;
use accord_storage::sim::Fsync;
use accord_storage::sim::Loss;
use accord_storage::sim::random;

use crate::membership::WAIT_MS_MAX;
use crate::membership::calm_shape;
use crate::membership::finish;
use crate::operator;
use crate::rejoin;
use crate::rejoin::Stage;
use crate::world::Shape;
use crate::world::World;

/// The mean time between two strikes on running nodes.
const STRIKE_MS: u64 = 3_000;
/// The time after a crash from which every safety check knows of it.
const NOTICED_MS: u64 = 4_000;
/// A group serves if it has committed an entry within this time, in which no link times out.
const SERVING_MS: u64 = 500;
/// Longer than a repair waits for anything but its safety check.
const PATIENT_MS: u64 = 20_000;

#[derive(Default)]
pub struct Repairs {
    requested: BTreeSet<NodeId>,
    /// For each node that has stopped, the time from which the others must know that.
    known_from_ms: BTreeMap<NodeId, u64>,
    /// The length of each group's committed log, and the time at which it last grew.
    grown: BTreeMap<u64, (u64, u64)>,
    restarts: u64,
}

impl Repairs {
    pub fn request(&mut self, node: NodeId) {
        self.requested.insert(node);
    }

    pub fn crashed(&mut self, node: NodeId, now_ms: u64) {
        self.requested.remove(&node);
        self.known_from_ms.insert(node, now_ms + NOTICED_MS);
    }
}

#[test]
fn a_repair_waits_for_a_node_that_is_away() {
    assert_eq!(repair_beside_an_absence(None), Ok(()));
    let caught = repair_beside_an_absence(Some(Bug::UnsafeRestart)).unwrap_err();
    assert!(caught.contains("takes the majority of group"), "{caught}");
}

fn repair_beside_an_absence(bug: Option<Bug>) -> Result<(), String> {
    let (mut world, groups) = three_nodes(3)?;
    accord_raft::sim::plant(bug);
    world.crash(3, Loss::Unsynced);
    world.pass(NOTICED_MS)?;
    damage(&world, 1, groups[0], false);
    world.pass(4 * PATIENT_MS)?;
    assert_eq!(world.common.repairs.borrow().restarts, 0);
    world.restart(3);
    verify(&mut world, WAIT_MS_MAX)?;
    assert_eq!(world.common.repairs.borrow().restarts, 1);
    finish(&mut world)
}

#[test]
fn a_repair_waits_for_a_rejoin() {
    assert_eq!(repair_beside_a_rejoin(None), Ok(()));
    let caught = repair_beside_a_rejoin(Some(Bug::UnsafeRestart)).unwrap_err();
    assert!(caught.contains("takes the majority of group"), "{caught}");
}

fn repair_beside_a_rejoin(bug: Option<Bug>) -> Result<(), String> {
    let (mut world, groups) = three_nodes(3)?;
    accord_raft::sim::plant(bug);
    rejoin::lose_disk(&mut world, 3);
    world.until("the rejoin begins", WAIT_MS_MAX, |world| {
        rejoin::stage(&world.common, 3) == Some(Stage::Fetching)
            && world.common.nodes.borrow().contains_key(&3)
    })?;
    // A slow disk prolongs the rejoin, while all links stay up.
    slow_down(&world, 3, PATIENT_MS / 2);
    damage(&world, 1, groups[0], false);
    world.pass(PATIENT_MS)?;
    assert_eq!(world.common.repairs.borrow().restarts, 0);
    world.disks[&3].set_fsync(Fsync::default());
    verify(&mut world, WAIT_MS_MAX)?;
    assert_eq!(world.common.repairs.borrow().restarts, 1);
    finish(&mut world)
}

#[test]
fn a_repair_keeps_the_only_copy_of_a_channel() {
    assert_eq!(repair_the_only_copy(None), Ok(()));
    let caught = repair_the_only_copy(Some(Bug::DiscardedLastCopy)).unwrap_err();
    assert!(caught.contains("discards the last copy"), "{caught}");
}

fn repair_the_only_copy(bug: Option<Bug>) -> Result<(), String> {
    let (mut world, groups) = three_nodes(1)?;
    accord_raft::sim::plant(bug);
    let holders = world.common.checker.borrow().replicas(groups[0]);
    for node in holders {
        damage(&world, node, groups[0], false);
    }
    world.pass(4 * PATIENT_MS)
}

#[test]
fn a_directory_that_is_damaged_on_every_node_stays_in_use() -> Result<(), String> {
    let (mut world, _) = three_nodes(3)?;
    (1..=3).for_each(|node| damage(&world, node, 0, false));
    world.pass(PATIENT_MS)?;
    assert_eq!(world.common.repairs.borrow().restarts, 0);
    finish(&mut world)
}

#[test]
fn two_nodes_whose_halted_replicas_need_each_other_are_both_repaired() -> Result<(), String> {
    let (mut world, groups) = three_nodes(3)?;
    damage(&world, 1, groups[0], true);
    damage(&world, 2, groups[1], true);
    verify(&mut world, WAIT_MS_MAX)?;
    finish(&mut world)
}

#[test]
fn a_repair_of_a_halted_replica_waits_for_peers_that_fetch_another_channel() -> Result<(), String> {
    let (mut world, groups) = three_nodes(3)?;
    let fetched = GroupId(groups[0]);
    world.until("node 3 has the longest log", WAIT_MS_MAX, |world| {
        let last = |node| world.disks[&node].held(fetched).unwrap().last();
        last(3) >= last(1).max(last(2))
    })?;
    for node in [1, 2] {
        world.crash(node, Loss::Nothing);
    }
    damage(&world, 3, groups[1], true);
    world.pass(NOTICED_MS)?;
    for node in [1, 2] {
        set_aside(&world, node, groups[0], false);
        world.restart(node);
    }
    world.until("node 3 restarts", WAIT_MS_MAX, |world| {
        world.common.repairs.borrow().restarts > 0
    })?;
    assert!(!world.disks.values().any(|it| it.is_set_aside(fetched)));
    verify(&mut world, WAIT_MS_MAX)?;
    finish(&mut world)
}

#[test]
fn a_peer_that_missed_the_end_of_a_repair_counts_the_node_after_a_restart() -> Result<(), String> {
    let (mut world, groups) = three_nodes(3)?;
    world.crash(1, Loss::Nothing);
    set_aside(&world, 1, 0, false);
    world.restart(1);
    world.until("node 1 starts", WAIT_MS_MAX, |world| {
        world.common.nodes.borrow().contains_key(&1)
    })?;
    // Node 2 learns of the repair, which a slow disk prolongs.
    slow_down(&world, 1, 2_000);
    world.pass(1_000)?;
    world.disks[&1].set_fsync(Fsync::default());
    world.cut_off(2);
    let has_directory = |world: &World| !world.disks[&1].is_set_aside(GroupId(0));
    assert!(!has_directory(&world));
    world.until("node 1 has the directory", WAIT_MS_MAX, has_directory)?;
    world.pass(NOTICED_MS)?;
    world.crash(1, Loss::Nothing);
    world.restart(1);
    world.join(2);
    damage(&world, 2, groups[0], false);
    verify(&mut world, WAIT_MS_MAX)?;
    finish(&mut world)
}

#[test]
fn a_lower_replication_keeps_an_intact_copy() -> Result<(), String> {
    let (mut world, groups) = serving(calm_shape(1, 3, 3, 1))?;
    for group in groups {
        damage(&world, 1, group, false);
    }
    operator::order(&world, ClusterChange::SetReplication(1));
    operator::settle(&mut world)?;
    verify(&mut world, WAIT_MS_MAX)?;
    finish(&mut world)
}

fn three_nodes(replication: usize) -> Result<(World, Vec<u64>), String> {
    serving(calm_shape(1, 3, replication, 0))
}

/// Returns a cluster that serves, and its channels' groups.
fn serving(shape: Shape) -> Result<(World, Vec<u64>), String> {
    let mut world = World::new(Shape {
        has_damage: true,
        ..shape
    });
    world.acknowledge(20, WAIT_MS_MAX)?;
    let groups = Vec::from_iter(world.common.channels.borrow().iter().map(|it| it.group));
    Ok((world, groups))
}

fn damage(world: &World, node: NodeId, group: u64, halts: bool) {
    world.note(format_args!("running damage {node} {group} {halts}"));
    if halts {
        world.common.checker.borrow_mut().may_repeat(node);
    }
    world.common.nodes.borrow()[&node].damage(group, halts);
}

fn slow_down(world: &World, node: NodeId, fsync_ms: u64) {
    world.disks[&node].set_fsync(Fsync {
        usual_ms_min: fsync_ms,
        usual_ms_max: fsync_ms,
        long_one_in: 0,
        ..Fsync::default()
    });
}

fn is_intact(world: &World, node: NodeId, group: u64) -> bool {
    !world.disks[&node].is_damaged(GroupId(group)) && rejoin::stage(&world.common, node).is_none()
}

/// Sometimes damages a replica of a running node. One replica of the group stays intact, so that a repair can end.
pub fn strike_running(world: &World) {
    if !world.common.shape.has_damage || !random().is_multiple_of(STRIKE_MS) {
        return;
    }
    let channels = Vec::from_iter(world.common.channels.borrow().iter().map(|it| it.group));
    let group = pick(&channels).filter(|_| !random().is_multiple_of(4));
    let group = group.unwrap_or(0);
    let voters = world.common.checker.borrow().replicas(group);
    let (damaged, intact): (Vec<_>, Vec<_>) =
        (voters.into_iter()).partition(|it| !is_intact(world, *it, group));
    // A move could remove the only intact replica.
    let intact_min = if world.common.shape.spares > 0 { 3 } else { 2 };
    let node = pick(&intact).filter(|it| world.common.nodes.borrow().contains_key(it));
    if let Some(node) = node.filter(|_| intact.len() >= intact_min) {
        let halts = group != 0 && damaged.is_empty() && random().is_multiple_of(3);
        damage(world, node, group, halts);
    }
}

/// Sometimes damages one replica of a node that is down.
pub fn strike(world: &World, node: NodeId) {
    let shape = world.common.shape;
    if !shape.has_damage || shape.spares > 0 {
        return;
    }
    let groups = Vec::from_iter(world.common.checker.borrow().lengths().into_keys());
    let Some(group) = pick(&groups) else {
        return;
    };
    let (id, mut others) = (
        GroupId(group),
        world.common.checker.borrow().replicas(group),
    );
    let is_held = others.contains(&node);
    others.retain(|other| *other != node);
    let (lost, intact): (Vec<_>, Vec<_>) = others
        .into_iter()
        .partition(|it| !is_intact(world, *it, group));
    // A node sets a replica aside only if an intact one has its whole log.
    let own = world.disks[&node].held(id).ok().and_then(|it| it.last());
    let has_log = |other| {
        world.disks[other]
            .durable(id)
            .is_ok_and(|it| it.last() >= own)
    };
    if !is_held || !is_intact(world, node, group) || !intact.iter().any(has_log) {
        return;
    }
    let loses_vote = lost.is_empty() && random().is_multiple_of(3);
    set_aside(world, node, group, loses_vote);
}

/// Makes a node that is down set a replica aside when it starts.
fn set_aside(world: &World, node: NodeId, group: u64, loses_vote: bool) {
    world.note(format_args!("damage {node} {group} {loses_vote}"));
    // The length of the log is unreadable afterwards.
    let mut checker = world.common.checker.borrow_mut();
    checker.damaged(node, group, &world.disks);
    world.disks[&node].damage(GroupId(group), loses_vote);
}

/// Restarts the nodes that ask for it, as their process would.
///
/// # Errors
/// If a restart breaks an invariant.
pub fn restart_for_repairs(world: &mut World) -> Result<(), String> {
    if !world.common.shape.has_damage {
        return Ok(());
    }
    let (common, now_ms) = (std::rc::Rc::clone(&world.common), world.now_ms());
    for (group, length) in common.checker.borrow().lengths() {
        let mut repairs = common.repairs.borrow_mut();
        let grown = repairs.grown.entry(group).or_default();
        if grown.0 < length {
            *grown = (length, now_ms);
        }
    }
    let requested = common.repairs.borrow().requested.clone();
    for node in requested {
        check_majorities(world, node)?;
        check_copies(world, node)?;
        world.crash(node, Loss::Nothing);
        world.restart(node);
        let mut repairs = common.repairs.borrow_mut();
        // Its claim of the turn has announced this restart.
        repairs.known_from_ms.insert(node, now_ms);
        repairs.restarts += 1;
    }
    Ok(())
}

fn check_majorities(world: &World, node: NodeId) -> Result<(), String> {
    let (repairs, now_ms) = (world.common.repairs.borrow(), world.now_ms());
    for (group, (_, grown_ms)) in &repairs.grown {
        let voters = world.common.checker.borrow().replicas(*group);
        let is_missing = |voter: &&NodeId| {
            let is_out =
                !world.is_running(**voter) || world.disks[*voter].is_set_aside(GroupId(*group));
            let known_from_ms = repairs.known_from_ms.get(*voter);
            let lost_ms = rejoin::missing_since_ms(world, **voter, *group);
            **voter == node
                || lost_ms.is_some_and(|ms| ms + NOTICED_MS <= now_ms)
                || (is_out && known_from_ms.is_some_and(|ms| *ms <= now_ms))
        };
        let missing = Vec::from_iter(voters.iter().filter(is_missing));
        let is_serving = now_ms < grown_ms + SERVING_MS && voters.len() >= 3;
        if is_serving && voters.contains(&node) && 2 * missing.len() >= voters.len() {
            return Err(format!(
                "the repair of node {node} takes the majority of group {group} away: {missing:?} of {voters:?} are missing"
            ));
        }
    }
    Ok(())
}

fn check_copies(world: &World, node: NodeId) -> Result<(), String> {
    let lengths = world.common.checker.borrow().lengths();
    for id in world.disks[&node].due() {
        let length = |node: &NodeId| world.log_length(*node, id.0);
        let needed = length(&node).min(lengths.get(&id.0).copied().unwrap_or(0));
        let mut others = world.disks.iter().filter(|(other, _)| {
            **other != node && rejoin::missing_since_ms(world, **other, id.0).is_none()
        });
        if !others.any(|(other, disk)| !disk.due().contains(&id) && length(other) >= needed) {
            return Err(format!(
                "the repair of node {node} discards the last copy of entries of group {id}"
            ));
        }
    }
    Ok(())
}

fn pick(items: &[u64]) -> Option<u64> {
    let place = random() % items.len().max(1) as u64;
    items.get(usize::try_from(place).ok()?).copied()
}

/// Waits until all repairs and rejoins have ended, and checks that no scrub has seen a difference between replicas.
pub fn verify(world: &mut World, ms_max: u64) -> Result<(), String> {
    let statuses = |world: &World| {
        let nodes = world.common.nodes.borrow();
        Vec::from_iter(nodes.iter().filter_map(|(id, node)| node.scrub_status(*id)))
    };
    world.until("all damage is repaired", ms_max, |world| {
        let is_listed = |node: &NodeId| world.common.nodes.borrow().contains_key(node);
        world.ids().iter().all(is_listed)
            && world.common.rejoin.borrow().is_none()
            && statuses(world).iter().all(|it| it.replicas_damaged == 0)
    })?;
    match statuses(world)
        .into_iter()
        .find(|it| !it.diverged.is_empty())
    {
        Some(status) => Err(format!("a scrub has found a divergence: {status:?}")),
        None => Ok(()),
    }
}
