//! Idempotency keys that are forgotten while an answer is on its way.

use std::ops::Range;

use crate::run::shape;
use crate::world::Shape;
use crate::world::World;

/// Time for a small cluster to do something, in simulated milliseconds.
const WAIT_MS_MAX: u64 = 60_000;
/// Enough to lose what was on its way, and with it the connection.
const CUT_MS: u64 = 10;
/// Longer than a key is remembered.
const DAY_MS: i64 = 25 * 3_600_000;
const DAYS: i64 = 6;
/// Messages between two cuts.
const MESSAGES_A_DAY: u64 = 200;
const SEEDS: Range<u64> = 0..4;

/// Found by reading: a node that got no answer for a message sent it again as a new one, to be answered by its key,
/// and it was posted twice if the key was forgotten by then. Clients send each message once here.
#[test]
fn a_message_whose_key_was_forgotten_meanwhile_is_not_posted_again() {
    for seed in SEEDS {
        assert_eq!(days(seed), Ok(()), "seed {seed}");
    }
}

/// Every day all clocks jump while a node waits for the leader's answers. (If only the leader's did, no key would be
/// forgotten.)
fn days(seed: u64) -> Result<(), String> {
    let mut world = World::new(Shape {
        nodes: 3,
        channels: 1,
        clients_per_node: 12,
        latency_ms_max: 5,
        think_ms_max: 10,
        idle_ms: 600_000,
        has_agenda: false,
        tries_max: 1,
        ..shape(seed)
    });
    for day in 1..=DAYS {
        world.acknowledge(MESSAGES_A_DAY, WAIT_MS_MAX)?;
        let leaders = world.leaders();
        let (_, leader) = leaders.last_key_value().ok_or("nobody leads")?;
        world.cut_off(*leader);
        world.pass(CUT_MS)?;
        for node in world.ids() {
            accord_raft::sim::set_clock(node, day * DAY_MS);
        }
        world.join(*leader);
    }
    world.acknowledge(MESSAGES_A_DAY, WAIT_MS_MAX)
}
