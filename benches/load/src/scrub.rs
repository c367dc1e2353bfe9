//! The cost of scrubs and repairs: clients' latency beside a periodic scrub, the bytes that a repair transfers, and the
//! CPU time of a scrub of many idle channels.

use std::fs;
use std::path::PathBuf;
use std::time::{Duration, Instant};

use accord_jepsen::flood::Flood;
use accord_jepsen::run::Say;
use accord_jepsen::wait::moment;
use accord_jepsen::{
    Api, ChannelRef, Cluster, ClusterOptions, Rng, post_until_acknowledged, wait_until,
};
use futures_util::{StreamExt, TryStreamExt, future, stream};
use serde_json::Value;

use crate::channels::usage::cpu_time;
use crate::links::{Failure, PIPELINED, SOON};
use crate::percentiles::Percentiles;

const WEEK_MS: u64 = 7 * 86_400_000;
/// An interval at which each pass follows the previous one at once, at the pace of the default.
const ALWAYS_MS: u64 = 100;
const WORK_MAX: Duration = Duration::from_secs(1_800);
/// The clients of the latency measurement, and the interval between the requests of each.
const CLIENTS: u64 = 10;
const REQUEST_INTERVAL: Duration = Duration::from_millis(20);
/// The number of requests in flight while idle channels are created.
const CREATIONS_MAX: usize = 64;
const MIB: f64 = 1_048_576.0;

#[derive(Debug, Clone)]
pub struct Settings {
    pub channels: usize,
    pub messages: u64,
    pub idle_channels: usize,
    /// The length of one measured period, and the number of periods with and without a scrub.
    pub period: Duration,
    pub rounds: usize,
    pub binary: PathBuf,
}

pub async fn run(settings: &Settings, say: Say<'_>) -> Result<(), Failure> {
    let cluster = start(settings).await?;
    let channels = cluster
        .api(1)
        .retrying()
        .new_channels("scrub", settings.channels)
        .await?;
    let flood = Flood::start(&cluster.apis(&cluster.ids()), &channels, PIPELINED);
    let is_full = || match flood.tally().acknowledged {
        count if count >= settings.messages => Ok(count),
        count => Err(format!("{count} messages")),
    };
    let messages = wait_until("the messages", WORK_MAX, || future::ready(is_full())).await?;
    drop(flood);
    let began = Instant::now();
    scrub(&cluster).await?;
    let (count, seconds) = (channels.len(), began.elapsed().as_secs_f64());
    say(&format!(
        "a requested scrub of {messages} messages in {count} channels took {seconds:.1} s\n"
    ));
    latency(&cluster, &channels, settings, say).await?;
    repair(&cluster, say).await?;
    drop(cluster);
    idle(settings, say).await
}

async fn start(settings: &Settings) -> Result<Cluster, Failure> {
    let options = ClusterOptions {
        binary: Some(settings.binary.clone()),
        extra: format!("[storage]\nscrub_interval_ms = {WEEK_MS}\n"),
        ready_within: WORK_MAX,
        ..ClusterOptions::new(3)
    };
    Ok(Cluster::start(options).await?)
}

/// Alternates between periods in which all nodes scrub and periods in which none does.
async fn latency(
    cluster: &Cluster,
    channels: &[ChannelRef],
    settings: &Settings,
    say: Say<'_>,
) -> Result<(), Failure> {
    // The posts and the reads, with a scrub and without.
    let mut times = [(); 2].map(|()| (Vec::new(), Vec::new()));
    for _ in 0..settings.rounds {
        for (times, change) in times
            .iter_mut()
            .zip([(WEEK_MS, ALWAYS_MS), (ALWAYS_MS, WEEK_MS)])
        {
            change_interval(cluster, change).await?;
            if change.1 == WEEK_MS {
                // This ends the pass that has begun.
                scrub(cluster).await?;
            }
            // The first requests wake the channels and elect their leaders.
            clients(cluster, channels, settings.period / 4).await?;
            for (post, read) in clients(cluster, channels, settings.period).await? {
                times.0.push(post);
                times.1.push(read);
            }
        }
    }
    let [with, without] = times.map(|(posts, reads)| [posts, reads].map(Percentiles::of));
    say(
        "| request | count | p99 ms without a scrub | with a periodic scrub | ratio |\n|---|---|---|---|---|",
    );
    for (name, (with, without)) in ["post", "read of 50"]
        .into_iter()
        .zip(with.into_iter().zip(without))
    {
        let (count, ratio) = (with.count, with.p99_ms / without.p99_ms);
        say(&format!(
            "| {name} | {count} | {:.2} | {:.2} | {ratio:.2} |",
            without.p99_ms, with.p99_ms
        ));
    }
    Ok(())
}

async fn change_interval(cluster: &Cluster, (from, to): (u64, u64)) -> Result<(), Failure> {
    let line = |ms| format!("scrub_interval_ms = {ms}\n");
    for node in cluster.ids() {
        let path = cluster.config_path(node);
        fs::write(
            path,
            fs::read_to_string(path)?.replace(&line(from), &line(to)),
        )?;
        cluster.stop(node, SOON).await?;
        cluster.start_node(node)?;
        cluster.wait_ready(node).await?;
    }
    Ok(())
}

/// Returns the times of pairs of requests: a post to a random channel, and a read of its newest messages.
async fn clients(
    cluster: &Cluster,
    channels: &[ChannelRef],
    length: Duration,
) -> Result<Vec<(Duration, Duration)>, Failure> {
    let (apis, end) = (cluster.apis(&cluster.ids()), Instant::now() + length);
    let client = async |seed| {
        let (mut rng, mut times) = (Rng::new(seed), Vec::new());
        while Instant::now() < end {
            let (api, channel, began) = (rng.pick(&apis), rng.pick(channels), Instant::now());
            api.post(channel, "bench", "a message beside a scrub")
                .await?;
            let posted = began.elapsed();
            api.messages(channel, "limit=50").await?;
            times.push((posted, began.elapsed().saturating_sub(posted)));
            moment(REQUEST_INTERVAL).await;
        }
        Ok::<_, Failure>(times)
    };
    Ok(future::try_join_all((0..CLIENTS).map(client))
        .await?
        .concat())
}

/// Flips a bit in the middle of node 3's largest file, and compares its repair with a rejoin.
async fn repair(cluster: &Cluster, say: Say<'_>) -> Result<(), Failure> {
    let files = fs::read_dir(cluster.data_dir(3).join("db"))?.flatten();
    let files = files.filter(|file| file.path().extension().is_some_and(|it| it == "sst"));
    let largest = files.max_by_key(|file| file.metadata().map_or(0, |it| it.len()));
    let path = largest.ok_or("node 3 has no table file")?.path();
    let mut bytes = fs::read(&path)?;
    let middle = bytes.len() / 2;
    bytes[middle] ^= 1;
    fs::write(&path, bytes)?;

    let before = sent_mib(cluster).await?;
    let view = scrub(cluster).await?;
    let (repaired, between) = (&view["nodes"][2]["scrub"], sent_mib(cluster).await?);
    if repaired["files_repaired"] != 1 {
        return Err(format!("the flipped file was not repaired: {repaired}").into());
    }
    cluster.stop(3, SOON).await?;
    let rejoined = cluster.run_command(3, "rejoin", &[])?;
    if !rejoined.status.success() {
        return Err(String::from_utf8_lossy(&rejoined.stderr).into());
    }
    cluster.start_node(3)?;
    cluster.wait_ready(3).await?;
    let (repair, rejoin) = (between - before, sent_mib(cluster).await? - between);
    say(&format!(
        "\nthe repair of one bit fetched {} replicas with {repair:.1} MiB, and a rejoin took {rejoin:.1} MiB: ratio {:.3}",
        repaired["replicas_repaired"],
        repair / rejoin
    ));
    Ok(())
}

/// Returns the total that nodes 1 and 2 have sent to their peers.
async fn sent_mib(cluster: &Cluster) -> Result<f64, Failure> {
    let sent = async |node| {
        cluster
            .api(node)
            .metric("accord_peer_sent_bytes_total")
            .await
    };
    Ok((sent(1).await? + sent(2).await?) / MIB)
}

/// Measures a cluster of hibernating channels at rest, and during one scrub.
async fn idle(settings: &Settings, say: Say<'_>) -> Result<(), Failure> {
    let cluster = start(settings).await?;
    let apis = cluster.apis(&cluster.ids());
    let server = apis[0].retrying().create_server("idle").await?.id;
    let create = async |number: usize| {
        let created = apis[number % apis.len()]
            .retrying()
            .create_channel(&server, &format!("idle-{number}"))
            .await?;
        let channel = ChannelRef {
            server: server.clone(),
            channel: created.id,
        };
        post_until_acknowledged(&apis, &channel, "bench", "first", "first", SOON).await?;
        Ok::<_, Failure>(())
    };
    let creations = stream::iter(0..settings.idle_channels).map(create);
    creations
        .buffer_unordered(CREATIONS_MAX)
        .try_collect::<()>()
        .await?;
    for api in &apis {
        wait_for_view(api, "hibernation", |view| view["groups"]["open"] == 1).await?;
    }
    let used = || {
        let pids = cluster
            .ids()
            .into_iter()
            .filter_map(|node| cluster.pid(node));
        pids.map(cpu_time)
            .sum::<Result<Duration, _>>()
            .map(|it| it.as_secs_f64())
    };
    let woken = async || apis[0].metric("accord_groups_woken_total").await;
    let (first, wakes) = (used()?, woken().await?);
    moment(settings.period).await;
    let second = used()?;
    scrub(&cluster).await?;
    let (at_rest, pass) = (
        100.0 * (second - first) / settings.period.as_secs_f64(),
        used()? - second,
    );
    say(&format!(
        "{} idle channels: the three nodes use {at_rest:.2} % of a core at rest. A scrub takes {pass:.1} s of CPU time, \
         which adds {:.4} % over a week, and wakes {} channels",
        settings.idle_channels,
        100.0 * pass / Duration::from_millis(WEEK_MS).as_secs_f64(),
        woken().await? - wakes
    ));
    Ok(())
}

/// Requests a scrub, and returns the cluster's view once all damage is repaired.
async fn scrub(cluster: &Cluster) -> Result<Value, Failure> {
    let api = cluster.api(1);
    api.request_scrub().await?;
    wait_for_view(&api, "the scrub", |view| {
        view["scrubs_pending"] == 0 && view["replicas_damaged"] == 0
    })
    .await
}

async fn wait_for_view(
    api: &Api,
    what: &str,
    holds: impl Fn(&Value) -> bool,
) -> Result<Value, Failure> {
    let reached = wait_until(what, WORK_MAX, || async {
        let response = api.get("/api/cluster").await.map_err(|it| it.to_string())?;
        let view: Value = response.json().map_err(|it| it.to_string())?;
        match holds(&view) {
            true => Ok(view),
            false => Err(view["problems"].to_string()),
        }
    });
    Ok(reached.await?)
}
