//! Narrow links, bursts, and slow or distant nodes: the cluster keeps serving. Simulated time makes the bounds exact.

use std::ops::Range;

use accord_raft::NodeId;
use accord_raft::WriteError;
use accord_storage::sim::Fsync;
use accord_storage::sim::Loss;

use crate::load::Load;
use crate::load::Post;
use crate::run::shape;
use crate::world::Shape;
use crate::world::World;

const WAIT_MS_MAX: u64 = 60_000;
const ALL: [NodeId; 3] = [1, 2, 3];
/// Bytes per second of a narrow link: 4 Mbit/s.
const NARROW: u32 = 500_000;
/// The channels of the load; those after them are quiet.
const BUSY: Range<usize> = 0..6;
const QUIET: Range<usize> = 6..9;
const BYTES: usize = 4_000;

/// Three nodes with the product's timers, and no clients but the loads.
fn cluster(seed: u64, round_trip_ms: u64) -> Result<World, String> {
    let mut world = World::new(Shape {
        nodes: 3,
        channels: QUIET.end,
        clients_per_node: 1,
        latency_ms_max: 1,
        election_timeout_ms: 6_000,
        heartbeat_ms: 2_000,
        snapshot_after_entries: 10_000,
        idle_ms: 10_000,
        think_ms_max: 50,
        has_agenda: false,
        ..shape(seed)
    });
    world.quieten(&[2, 3]);
    for node in ALL {
        world.set_round_trip(node, round_trip_ms);
    }
    world.until("the channels exist", WAIT_MS_MAX, |world| {
        world.common.channels.borrow().len() >= QUIET.end
    })?;
    world.quieten(&ALL);
    world.pass(5_000)?;
    Ok(world)
}

/// Starts a load now.
fn offer(
    world: &World,
    nodes: &[NodeId],
    channels: Range<usize>,
    bytes: usize,
    per_second: u64,
    ms: u64,
) -> usize {
    world.common.loads.add(Load {
        nodes: nodes.to_vec(),
        channels,
        bytes,
        per_second,
        during: world.now_ms()..world.now_ms() + ms,
    })
}

/// The longest time that a post sent since then took.
///
/// # Errors
/// If one of them failed, or there is none.
fn slowest_ms(world: &World, load: usize, since_ms: u64) -> Result<u64, String> {
    let mut posts = world.common.loads.posts(load);
    posts.retain(|post| post.sent_ms >= since_ms);
    if let Some(failed) = posts.iter().find(|post| post.error.is_some()) {
        return Err(format!("{failed:?}"));
    }
    let slowest = posts.iter().map(|it| it.ended_ms - it.sent_ms).max();
    slowest.ok_or_else(|| "no post has ended".into())
}

fn problems(world: &World, node: NodeId) -> String {
    let problems = world.common.nodes.borrow()[&node].status().problems;
    Vec::from_iter(problems.into_iter().map(|it| it.message)).join("; ")
}

fn leaders(world: &World) -> Vec<NodeId> {
    world.leaders().into_values().collect()
}

#[test]
fn ten_times_the_capacity_is_refused_early_and_leaves_quiet_channels_alone() -> Result<(), String> {
    for (seed, busy) in [(0, BUSY), (1, 0..1), (2, BUSY), (3, BUSY)] {
        let mut world = cluster(seed, 30)?;
        ALL.into_iter()
            .for_each(|node| world.set_bandwidth(node, Some(NARROW)));
        // One leader's links carry each message once. With three, a link carries 4/9 of all messages.
        let capacity = u64::from(NARROW) / BYTES as u64 * if busy.len() == 1 { 4 } else { 9 } / 4;
        let start = world.now_ms();
        let burst = offer(&world, &ALL, busy, BYTES, capacity * 10 / 3, 10_000);
        let quiet = offer(&world, &ALL, QUIET, 100, 5, 20_000);
        world.pass(1_000)?;
        let led = leaders(&world);
        world.pass(7_000)?;
        assert!(
            problems(&world, 1).contains("is saturated"),
            "{}",
            problems(&world, 1)
        );
        assert_eq!(leaders(&world), led, "all links are equally narrow");
        world.pass(7_000)?;

        let posts = world.common.loads.posts(burst);
        let is_counted =
            |it: &&Post| it.error.is_none() && (2_000..10_000).contains(&(it.ended_ms - start));
        let rate = posts.iter().filter(is_counted).count() as u64 / 8;
        assert!(rate * 100 >= capacity * 80, "{rate} of {capacity} a second");
        let unclear = |it: &&Post| {
            it.error
                .as_ref()
                .is_some_and(|it| *it != WriteError::Busy.into())
        };
        let unclear: Vec<_> = posts.iter().filter(unclear).collect();
        let slowest = slowest_ms(&world, quiet, start)?;
        assert!(unclear.is_empty(), "from {start} on: {unclear:?}");
        assert!(slowest < 1_000, "a quiet post took {slowest} ms");

        // Posts are fast again 5 s after the burst. A follower that lagged may take a little longer to catch up.
        world.pass(2_000)?;
        let carried = world.carried_to(1);
        world.pass(3_000)?;
        assert!(slowest_ms(&world, quiet, start + 15_000)? < 500);
        assert!(slowest_ms(&world, quiet, start + 17_000)? < 200);
        let after = world.carried_to(1) - carried;
        assert!(after < 50_000, "the links still carried {after} bytes");
        assert_eq!(problems(&world, 1), "");
    }
    Ok(())
}

#[test]
fn catch_up_sends_little_more_than_is_missing() -> Result<(), String> {
    // Groups that are awake catch up on the fast path, the others with openraft.
    for absence_ms in [0, 15_000] {
        let mut world = cluster(2, 30)?;
        world.close_sockets();
        world.crash(3, Loss::Unsynced);
        let load = offer(&world, &[1], BUSY, BYTES, 250, 4_000);
        world.pass(5_000 + absence_ms)?;
        slowest_ms(&world, load, 0)?;
        let missing = (world.common.loads.posts(load).len() * BYTES) as u64;
        world.set_bandwidth(3, Some(NARROW));
        let before = world.carried_to(3);
        world.restart(3);
        world.pass(3_000)?;
        assert!(
            problems(&world, 1).contains("node 3 is catching up"),
            "{}",
            problems(&world, 1)
        );
        world.until("node 3 has caught up", 15_000, World::is_even)?;
        world.until("no problem is left", 5_000, |world| {
            problems(world, 1).is_empty()
        })?;
        let sent = world.carried_to(3) - before;
        assert!(sent * 10 < missing * 11, "{sent} bytes for {missing}");
    }
    Ok(())
}

#[test]
fn a_slow_node_stops_leading_and_slows_nobody() -> Result<(), String> {
    type Fault = fn(&mut World);
    let faults: [(&str, Fault); 4] = [
        ("its disk", |world| set_fsync(world, 3, 6_000)),
        ("its disk", |world| set_fsync(world, 3, 100)),
        ("its process", |_| {
            accord_raft::sim::set_stutter(3, Some((400, 100)))
        }),
        ("its links", |world| {
            world.set_bandwidth(3, Some(NARROW / 4))
        }),
    ];
    for (seed, (cause, fault)) in (3..).zip(faults) {
        let mut world = cluster(seed, 2)?;
        let load = offer(&world, &[1, 2], BUSY, BYTES, 75, 20_000);
        world.pass(1_000)?;
        let start = world.now_ms();
        fault(&mut world);
        world.pass(15_000)?;
        let expected = format!("node 3 is slow: {cause}");
        assert!(
            problems(&world, 1).contains(&expected),
            "{}",
            problems(&world, 1)
        );
        // One of these has been asleep, with node 3 as its leader.
        let woken = offer(&world, &[1], QUIET, 100, 10, 2_000);
        world.pass(5_000)?;
        let slowest = slowest_ms(&world, load, start + 15_000)?;
        assert!(slowest < 400, "{cause}: a post took {slowest} ms");
        let slowest = slowest_ms(&world, woken, start)?;
        assert!(slowest < 1_000, "{cause}: waking took {slowest} ms");

        set_fsync(&world, 3, 1);
        accord_raft::sim::set_stutter(3, None);
        world.set_bandwidth(3, None);
        world.until("node 3 has caught up", WAIT_MS_MAX, World::is_even)?;
    }
    Ok(())
}

#[test]
fn nothing_moves_if_all_nodes_are_equally_slow() -> Result<(), String> {
    let mut world = cluster(7, 2)?;
    let load = offer(&world, &ALL, 0..QUIET.end, 100, 10, 20_000);
    world.pass(2_000)?;
    let led = leaders(&world);
    ALL.into_iter()
        .for_each(|node| set_fsync(&world, node, 400));
    world.pass(18_000)?;
    slowest_ms(&world, load, 0)?;
    assert_eq!(leaders(&world), led);
    assert!(!problems(&world, 1).contains("slow"));
    Ok(())
}

#[test]
fn leadership_leaves_a_distant_node_once_and_is_spread_over_the_others() -> Result<(), String> {
    let mut world = cluster(8, 2)?;
    let load = offer(&world, &[1], 0..QUIET.end, 100, 20, 40_000);
    world.pass(2_000)?;
    assert!(leaders(&world).contains(&3));
    world.set_round_trip(3, 150);
    world.until("node 3 leads nothing", 15_000, |world| {
        !leaders(world).contains(&3)
    })?;
    world.pass(2_000)?;
    let (led, since_ms) = (leaders(&world), world.now_ms());
    world.pass(15_000)?;
    assert_eq!(leaders(&world), led);
    assert!(led.contains(&1) && led.contains(&2));
    slowest_ms(&world, load, 0)?;
    assert!(slowest_ms(&world, load, since_ms)? < 300);
    Ok(())
}

#[test]
fn a_node_that_has_fallen_silent_causes_no_second_stall() -> Result<(), String> {
    for after_ms in [5_000, 7_000, 9_000] {
        let mut world = cluster(9, 2)?;
        world.close_sockets();
        world.until("all channels sleep", WAIT_MS_MAX, |world| {
            world.is_asleep(&ALL)
        })?;
        accord_raft::sim::set_stutter(2, Some((WAIT_MS_MAX, 0)));
        world.pass(after_ms)?;
        let load = offer(&world, &[3], 0..QUIET.end, 100, 50, 1_000);
        world.pass(6_000)?;
        let slowest = slowest_ms(&world, load, 0)?;
        assert!(
            slowest < 1_000,
            "after {after_ms} ms a post took {slowest} ms"
        );
    }
    Ok(())
}

fn set_fsync(world: &World, node: NodeId, ms: u64) {
    world.disks[&node].set_fsync(Fsync {
        usual_ms_min: ms,
        usual_ms_max: ms,
        long_one_in: 0,
        ..Fsync::default()
    });
}
