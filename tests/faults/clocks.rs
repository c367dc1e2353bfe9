//! A leader's clock is wrong. Channels go on in the right time and remember their keys, operators are warned, and
//! where it stays wrong, others lead.

use std::sync::PoisonError;
use std::time::Duration;

use accord_jepsen::world::{NetworkKind, World, WorldOptions};
use accord_jepsen::{Api, Cluster, wait_until};

use super::{EPISODE_WITHIN, TURN, binary};

/// Longer than a key is remembered.
const DAY_S: i64 = 25 * 3_600;
/// What a message may be late or early by, and nothing near to what clocks are set by here.
const HOUR_MS: u64 = 3_600_000;
const SOON: Duration = Duration::from_secs(60);

#[test]
fn a_leader_with_a_wrong_clock_misdates_nothing_and_leads_no_longer() {
    let _turn = TURN.lock().unwrap_or_else(PoisonError::into_inner);
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .enable_all()
        .build()
        .unwrap();
    let testing = async { tokio::time::timeout(EPISODE_WITHIN, Box::pin(wrong_clock())).await };
    runtime.block_on(testing).expect("the test ends");
}

async fn wrong_clock() {
    let options = WorldOptions {
        binary: binary(),
        own_disks: false,
        network: NetworkKind::Plain,
        ..WorldOptions::new(3)
    };
    let world = World::start(options).await.unwrap();
    let cluster = world.cluster();
    let apis = cluster.apis(&cluster.ids());
    let channel = apis[0].new_channel().await.unwrap();
    let wrong = apis[0].leader_of(&channel, SOON).await.unwrap();
    let other = cluster.api(cluster.others(wrong)[0]);
    let first = other
        .post_keyed(&channel, "ann", "once", "key")
        .await
        .unwrap();
    for ahead_s in [DAY_S, 0, -DAY_S, 0, DAY_S] {
        if !world.set_clock(wrong, ahead_s).unwrap() {
            return accord_jepsen::skip("changing a clock needs gcc");
        }
        let next = other.post(&channel, "bob", "meanwhile").await.unwrap();
        assert!(next.timestamp >= first.timestamp, "{ahead_s}");
        assert!(next.timestamp < first.timestamp + HOUR_MS, "{ahead_s}");
        let again = other
            .post_keyed(&channel, "ann", "once", "key")
            .await
            .unwrap();
        assert_eq!(again, first, "{ahead_s}");
    }

    // It stays a day ahead.
    wait_until("another leader", SOON, || async {
        let view = other.channel_view(&channel.channel).await;
        let leader = view.map_err(|error| error.to_string())?.leader;
        match leader.is_some_and(|leader| leader != wrong) {
            true => Ok(()),
            false => Err(format!("{leader:?}")),
        }
    })
    .await
    .unwrap();
    for api in &apis {
        is_ahead(api, wrong, |ahead_s| ahead_s > 24.0 * 3_600.0).await;
        is_logged(cluster, api.node(), wrong, "ahead of the median").await;
    }

    world.set_clock(wrong, 0).unwrap();
    for api in &apis {
        is_ahead(api, wrong, |ahead_s| ahead_s.abs() < 0.5).await;
        is_logged(cluster, api.node(), wrong, "right again").await;
    }
}

/// Waits until that is the last line about the clock of `of` in the log of `by`.
async fn is_logged(cluster: &Cluster, by: u64, of: u64, what: &str) {
    let subject = format!("the clock of node {of} is ");
    wait_until("a log line about a clock", SOON, || async {
        let log = cluster.log(by);
        let last = log.lines().rfind(|line| line.contains(&subject));
        match last {
            Some(last) if last.contains(what) => Ok(()),
            last => Err(format!("node {by} says {last:?}")),
        }
    })
    .await
    .unwrap();
}

/// Waits until `api` measures that.
async fn is_ahead(api: &Api, node: u64, is_meant: impl Fn(f64) -> bool) {
    let name = format!("accord_clock_offset_seconds{{node=\"{node}\"}}");
    wait_until("an offset to be measured", SOON, || async {
        match api.metric(&name).await {
            Ok(ahead_s) if is_meant(ahead_s) => Ok(()),
            Ok(ahead_s) => Err(format!("{ahead_s} s")),
            Err(error) => Err(error.to_string()),
        }
    })
    .await
    .unwrap();
}
