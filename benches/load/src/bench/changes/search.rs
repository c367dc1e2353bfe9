//! The rate at which one client's searches scan a channel, and the latency of posts to that channel meanwhile.

use std::time::Duration;
use std::time::Instant;

use serde::de::IgnoredAny;

use super::Target;
use super::parse;
use super::pipeline;
use super::pipeline::Pipeline;
use super::request_failed;
use super::text;
use crate::bench::BenchError;
use crate::bench::cluster::Cluster;
use crate::bench::figures::Values;
use crate::bench::usage::Usage;
use crate::bench::workload::Workload;
use crate::http::REQUEST_TIMEOUT;
use crate::percentiles::Histogram;

/// The total size of the searched texts: 131,072 messages of the default size, which take several requests.
const CHANNEL_BYTES: usize = 16 << 20;
/// The text of the oldest message, and the only match. Every other message contains one of its words.
const WANTED: &str = "Quick Zebra";
const QUERY: &str = "q=quick%20zebra";

pub async fn rate(load: &Workload, cluster: &Cluster) -> Result<Values, BenchError> {
    let channel = Target::create(cluster).await?;
    let bytes = load.body_bytes;
    let messages = (CHANNEL_BYTES / bytes) as u64;
    let fill = move |socket: &mut Pipeline| {
        let others = (1..messages).map(|number| text(number, bytes));
        let texts = std::iter::once(WANTED.to_owned()).chain(others);
        socket.run(texts.map(|text| pipeline::send(&text)), |_| {})
    };
    channel.with_socket(0, load, fill).await?;

    scan(&channel, messages, load.warm_up).await?;
    let (began, before) = (Instant::now(), Usage::of(&cluster.pids));
    let scanned = scan(&channel, messages, load.measured).await? as f64;
    let cpu_seconds = Usage::of(&cluster.pids).since(&before).cpu_seconds;
    let mut values = Values::default();
    values.put("scanned_per_s", scanned / began.elapsed().as_secs_f64());
    values.put(
        "scanned_per_core_s",
        (cpu_seconds > 0.0).then(|| scanned / cpu_seconds),
    );

    let alone = post(&channel, load).await?;
    let (beside, _) = tokio::try_join!(
        post(&channel, load),
        scan(&channel, messages, load.measured)
    )?;
    values.put("post_alone_p50_ms", alone.quantile_ms(0.5));
    values.put("post_alone_p99_ms", alone.quantile_ms(0.99));
    values.put("post_beside_p50_ms", beside.quantile_ms(0.5));
    values.put("post_beside_p99_ms", beside.quantile_ms(0.99));
    Ok(values)
}

/// Searches the first `messages` of the channel repeatedly on its leader, and returns how many were scanned.
async fn scan(channel: &Target, messages: u64, length: Duration) -> Result<u64, BenchError> {
    let (client, end) = (channel.client(), Instant::now() + length);
    let mut scanned = 0;
    while Instant::now() < end {
        let mut next = Some(format!(
            "{}/search?{QUERY}&before={}",
            channel.path,
            messages + 1
        ));
        let mut matches = 0;
        while let Some(target) = next {
            let body;
            (body, next) = client
                .page(&target, REQUEST_TIMEOUT)
                .await
                .map_err(request_failed)?;
            matches += parse::<Vec<IgnoredAny>>(&body)?.len();
        }
        if matches != 1 {
            return Err(BenchError::Checks(format!(
                "a search found {matches} messages instead of 1"
            )));
        }
        scanned += messages;
    }
    Ok(scanned)
}

/// Measures a closed-loop sender on the leader.
async fn post(channel: &Target, load: &Workload) -> Result<Histogram, BenchError> {
    let (end, bytes) = (Instant::now() + load.measured, load.body_bytes);
    let send = move |socket: &mut Pipeline| {
        let mut latency = Histogram::default();
        while Instant::now() < end {
            let sent = Instant::now();
            socket.run(std::iter::once(pipeline::send(&text(0, bytes))), |_| {})?;
            latency.record_since(sent);
        }
        Ok(latency)
    };
    channel.with_socket(0, load, send).await
}
