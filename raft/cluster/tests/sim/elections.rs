//! Elections of many groups at once, when the node that leads them dies.

use std::collections::BTreeMap;
use std::ops::Range;

use accord_raft::NodeId;
use accord_storage::GroupId;
use accord_storage::sim::Disk;
use accord_storage::sim::Fsync;
use accord_storage::sim::Loss;

use crate::run::shape;
use crate::world::Shape;
use crate::world::World;

/// Time for a cluster to do something, in simulated milliseconds.
const WAIT_MS_MAX: u64 = 60_000;
/// Longer than it takes each replica to learn who leads, and a group of which nobody wants anything to fall asleep.
const SETTLE_MS: u64 = 1_000;
/// A third of them lose their leader.
const CHANNELS: usize = 120;
/// Bounds of an fsync while a thousand votes come in, which a simulation does not feel otherwise: one
/// candidate is not through when the next one's time comes.
const BUSY_MS: (u64, u64) = (60, 90);
/// How long a group may have no leader then.
const LEADERLESS_MS_MAX: u64 = 3_000;
/// Of a hundred groups, how many at least get their leader with the first new term.
const AT_ONCE_PERCENT_MIN: usize = 90;
/// Terms that no group needs more of: a candidate whose votes come late tries again.
const TERMS_MAX: u64 = 2;
const SEEDS: Range<u64> = 0..3;
/// Of the test of leaders that die soon, which needs many lives and few groups.
const SHORT_REIGNS: Range<u64> = 0..24;
/// The number of lives in the test of a leader that is briefly cut off.
const SHORT_CUTS: u64 = 24;
const FEW_CHANNELS: usize = 10;
/// Of the test of deaths under load, and how many deaths each life sees.
const BUSY_LIVES: Range<u64> = 0..12;
const DEATHS: u64 = 6;

/// Measured on real clusters of 1,000 groups: without turns, candidates outbid each other's terms for up
/// to 24 s (docs/adr/0006).
#[test]
fn candidates_of_many_groups_do_not_outbid_each_other() {
    for seed in SEEDS {
        for slept in [false, true] {
            let raised = terms_raised(seed, slept);
            let raised = raised.unwrap_or_else(|what| panic!("seed {seed}, slept {slept}: {what}"));
            let groups: usize = raised.values().sum();
            let at_once = raised.get(&1).copied().unwrap_or(0);
            let most = raised.keys().next_back().copied().unwrap_or(0);
            assert!(
                at_once * 100 >= groups * AT_ONCE_PERCENT_MIN && most <= TERMS_MAX,
                "seed {seed}, slept {slept}: terms raised, and by how many groups: {raised:?}"
            );
        }
    }
}

/// Kills the node that leads most. How many terms it takes its groups to have a leader again, and how
/// many groups take so many. Groups that `slept` before do without openraft until then.
fn terms_raised(seed: u64, slept: bool) -> Result<BTreeMap<u64, usize>, String> {
    let mut world = World::new(many(seed));
    let all = world.ids();
    if !slept {
        world.watch(&all);
    }
    world.until("the channels exist", WAIT_MS_MAX, |world| {
        world.common.channels.borrow().len() >= CHANNELS
    })?;
    world.quieten(&all);
    world.pass(SETTLE_MS)?;
    // What is read stays awake.
    world.watch(&all);
    world.pass(SETTLE_MS)?;
    let leaders = world.leaders();
    if leaders.len() <= CHANNELS {
        return Err(format!("only {} groups have a leader", leaders.len()));
    }
    let dead = leads_most(&leaders);
    let orphans = leaders.iter().filter(|(_, leader)| **leader == dead);
    let before: BTreeMap<u64, u64> = orphans
        .map(|(group, _)| (*group, term(&world, *group)))
        .collect();
    for disk in world.disks.values() {
        disk.set_fsync(between(BUSY_MS));
    }
    world.crash(dead, Loss::Nothing);
    let led_again = world.until("all have a leader again", LEADERLESS_MS_MAX, |world| {
        let leaders = world.leaders();
        before.keys().all(|group| leaders.contains_key(group))
    });
    let mut raised = BTreeMap::new();
    for (group, before) in before {
        *raised.entry(term(&world, group) - before).or_default() += 1;
    }
    led_again
        .map_err(|what| format!("{what}; terms raised, and by how many groups: {raised:?}"))?;
    Ok(raised)
}

/// The leader's first request may arrive after its death was seen, and at one follower only. Found here, with no
/// leader for 20 s: no election was started to replace it then, and its lease refused pre-votes. And for 4.6 s:
/// candidates that knew of it and candidates that did not each waited for the other.
#[test]
fn a_leader_that_dies_as_soon_as_it_has_won_is_replaced() {
    for seed in SHORT_REIGNS {
        assert_eq!(short_reign(seed), Ok(()), "seed {seed}");
    }
}

/// Kills the node that leads the newest group, in the first moment in which all groups are led.
fn short_reign(seed: u64) -> Result<(), String> {
    let mut world = World::new(Shape {
        channels: FEW_CHANNELS,
        ..many(seed)
    });
    world.watch(&world.ids());
    all_led(&mut world, FEW_CHANNELS, WAIT_MS_MAX)?;
    let leaders = world.leaders();
    let (_, dead) = leaders.last_key_value().ok_or("nobody leads")?;
    world.crash(*dead, Loss::Nothing);
    world.until("all have a leader again", LEADERLESS_MS_MAX, |world| {
        let led = world.leaders();
        leaders.keys().all(|group| led.contains_key(group))
    })
}

/// A node notices a jump of its own clock at once, and its peers only at their next poll. Until then, each of the
/// two survivors may rank the other first.
#[test]
fn candidates_that_disagree_about_a_clock_elect_a_leader() {
    for seed in SEEDS {
        assert_eq!(disputed_order(seed), Ok(()), "seed {seed}");
    }
}

fn disputed_order(seed: u64) -> Result<(), String> {
    const HOUR_MS: i64 = 3_600_000;
    const DISPUTE_MS_MAX: u64 = 1_500;
    let mut world = World::new(Shape {
        channels: 2 * FEW_CHANNELS,
        ..many(seed)
    });
    world.watch(&world.ids());
    all_led(&mut world, 2 * FEW_CHANNELS, WAIT_MS_MAX)?;
    world.pass(SETTLE_MS)?;
    let leaders = world.leaders();
    let dead = leads_most(&leaders);
    let wrong = world.ids().into_iter().find(|node| *node != dead);
    accord_raft::sim::set_clock(wrong.ok_or("no node survives")?, HOUR_MS);
    world.pass(100)?;
    world.crash(dead, Loss::Nothing);
    world.until("all have a leader again", DISPUTE_MS_MAX, |world| {
        let led = world.leaders();
        leaders.keys().all(|group| led.contains_key(group))
    })
}

/// Found on real clusters: one group in thousands had no leader for 11 s, since the only replica that could win had
/// led it itself, not yet confirmed, and never learned that it did not any more.
#[test]
fn leaders_that_die_one_after_the_other_under_load_are_replaced() {
    for seed in BUSY_LIVES {
        assert_eq!(deaths(seed), Ok(()), "seed {seed}");
    }
}

/// The last leader of a third of the groups comes back without the end of its log, and cannot win. The others
/// remember it, and learn only from it that a leader is wanted.
#[test]
fn a_leader_that_lost_its_end_is_replaced_when_only_its_clients_ask() {
    for seed in SEEDS {
        for slow in 1..=3 {
            assert_eq!(lost_end(seed, slow), Ok(()), "seed {seed}, node {slow}");
        }
    }
}

/// The others begin to replace a leader that is cut off, and it returns at some point of their election. No write follows,
/// which would show it their later term.
#[test]
fn a_deposed_leader_that_only_gets_reads_serves_them() {
    let lives = (0..SHORT_CUTS).map(|seed| (seed, briefly_deposed(seed)));
    let failures: Vec<_> = lives.filter(|(_, life)| life.is_err()).collect();
    assert_eq!(failures, []);
}

fn briefly_deposed(seed: u64) -> Result<(), String> {
    const READ_MS_MAX: u64 = 20_000;
    let mut world = World::new(Shape {
        channels: FEW_CHANNELS,
        latency_ms_max: 10,
        idle_ms: [200, 600_000][usize::from(seed % 2 == 1)],
        ..many(seed)
    });
    let all = world.ids();
    world.watch(&all);
    all_led(&mut world, FEW_CHANNELS, WAIT_MS_MAX)?;
    world.quieten(&all);
    world.pass(SETTLE_MS)?;
    let away = leads_most(&world.leaders());
    for disk in world.disks.values() {
        disk.set_fsync(between(BUSY_MS));
    }
    world.cut_off(away);
    let terms = |world: &World| -> u64 {
        let groups = 1..=FEW_CHANNELS as u64;
        groups.map(|group| term(world, group)).sum()
    };
    let before = terms(&world);
    world.until("an election begins", WAIT_MS_MAX, |it| terms(it) > before)?;
    world.watch(&[]);
    // The second cut interrupts what the nodes do when their links return.
    for _ in 0..=seed / 2 % 2 {
        world.cut_off(away);
        world.pass(seed / 4 * 60)?;
        world.join(away);
        world.pass(200 + seed / 4 * 100)?;
    }
    world.pass(SETTLE_MS)?;
    world.common.reader.set(Some(away));
    world.until("the node has read all channels", READ_MS_MAX, |world| {
        world.common.reader.get().is_none()
    })
}

/// Takes the power from all nodes while the disk of `slow` is late.
fn lost_end(seed: u64, slow: NodeId) -> Result<(), String> {
    let mut world = World::new(Shape {
        channels: FEW_CHANNELS,
        clients_per_node: 4,
        ..many(seed)
    });
    let all = world.ids();
    world.watch(&all);
    all_led(&mut world, FEW_CHANNELS, WAIT_MS_MAX)?;
    world.pass(SETTLE_MS)?;
    if let Some(disk) = world.disks.get(&slow) {
        disk.set_fsync(between((SETTLE_MS, SETTLE_MS)));
    }
    world.pass(SETTLE_MS / 2)?;
    for node in &all {
        world.crash(*node, Loss::Unsynced);
    }
    world.quieten(&all);
    world.watch(&[]);
    for disk in world.disks.values() {
        disk.set_fsync(Fsync::default());
    }
    for node in &all {
        world.restart(*node);
    }
    world.until("the directory has a leader", WAIT_MS_MAX, |world| {
        world.leader(0).is_some()
    })?;
    world.watch(&[slow]);
    all_led(&mut world, FEW_CHANNELS, LEADERLESS_MS_MAX)
}

/// Kills whichever node leads most, again and again, while clients of all nodes write.
fn deaths(seed: u64) -> Result<(), String> {
    let mut world = World::new(Shape {
        channels: 4 * FEW_CHANNELS,
        clients_per_node: 4,
        ..many(seed)
    });
    let all = world.ids();
    world.watch(&all);
    all_led(&mut world, 4 * FEW_CHANNELS, WAIT_MS_MAX)?;
    for death in 0..DEATHS {
        let dead = leads_most(&world.leaders());
        world.crash(dead, Loss::Nothing);
        all_led(&mut world, 4 * FEW_CHANNELS, LEADERLESS_MS_MAX)?;
        world.restart(dead);
        // Sometimes it has caught up with everything by the next death, and sometimes with little.
        world.pass(SETTLE_MS / (death + 1))?;
    }
    Ok(())
}

/// Three nodes with quick clients, whose groups' own timers are long, and whose replicas on the fast path stay
/// awake.
fn many(seed: u64) -> Shape {
    Shape {
        nodes: 3,
        channels: CHANNELS,
        clients_per_node: 1,
        think_ms_max: 10,
        election_timeout_ms: 6_000,
        heartbeat_ms: 2_000,
        snapshot_after_entries: 10_000,
        idle_ms: 600_000,
        has_agenda: false,
        ..shape(seed)
    }
}

fn between((usual_ms_min, usual_ms_max): (u64, u64)) -> Fsync {
    Fsync {
        usual_ms_min,
        usual_ms_max,
        long_one_in: 0,
        ..Fsync::default()
    }
}

/// Waits until the directory and all channels have leaders.
fn all_led(world: &mut World, channels: usize, ms_max: u64) -> Result<(), String> {
    world.until("all groups have a leader", ms_max, |world| {
        world.leaders().len() > channels
    })
}

/// The node that leads most groups.
fn leads_most(leaders: &BTreeMap<u64, NodeId>) -> NodeId {
    let led = |node: &NodeId| leaders.values().filter(|leader| *leader == node).count();
    let most = leaders.values().max_by_key(|node| (led(node), **node));
    most.copied().unwrap_or_default()
}

/// The highest term that any disk knows.
fn term(world: &World, group: u64) -> u64 {
    let held = |disk: &Disk| {
        let held = disk.held(GroupId(group)).expect("its records are readable");
        held.vote.map_or(0, |vote| vote.term)
    };
    world.disks.values().map(held).max().unwrap_or_default()
}
