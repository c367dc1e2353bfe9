//! Nodes that are slow or silent, but not dead.

use std::time::{Duration, Instant};

use accord_jepsen::flood::{Flood, FloodOptions};
use accord_jepsen::wait::moment;
use accord_jepsen::world::{LinkProfile, World, WorldOptions};
use accord_jepsen::{Api, ChannelRef, RaftOptions, wait_until};
use futures_util::future::{join, join_all};

use super::scenario::{self, SOON};

#[test]
fn a_leader_with_a_slow_disk_is_replaced() {
    const FSYNC: Duration = Duration::from_secs(6);
    const ROUNDS: u32 = 5;
    scenario::run(async {
        let world = world_with_shim().await;
        let cluster = world.cluster();
        let channels = scenario::channels(&world, 3).await;
        let slow = scenario::leaders(&cluster.api(1), &channels).await[0];
        let healthy = cluster.api(cluster.others(slow)[0]);
        if !world.delay_syncs(slow, FSYNC).unwrap() {
            return accord_jepsen::skip("slow disks need gcc");
        }
        wait_until("posts that do not wait for the slow disk", SOON, || async {
            let began = Instant::now();
            for _ in 0..ROUNDS {
                scenario::post_to_all(&healthy, &channels).await?;
            }
            let (took, leaders) = (
                began.elapsed(),
                scenario::leaders(&healthy, &channels).await,
            );
            match took < FSYNC && !leaders.contains(&slow) {
                true => Ok(()),
                false => Err(format!("{took:?}; {slow} is slow, {leaders:?} lead")),
            }
        })
        .await
        .unwrap();
    });
}

#[test]
fn no_leader_moves_while_all_nodes_are_equally_slow() {
    const FSYNC: Duration = Duration::from_millis(700);
    /// Longer than a cluster may take to replace a slow leader.
    const WATCHED: Duration = Duration::from_secs(20);
    scenario::run(async {
        let world = world_with_shim().await;
        let api = world.cluster().api(1);
        let channels = scenario::channels(&world, 6).await;
        let before = leaders_and_terms(&api, &channels).await;
        for node in world.cluster().ids() {
            if !world.delay_syncs(node, FSYNC).unwrap() {
                return accord_jepsen::skip("slow disks need gcc");
            }
        }
        let (began, mut acknowledged) = (Instant::now(), 0);
        while began.elapsed() < WATCHED {
            acknowledged += u32::from(scenario::post_to_all(&api, &channels).await.is_ok());
        }
        assert!(acknowledged > 0, "a slow cluster still takes writes");
        assert_eq!(leaders_and_terms(&api, &channels).await, before);
    });
}

/// Counts bytes instead of timing: a majority that waits for the follower cannot get far ahead of it.
/// The link's bandwidth follows the machine's speed; if that drops midway, the test tries again.
#[test]
fn a_follower_on_a_thin_link_lags_instead_of_slowing_the_majority() {
    const MESSAGE_BYTES: usize = 2_000;
    const MESSAGES: u64 = 3_000;
    const WRITTEN_BYTES: f64 = MESSAGES as f64 * MESSAGE_BYTES as f64;
    const ATTEMPTS: u32 = 3;
    scenario::run(async {
        let options = scenario::options(LinkProfile::default());
        let world = World::start(options).await.unwrap();
        let cluster = world.cluster();
        let channels = scenario::channels(&world, 1).await;
        let leader = cluster.api(scenario::leaders(&cluster.api(1), &channels).await[0]);
        let thin = cluster.others(leader.node())[0];
        let write = async || {
            let options = FloodOptions {
                message_bytes: MESSAGE_BYTES,
                window: 8,
                per_second: None,
            };
            let flood = Flood::start(std::slice::from_ref(&leader), &channels, options);
            scenario::acknowledged(&flood, MESSAGES).await;
        };
        for _ in 0..ATTEMPTS {
            let began = Instant::now();
            write().await;
            let full_rate = WRITTEN_BYTES / began.elapsed().as_secs_f64();
            let thin_link = LinkProfile {
                bytes_per_s: Some(full_rate as u64 / 3),
                ..LinkProfile::round_trip_ms(30)
            };
            world.set_links_of(thin, thin_link);
            let before = world.bytes_to(thin);
            write().await;
            let share = (world.bytes_to(thin) - before) as f64 / WRITTEN_BYTES;
            eprintln!("the follower received {share:.2} of the acknowledged bytes");

            world.set_links_of(thin, LinkProfile::default());
            let head = leader.post(&channels[0], "ann", "last").await.unwrap().seq;
            let follower = cluster.api(thin);
            wait_until("the follower to catch up", SOON, || async {
                match follower.channel_view(&channels[0].channel).await {
                    Ok(view) if view.head >= head => Ok(()),
                    other => Err(format!("{other:?}, and the head is {head}")),
                }
            })
            .await
            .unwrap();
            if share < 0.6 {
                return;
            }
        }
        panic!("the majority kept pace with the slow follower {ATTEMPTS} times");
    });
}

/// Each round is compared with a post to an awake channel at the same time, so that a busy machine
/// does not look like a stall.
#[test]
fn sleeping_and_new_channels_do_not_stall_after_a_node_froze() {
    const ROUNDS: usize = 12;
    const ROUND_EVERY: Duration = Duration::from_secs(1);
    const STALL: Duration = Duration::from_secs(2);
    scenario::run(async {
        let options = WorldOptions {
            raft: RaftOptions {
                idle_ms: Some(2_000),
                ..RaftOptions::default()
            },
            ..scenario::options(LinkProfile::default())
        };
        let world = World::start(options).await.unwrap();
        let api = &world.cluster().api(3);
        let sleeping = scenario::channels(&world, ROUNDS * 3).await;
        wait_until("all channels to sleep", SOON, || async {
            match api.cluster().await {
                Ok(view) if view.groups.open <= 1 => Ok(()),
                other => Err(format!("{other:?}")),
            }
        })
        .await
        .unwrap();
        let awake = &scenario::channels(&world, 1).await;

        world.cluster().pause(2).unwrap();
        for api in world.cluster().apis(&[1, 3]) {
            scenario::seen_down(&api, &[2]).await;
        }
        let rounds = sleeping
            .chunks(3)
            .zip(0..)
            .map(|(sleeping, round)| async move {
                moment(ROUND_EVERY * round).await;
                let channels = [sleeping, &api.new_channels("new", 3).await.unwrap()].concat();
                let (took, control) =
                    join(timed_posts(api, &channels), timed_posts(api, awake)).await;
                assert!(
                    took < control + STALL,
                    "round {round}: {took:?}, awake {control:?}"
                );
            });
        join_all(rounds).await;
    });
}

async fn world_with_shim() -> World {
    let options = WorldOptions {
        shim: true,
        ..scenario::options(LinkProfile::default())
    };
    World::start(options).await.unwrap()
}

async fn leaders_and_terms(api: &Api, channels: &[ChannelRef]) -> Vec<(Option<u64>, u64)> {
    let mut found = Vec::new();
    for channel in channels {
        let view = api.channel_view(&channel.channel).await.unwrap();
        found.push((view.leader, view.term));
    }
    found
}

async fn timed_posts(api: &Api, channels: &[ChannelRef]) -> Duration {
    let began = Instant::now();
    scenario::post_to_all(api, channels).await.unwrap();
    began.elapsed()
}
