//! The cost of a durable subscription in a cluster of hibernating channels: at rest, and while it catches up.

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::time::{Duration, Instant};

use accord_jepsen::history::subscriptions::{Lag, Pulled};
use accord_jepsen::run::Say;
use accord_jepsen::wait::moment;
use accord_jepsen::{Api, ChannelRef, Cluster, post_until_acknowledged};
use futures_util::{StreamExt, TryStreamExt, stream};
use serde_json::{Value, json};

use crate::channels::idle::percent;
use crate::links::{Failure, SOON};
use crate::sleeping::{self, Usage, WORK_MAX, hibernate, succeeded};

const PATH: &str = "/api/subscriptions/bench";
/// The number of requests in flight while channels are created.
const CREATIONS_MAX: usize = 64;
/// `from: "now"` includes the 20 s before it. The rest is a margin.
const HISTORY_AGE: Duration = Duration::from_secs(25);
/// Below the timeout of the HTTP client.
const WAIT_MS: u64 = 10_000;
const LAG_INTERVAL: Duration = Duration::from_millis(200);

#[derive(Debug, Clone)]
pub struct Settings {
    pub channels: usize,
    /// The number of channels that get a message before each catch-up.
    pub changed: usize,
    /// The length of each period at rest.
    pub period: Duration,
    pub binary: PathBuf,
}

pub async fn run(settings: &Settings, say: Say<'_>) -> Result<(), Failure> {
    let cluster = sleeping::start(&settings.binary).await?;
    let api = cluster.api(1);
    let channels = create_channels(&cluster, settings.channels).await?;
    moment(HISTORY_AGE).await;
    hibernate(&cluster).await?;
    say("| step | seconds | CPU seconds of all nodes | % of a core | groups opened by each node |");
    say("|---|---|---|---|---|");

    let before = Usage::of(&cluster).await?;
    moment(settings.period).await;
    report(&before, "at rest, without a subscription", &cluster, say).await?;

    let before = Usage::of(&cluster).await?;
    succeeded(api.send("PUT", PATH, &[], "").await?)?;
    await_no_lag(&api).await?;
    report(&before, "creating the subscription", &cluster, say).await?;

    let before = Usage::of(&cluster).await?;
    while before.at.elapsed() < settings.period {
        if let Some(channel) = work(&api).await?.first() {
            return Err(format!("channel {channel} was delivered, but has not changed").into());
        }
    }
    report(&before, "at rest, with a waiting worker", &cluster, say).await?;

    let mut changed = channels.chunks(settings.changed);
    for (step, is_restarted) in [
        ("catching up", false),
        ("restarting all nodes and catching up", true),
    ] {
        let changed = changed.next().ok_or("there are too few channels")?;
        let before = catch_up(&cluster, changed, is_restarted).await?;
        report(&before, step, &cluster, say).await?;
    }
    Ok(())
}

/// Creates channels with one message each.
async fn create_channels(cluster: &Cluster, count: usize) -> Result<Vec<ChannelRef>, Failure> {
    let apis = cluster.apis(&cluster.ids());
    let server = apis[0].retrying().create_server("subscriptions").await?.id;
    let create = async |number: usize| {
        let (api, name) = (&apis[number % apis.len()], format!("channel-{number}"));
        let channel = ChannelRef {
            server: server.clone(),
            channel: api.retrying().create_channel(&server, &name).await?.id,
        };
        post_until_acknowledged(&apis, &channel, "bench", "first", "first", SOON).await?;
        Ok::<_, Failure>(channel)
    };
    let creations = stream::iter(0..count).map(create);
    creations
        .buffer_unordered(CREATIONS_MAX)
        .try_collect()
        .await
}

/// Changes channels, lets them hibernate, and works until the lag has ended. Returns the usage before that work.
async fn catch_up(
    cluster: &Cluster,
    changed: &[ChannelRef],
    is_restarted: bool,
) -> Result<Usage, Failure> {
    let apis = cluster.apis(&cluster.ids());
    for channel in changed {
        post_until_acknowledged(&apis, channel, "bench", "second", "second", SOON).await?;
    }
    hibernate(cluster).await?;
    let mut before = Usage::of(cluster).await?;
    if is_restarted {
        cluster.kill_all()?;
        // The counters of the new processes begin at 0, so they include the groups that a start opens.
        before = Usage {
            at: Instant::now(),
            cpu: Duration::ZERO,
            opened: vec![0.0; apis.len()],
        };
        for node in cluster.ids() {
            cluster.start_node(node)?;
        }
        cluster.wait_all_ready().await?;
    }
    let api = cluster.api(1);
    let mut missing: BTreeSet<_> = changed.iter().map(|it| &it.channel).collect();
    while !missing.is_empty() {
        if before.at.elapsed() > WORK_MAX {
            return Err(format!("{} changed channels were not delivered", missing.len()).into());
        }
        for channel in work(&api).await? {
            missing.remove(&channel);
        }
    }
    await_no_lag(&api).await?;
    Ok(before)
}

/// Pulls once, and acknowledges the batches. Returns their channels.
async fn work(api: &Api) -> Result<Vec<String>, Failure> {
    let post = async |action: &str, body: Value| {
        succeeded(
            api.post_json(&format!("{PATH}/{action}"), &body, &[])
                .await?,
        )
    };
    let pulled: Pulled = post("pull", json!({"wait_ms": WAIT_MS})).await?.json()?;
    let batches = pulled.batches.into_iter();
    let (channels, receipts): (Vec<_>, Vec<_>) = batches.map(|it| (it.channel, it.receipt)).unzip();
    if !receipts.is_empty() {
        post("ack", json!({"receipts": receipts})).await?;
    }
    Ok(channels)
}

async fn await_no_lag(api: &Api) -> Result<(), Failure> {
    let began = Instant::now();
    loop {
        match succeeded(api.get(PATH).await?)?.json()? {
            Lag::NONE => return Ok(()),
            // No worker runs, so a complete lag would stay.
            lag if lag.complete && began.elapsed() > SOON || began.elapsed() > WORK_MAX => {
                return Err(format!("the lag does not end: {lag:?}").into());
            }
            _ => moment(LAG_INTERVAL).await,
        }
    }
}

/// Prints a row with the usage since `before`.
async fn report(
    before: &Usage,
    step: &str,
    cluster: &Cluster,
    say: Say<'_>,
) -> Result<(), Failure> {
    let now = Usage::of(cluster).await?;
    let (seconds, cpu) = (
        (now.at - before.at).as_secs_f64(),
        now.cpu.saturating_sub(before.cpu),
    );
    let opened = now.opened.iter().zip(&before.opened);
    let opened: Vec<_> = opened
        .map(|(now, before)| (now - before).to_string())
        .collect();
    say(&format!(
        "| {step} | {seconds:.1} | {:.2} | {:.2} | {} |",
        cpu.as_secs_f64(),
        percent(cpu, seconds),
        opened.join(", ")
    ));
    Ok(())
}
