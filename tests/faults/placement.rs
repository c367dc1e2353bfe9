//! Where leaders and new channels go.

use std::time::Duration;

use accord_jepsen::wait_until;
use accord_jepsen::world::{LinkProfile, NetworkKind, World, WorldOptions};

use super::scenario::{self, SOON};

#[test]
fn leaders_leave_a_distant_node() {
    const MOVED_WITHIN: Duration = Duration::from_secs(90);
    scenario::run(async {
        let options = scenario::options(LinkProfile::round_trip_ms(2));
        let world = World::start(options).await.unwrap();
        let cluster = world.cluster();
        let channels = scenario::channels(&world, 6).await;
        let distant = scenario::leaders(&cluster.api(1), &channels).await[0];
        let near = cluster.api(cluster.others(distant)[0]);
        world.set_links_of(distant, LinkProfile::round_trip_ms(150));
        wait_until("near leaders", MOVED_WITHIN, || async {
            // Moving a leader fails no post.
            scenario::post_to_all(&near, &channels).await.unwrap();
            match scenario::leaders(&near, &channels).await {
                leaders if leaders.contains(&distant) => Err(format!("{distant} in {leaders:?}")),
                _ => Ok(()),
            }
        })
        .await
        .unwrap();
    });
}

#[test]
fn new_channels_avoid_dead_nodes() {
    const NODES: u64 = 7;
    const DEAD: [u64; 2] = [1, 2];
    scenario::run(async {
        let options = WorldOptions {
            nodes: NODES,
            network: NetworkKind::Plain,
            ..scenario::options(LinkProfile::default())
        };
        let world = World::start(options).await.unwrap();
        let cluster = world.cluster();
        for node in DEAD {
            cluster.kill(node).unwrap();
        }
        for api in cluster.apis(&[3, 4, 5, 6, 7]) {
            scenario::seen_down(&api, &DEAD).await;
        }
        // Placement in turns puts some of so many channels on both dead nodes, in every round.
        let api = cluster.api(5);
        wait_until("a round of writable new channels", SOON, || async {
            let channels = api.new_channels("new", NODES as usize).await;
            let channels = channels.map_err(|error| error.to_string())?;
            scenario::post_to_all(&api, &channels).await
        })
        .await
        .unwrap();
    });
}
