//! One clock is wrong at a time, by more than a key is remembered.

use std::ops::Range;

use accord_storage::sim::Loss;

use crate::run::shape;
use crate::world::Shape;
use crate::world::World;

/// Time for a small cluster to do something, in simulated milliseconds: some clients think for long.
const WAIT_MS_MAX: u64 = 600_000;
const DAY_MS: i64 = 25 * 3_600_000;
/// Messages while a clock is wrong.
const MESSAGES: u64 = 100;
/// What a timestamp may be ahead by.
const AHEAD_MS_MAX: u64 = 10_000;
/// What the newest one may be behind by, however few messages there are.
const BEHIND_MS_MAX: u64 = 20_000;
/// After this long every node has read every clock.
const READ_BY_ALL_MS: u64 = 6_000;
const SEEDS: Range<u64> = 0..3;

#[test]
fn a_wrong_clock_stamps_nothing_and_its_node_gives_up_what_it_leads() {
    for seed in SEEDS {
        assert_eq!(days(seed), Ok(()), "seed {seed}");
    }
}

fn days(seed: u64) -> Result<(), String> {
    let mut world = World::new(Shape {
        nodes: 3,
        replication: 3,
        channels: 2,
        // What sleeps is not handed over.
        idle_ms: 600_000,
        ..shape(seed)
    });
    world.acknowledge(MESSAGES, WAIT_MS_MAX)?;
    for (day, ahead_ms) in [DAY_MS, -DAY_MS, 3 * DAY_MS, -2 * DAY_MS]
        .into_iter()
        .enumerate()
    {
        let leaders = world.leaders();
        let (group, wrong) = leaders.last_key_value().ok_or("nobody leads")?;
        let (group, wrong) = (*group, *wrong);
        // Two clocks are left then, and a memory of three.
        let down = world.ids().into_iter().find(|node| *node != wrong);
        let down = down.filter(|_| day % 2 == 1);
        if let Some(down) = down {
            world.crash(down, Loss::Nothing);
        }
        accord_raft::sim::set_clock(wrong, ahead_ms);
        world.acknowledge(MESSAGES, WAIT_MS_MAX)?;
        is_right(&world)?;
        if let Some(down) = down {
            world.restart(down);
        }
        world.until("another node leads", WAIT_MS_MAX, |world| {
            world.leader(group).is_some_and(|leader| leader != wrong)
        })?;
        world.acknowledge(MESSAGES, WAIT_MS_MAX)?;
        is_right(&world)?;
        accord_raft::sim::set_clock(wrong, 0);
        world.acknowledge(MESSAGES, WAIT_MS_MAX)?;
        is_right(&world)?;
    }
    Ok(())
}

#[test]
fn clocks_that_are_wrong_one_after_another_stamp_nothing() {
    for seed in SEEDS {
        assert_eq!(relay(seed), Ok(()), "seed {seed}");
    }
}

/// Each node's clock jumps ahead at the moment when the previous one is corrected. Then each restarts with a wrong one.
fn relay(seed: u64) -> Result<(), String> {
    let mut world = World::new(Shape {
        nodes: 3,
        think_ms_max: 400,
        ..shape(seed)
    });
    world.acknowledge(MESSAGES, WAIT_MS_MAX)?;
    for restarts in [false, true] {
        for node in world.ids() {
            if restarts {
                world.crash(node, Loss::Nothing);
            }
            accord_raft::sim::set_clock(node, DAY_MS);
            world.restart(node);
            world.pass(READ_BY_ALL_MS)?;
            is_right(&world)?;
            accord_raft::sim::set_clock(node, 0);
        }
    }
    Ok(())
}

/// Fails if a message was stamped ahead of the true time. Timestamps never go back, so the newest one tells.
pub fn is_not_ahead(world: &World) -> Result<(), String> {
    let now_ms = accord_raft::sim::EPOCH_MS + world.now_ms();
    let newest_ms = world.common.checker.borrow().newest_ms();
    match newest_ms <= now_ms + AHEAD_MS_MAX {
        true => Ok(()),
        false => Err(format!("a message was stamped {newest_ms} at {now_ms}")),
    }
}

/// Whether the newest message has the time of its day.
fn is_right(world: &World) -> Result<(), String> {
    let now_ms = accord_raft::sim::EPOCH_MS + world.now_ms();
    let newest_ms = world.common.checker.borrow().newest_ms();
    let right = now_ms - BEHIND_MS_MAX..=now_ms + AHEAD_MS_MAX;
    match right.contains(&newest_ms) {
        true => Ok(()),
        false => Err(format!("a message was stamped {newest_ms} at {now_ms}")),
    }
}
