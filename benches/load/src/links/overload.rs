//! Overload, catch-up and one slow node. A figure that misses its goal is printed like any other.

use std::path::Path;
use std::time::{Duration, Instant};

use accord_jepsen::flood::{Flood, FloodOptions};
use accord_jepsen::run::Say;
use accord_jepsen::wait::moment;
use accord_jepsen::world::{LinkProfile, World, WorldOptions};
use accord_jepsen::{Api, ChannelRef, wait_until};
use futures_util::future::{join, join_all};

use super::{Failure, PIPELINED, PIPELINED_SOCKETS, SOON};
use crate::percentiles::Percentiles;

const SECOND: Duration = Duration::from_secs(1);
const MESSAGE_BYTES: usize = 8_000;
const LOUD_CHANNELS: usize = 48;
const QUIET_CHANNELS: usize = 3;
const QUIET_EVERY: Duration = Duration::from_millis(200);
/// Messages in flight for each channel. The best of them gives the peak rate.
const PEAK_WINDOWS: [usize; 3] = [2, 4, 8];
const OVERLOAD_FACTOR: f64 = 10.0;
/// A node answers every message within this time, so a window that covers it never slows the senders down.
const ANSWER_WAIT_MAX: Duration = Duration::from_secs(5);
/// Links are idle if together they use less than this share of one link's bandwidth.
const IDLE_SHARE: f64 = 0.05;
const IDLE_SAMPLE: Duration = Duration::from_millis(250);
/// At 10 Mbit/s they take longer to send than any request between nodes may take.
const MISSED_MESSAGES: u64 = 3_000;
/// The time that a cluster has to adapt to a slow node.
const ADAPTED_AFTER: Duration = Duration::from_secs(15);

#[derive(Debug, Clone, Copy)]
enum Ailment {
    Dead,
    ThinLink,
    SlowDisk,
}

/// Prints one row for each figure.
pub async fn run(binary: &Path, links: LinkProfile, say: Say<'_>) -> Result<(), Failure> {
    say("| figure | measured | goal |");
    say("|---|---|---|");
    Box::pin(overload(binary, links, say)).await?;
    let caught_up = Box::pin(catch_up(binary, links)).await?;
    say(&format!(
        "| catch-up bytes over missing bytes | {caught_up} | at most 1.3 |"
    ));
    let dead = Box::pin(rate_with(binary, Ailment::Dead)).await?;
    say(&format!("| one node dead | {dead:.0}/s | |"));
    for (ailment, name) in [
        (Ailment::ThinLink, "behind 20 Mbit/s"),
        (Ailment::SlowDisk, "with 6 s fsyncs"),
    ] {
        let rate = Box::pin(rate_with(binary, ailment)).await?;
        let percent = rate / dead * 100.0;
        say(&format!(
            "| one node {name} | {rate:.0}/s, {percent:.0} % of that | at least 80 % |"
        ));
    }
    Ok(())
}

async fn overload(binary: &Path, links: LinkProfile, say: Say<'_>) -> Result<(), Failure> {
    let world = World::start(super::options(binary, LinkProfile::default())).await?;
    let apis = world.cluster().apis(&world.cluster().ids());
    let channels = super::channels(&world, QUIET_CHANNELS + LOUD_CHANNELS).await?;
    let (quiet, loud) = channels.split_at(QUIET_CHANNELS);
    world.set_all_links(links);

    let mut peak: f64 = 0.0;
    for window in PEAK_WINDOWS {
        let flood = Flood::start(&apis, loud, large_messages(window, None));
        peak = peak.max(
            super::rates(&flood, SECOND * 2, SECOND * 4)
                .await
                .acknowledged,
        );
    }
    let mb_per_s = peak * MESSAGE_BYTES as f64 / 1e6;
    say(&format!(
        "| peak rate | {peak:.0}/s, {mb_per_s:.1} MB/s | |"
    ));
    time_to_normal(&world, &channels, links)
        .await
        .ok_or("no recovery from the peak rate")?;

    let offered = peak * OVERLOAD_FACTOR;
    let window = (offered * ANSWER_WAIT_MAX.as_secs_f64() / loud.len() as f64).ceil() as usize;
    let flood = Flood::start(&apis, loud, large_messages(window, Some(offered)));
    let loading = async {
        let rates = super::rates(&flood, SECOND * 5, SECOND * 10).await;
        drop(flood);
        (rates, time_to_normal(&world, &channels, links).await)
    };
    let ((rates, normal), posts) = join(loading, quiet_posts(&apis, quiet, SECOND * 15)).await;
    say(&format!(
        "| acknowledged at ten times that load | {:.0}/s, {:.0} % of the peak ({:.0}/s sent) | at least 70 % |",
        rates.acknowledged,
        rates.acknowledged / peak * 100.0,
        rates.sent
    ));
    let failed = posts.iter().filter(|post| post.is_none()).count();
    let times = Percentiles::of(posts.iter().flatten().copied());
    say(&format!(
        "| quiet channels meanwhile | p50 {:.0}, p99 {:.0}, longest {:.0} ms; {failed} of {} failed | within 1 s |",
        times.p50_ms,
        times.p99_ms,
        times.max_ms,
        posts.len()
    ));
    let normal = normal.map_or(format!("not within {SOON:?}"), |took| {
        format!("{:.1} s", took.as_secs_f64())
    });
    say(&format!(
        "| back to normal after | {normal} | at most 5 s |"
    ));
    Ok(())
}

fn large_messages(window: usize, per_second: Option<f64>) -> FloodOptions {
    FloodOptions {
        message_bytes: MESSAGE_BYTES,
        window,
        per_second,
    }
}

/// Posts on a fixed schedule, whatever the answers. Returns each latency; `None` is a failure.
async fn quiet_posts(
    apis: &[Api],
    channels: &[ChannelRef],
    length: Duration,
) -> Vec<Option<Duration>> {
    let rounds = (0..length.div_duration_f64(QUIET_EVERY) as u32).zip(apis.iter().cycle());
    let posts = rounds.flat_map(|(round, api)| {
        channels.iter().map(move |channel| async move {
            moment(QUIET_EVERY * round).await;
            timed_post(api, channel).await
        })
    });
    join_all(posts).await
}

async fn timed_post(api: &Api, channel: &ChannelRef) -> Option<Duration> {
    let sent = Instant::now();
    let answer = Box::pin(api.post(channel, "bench", "quiet")).await;
    answer.ok().map(|_| sent.elapsed())
}

/// The time until the links are idle and every channel takes a post within a second.
async fn time_to_normal(
    world: &World,
    channels: &[ChannelRef],
    links: LinkProfile,
) -> Option<Duration> {
    let (api, began) = (world.cluster().api(1), Instant::now());
    let idle_bytes_max = links.bytes_per_s? as f64 * IDLE_SHARE * IDLE_SAMPLE.as_secs_f64();
    let normal = wait_until("normal service", SOON, || async {
        let (before, since) = (world.bytes_carried(), began.elapsed());
        moment(IDLE_SAMPLE).await;
        if (world.bytes_carried() - before) as f64 > idle_bytes_max {
            return Err("the links are busy".to_owned());
        }
        let posts = join_all(channels.iter().map(|channel| timed_post(&api, channel))).await;
        match posts
            .iter()
            .all(|took| took.is_some_and(|took| took < SECOND))
        {
            true => Ok(since),
            false => Err("posts are slow".to_owned()),
        }
    });
    normal.await.ok()
}

/// Returns the cell of the table.
async fn catch_up(binary: &Path, links: LinkProfile) -> Result<String, Failure> {
    let world = World::start(super::options(binary, LinkProfile::default())).await?;
    let cluster = world.cluster();
    let channels = super::channels(&world, LOUD_CHANNELS).await?;
    cluster.kill(3)?;
    let flood = Flood::start(&cluster.apis(&[1, 2]), &channels, large_messages(2, None));
    wait_until("the messages to miss", SOON, || async {
        match flood.tally().acknowledged {
            MISSED_MESSAGES.. => Ok(()),
            count => Err(format!("{count} are acknowledged")),
        }
    })
    .await?;
    drop(flood);
    let mut heads = Vec::new();
    for channel in &channels {
        heads.push(cluster.api(1).post(channel, "bench", "last").await?.seq);
    }
    // The first and the last message of a channel are small.
    let missing_bytes: u64 = heads
        .iter()
        .map(|head| (head - 2) * MESSAGE_BYTES as u64)
        .sum();

    world.set_all_links(links);
    let (api, before, began) = (cluster.api(3), world.bytes_to(3), Instant::now());
    cluster.start_node(3)?;
    let mut is_complete = true;
    for (channel, head) in channels.iter().zip(heads) {
        let left = SOON.saturating_sub(began.elapsed());
        let caught_up = wait_until("catch-up", left, || async {
            match api.channel_view(&channel.channel).await {
                Ok(view) if view.head >= head => Ok(()),
                other => Err(format!("{other:?}")),
            }
        });
        is_complete &= caught_up.await.is_ok();
    }
    let ratio = (world.bytes_to(3) - before) as f64 / missing_bytes as f64;
    let state = if is_complete {
        "in"
    } else {
        "unfinished after"
    };
    Ok(format!(
        "{ratio:.2}, {state} {:.1} s",
        began.elapsed().as_secs_f64()
    ))
}

/// Acknowledgements per second through the two other nodes, while a leader has this ailment.
async fn rate_with(binary: &Path, ailment: Ailment) -> Result<f64, Failure> {
    let world = World::start(WorldOptions {
        shim: true,
        ..super::options(binary, LinkProfile::round_trip_ms(2))
    })
    .await?;
    let cluster = world.cluster();
    let channels = super::channels(&world, 3).await?;
    let node = cluster.api(1).leader_of(&channels[0], SOON).await?;
    let mut warm_up = ADAPTED_AFTER;
    match ailment {
        Ailment::Dead => {
            cluster.kill(node)?;
            warm_up = SECOND * 3;
        }
        Ailment::ThinLink => {
            world.set_links_of(node, LinkProfile::round_trip_ms(30).mbit_per_s(20))
        }
        Ailment::SlowDisk => {
            if !world.delay_syncs(node, SECOND * 6)? {
                return Err("a slow disk needs gcc".into());
            }
        }
    }
    let sockets = vec![channels; PIPELINED_SOCKETS].concat();
    let flood = Flood::start(&cluster.apis(&cluster.others(node)), &sockets, PIPELINED);
    Ok(super::rates(&flood, warm_up, SECOND * 5).await.acknowledged)
}
