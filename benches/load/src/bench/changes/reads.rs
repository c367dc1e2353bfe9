//! The time to read changed messages, compared with plain posts of the same size in the same channel.

use std::time::Instant;

use serde::Deserialize;

use super::Target;
use super::parse;
use super::pipeline;
use super::pipeline::Pipeline;
use super::request_failed;
use super::text;
use crate::bench::BenchError;
use crate::bench::cluster::Cluster;
use crate::bench::figures::Values;
use crate::bench::workload::Workload;
use crate::http::REQUEST_TIMEOUT;
use crate::percentiles::Histogram;

const PAGE_MESSAGES: u64 = 100;
/// Each append is one byte, so that the whole text also fits into one post.
const APPENDS: usize = 10_000;

#[derive(Deserialize)]
struct Message {
    message: String,
}

/// A request, and the texts that it must return.
struct Read {
    query: String,
    texts: Vec<String>,
}

pub async fn edited_page(load: &Workload, cluster: &Cluster) -> Result<Values, BenchError> {
    let channel = Target::create(cluster).await?;
    let bytes = load.body_bytes;
    let page = |after: u64, first_text: u64| Read {
        query: format!("after={after}&limit={PAGE_MESSAGES}"),
        texts: (first_text..first_text + PAGE_MESSAGES)
            .map(|number| text(number, bytes))
            .collect(),
    };
    let (plain, edited) = (page(0, 0), page(PAGE_MESSAGES, 2 * PAGE_MESSAGES));
    let new_texts = edited.texts.clone();
    let write = move |socket: &mut Pipeline| {
        // One write at a time, as in a chat, so that each has a log entry of its own.
        for number in 0..2 * PAGE_MESSAGES {
            socket.post(std::iter::once(text(number, bytes)))?;
        }
        for (seq, text) in (PAGE_MESSAGES + 1..).zip(&new_texts) {
            socket.run(std::iter::once(pipeline::edit(seq, text)), |_| {})?;
        }
        Ok(())
    };
    channel.with_socket(0, load, write).await?;
    compare(&channel, load, [plain, edited]).await
}

pub async fn finished_stream(load: &Workload, cluster: &Cluster) -> Result<Values, BenchError> {
    let channel = Target::create(cluster).await?;
    let whole = text(0, APPENDS);
    let [posted, streamed] = [0, 1].map(|after| Read {
        query: format!("after={after}&limit=1"),
        texts: vec![whole.clone()],
    });
    let write = move |socket: &mut Pipeline| {
        socket.post(std::iter::once(whole.clone()))?;
        let seq = socket.open_stream()?;
        let append =
            |index| pipeline::append(seq, index, &whole[index..=index], index + 1 == APPENDS);
        socket.run((0..APPENDS).map(append), |_| {})
    };
    channel.with_socket(0, load, write).await?;
    compare(&channel, load, [posted, streamed]).await
}

/// Alternates between the plain read and the read of changed messages.
async fn compare(
    channel: &Target,
    load: &Workload,
    reads: [Read; 2],
) -> Result<Values, BenchError> {
    let client = channel.client();
    let targets = reads
        .each_ref()
        .map(|read| format!("{}/messages?{}", channel.path, read.query));
    for (read, target) in reads.iter().zip(&targets) {
        let body = client.get(target, REQUEST_TIMEOUT).await;
        let messages: Vec<Message> = parse(&body.map_err(request_failed)?)?;
        if !messages.iter().map(|found| &found.message).eq(&read.texts) {
            return Err(BenchError::Checks(format!("{target} returned other texts")));
        }
    }
    let mut times = <[Histogram; 2]>::default();
    let start = Instant::now() + load.warm_up;
    while Instant::now() < start + load.measured {
        for (target, time) in targets.iter().zip(&mut times) {
            let sent = Instant::now();
            let body = client.get(target, REQUEST_TIMEOUT).await;
            body.map_err(request_failed)?;
            if sent >= start {
                time.record_since(sent);
            }
        }
    }
    let [plain, changed] = times.each_ref().map(|time| time.quantile_ms(0.5));
    let mut values = Values::default();
    values.put("plain_read_p50_ms", plain);
    values.put("changed_read_p50_ms", changed);
    values.put(
        "read_ratio",
        changed.zip(plain).map(|(changed, plain)| changed / plain),
    );
    values.put("plain_read_p99_ms", times[0].quantile_ms(0.99));
    values.put("changed_read_p99_ms", times[1].quantile_ms(0.99));
    Ok(values)
}
