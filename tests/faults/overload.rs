//! Links that carry less than the nodes want to send.

use std::time::{Duration, Instant};

use accord_jepsen::flood::{Flood, FloodOptions, WINDOW_MAX};
use accord_jepsen::wait::moment;
use accord_jepsen::wait_until;
use accord_jepsen::world::{LinkProfile, World};

use super::scenario::{self, SOON};

const MESSAGE_BYTES: usize = 8_000;

#[test]
fn a_burst_does_not_stop_quiet_channels_and_the_links_drain_after_it() {
    const BURST: Duration = Duration::from_secs(8);
    const RECOVERED_WITHIN: Duration = Duration::from_secs(30);
    /// A twentieth of what one link carries in a second.
    const IDLE_BYTES_PER_S_MAX: u64 = 62_500;
    scenario::run(async {
        let options = scenario::options(LinkProfile::default());
        let world = World::start(options).await.unwrap();
        let apis = world.cluster().apis(&[1, 2, 3]);
        let quiet = scenario::channels(&world, 3).await;
        let loud = scenario::channels(&world, 48).await;
        world.set_all_links(LinkProfile::round_trip_ms(30).mbit_per_s(10));

        let options = FloodOptions {
            message_bytes: MESSAGE_BYTES,
            window: WINDOW_MAX,
            per_second: Some(1_500.0),
        };
        let (flood, began) = (Flood::start(&apis, &loud, options), Instant::now());
        let mut rounds = Vec::new();
        while began.elapsed() < BURST {
            rounds.push(scenario::post_to_all(&apis[0], &quiet).await);
            moment(Duration::from_millis(200)).await;
        }
        let tally = flood.tally();
        drop(flood);
        eprintln!("{tally:?}; {} rounds of quiet posts", rounds.len());
        assert!(tally.acknowledged > 0, "{tally:?}");
        assert!(tally.sent > tally.acknowledged, "no overload: {tally:?}");

        wait_until("idle links", RECOVERED_WITHIN, || async {
            let before = world.bytes_carried();
            moment(Duration::from_secs(1)).await;
            match world.bytes_carried() - before {
                0..=IDLE_BYTES_PER_S_MAX => Ok(()),
                bytes => Err(format!("{bytes} bytes in a second")),
            }
        })
        .await
        .unwrap();
        for api in &apis {
            scenario::post_to_all(api, &quiet).await.unwrap();
        }
        scenario::post_to_all(&apis[0], &loud).await.unwrap();
        let failed = rounds.iter().filter(|round| round.is_err()).count();
        assert!(failed * 5 <= rounds.len(), "during the burst: {rounds:?}");
    });
}

/// The backlog takes longer to send than any request between nodes may take.
#[test]
fn catch_up_sends_little_more_than_the_missing_bytes() {
    const MISSING_MESSAGES: u64 = 900;
    scenario::run(async {
        let options = scenario::options(LinkProfile::default());
        let world = World::start(options).await.unwrap();
        let cluster = world.cluster();
        let channels = scenario::channels(&world, 48).await;
        cluster.kill(3).unwrap();
        let options = FloodOptions {
            message_bytes: MESSAGE_BYTES,
            window: 1,
            per_second: None,
        };
        let flood = Flood::start(&cluster.apis(&[1, 2]), &channels, options);
        scenario::acknowledged(&flood, MISSING_MESSAGES).await;
        drop(flood);
        let mut heads = Vec::new();
        for channel in &channels {
            let last = cluster.api(1).post(channel, "ann", "last").await;
            heads.push(last.unwrap().seq);
        }
        let missing: u64 = heads.iter().map(|head| head - 2).sum();
        let missing_bytes = missing * MESSAGE_BYTES as u64;

        world.set_links_of(3, LinkProfile::round_trip_ms(30).mbit_per_s(2));
        let before = world.bytes_to(3);
        let ratio = || (world.bytes_to(3) - before) as f64 / missing_bytes as f64;
        cluster.start_node(3).unwrap();
        let api = cluster.api(3);
        for (channel, head) in channels.iter().zip(heads) {
            wait_until("node 3 to catch up", SOON, || async {
                assert!(ratio() <= 1.3, "sent {:.2} times {missing_bytes}", ratio());
                match api.channel_view(&channel.channel).await {
                    Ok(view) if view.head >= head => Ok(()),
                    other => Err(format!("{other:?}, and the head is {head}")),
                }
            })
            .await
            .unwrap();
        }
        eprintln!("sent {:.2} times {missing_bytes} bytes", ratio());
        assert!(ratio() <= 1.3);
    });
}
