//! Many answers that stream at once, each in its own channel and with a socket that reads it.
//!
//! Tokens become due at a fixed rate, however slow the cluster is. A token's delay runs from that time to its arrival
//! on the socket, so it includes the worker's batching.

use std::time::Duration;

use accord_jepsen::Socket;
use accord_jepsen::run::Say;
use futures_util::future::{try_join, try_join_all};
use serde_json::json;
use tokio::time::{Instant, sleep_until};

use super::{Claim, Settings, Site, USER, prepare};
use crate::channels::usage::cpu_time;
use crate::links::Failure;
use crate::percentiles::Percentiles;

/// The shortest time between two appends of one answer, as in the client libraries.
const BATCH: Duration = Duration::from_millis(50);
/// The size of a typical English token.
const TOKEN_BYTES: usize = 4;

/// The times at which one answer's tokens are due.
#[derive(Clone, Copy)]
struct Schedule {
    start: Instant,
    interval: Duration,
    tokens: u32,
}

/// The measurements of one answer.
struct Streamed {
    appends: u64,
    delays: Vec<Duration>,
    tokens_per_second: f64,
}

pub(super) async fn run(site: &Site, settings: &Settings, say: Say<'_>) -> Result<(), Failure> {
    let answers = prepare(settings.answers, async |number| open(site, number).await).await?;
    let interval = Duration::from_secs(1) / settings.tokens_per_second;
    let tokens = settings.period.div_duration_f64(interval).ceil().max(1.0) as u32;
    let used = || Ok::<_, Failure>([site.cpu_time()?, cpu_time(std::process::id())?]);
    let (before, began) = (used()?, Instant::now());
    let streams = answers.into_iter().zip(0..).map(|(answer, place)| {
        let schedule = Schedule {
            // Real answers do not send their batches at the same moment.
            start: began + BATCH.mul_f64(f64::from(place) / settings.answers as f64),
            interval,
            tokens,
        };
        Box::pin(stream(site, answer, schedule))
    });
    let streamed = try_join_all(streams).await?;
    let (after, elapsed) = (used()?, began.elapsed());
    let [nodes, load] = [0, 1].map(|it| (after[it] - before[it]).div_duration_f64(elapsed));
    let rates = || streamed.iter().map(|it| it.tokens_per_second);
    let appends: u64 = streamed.iter().map(|it| it.appends).sum();
    let delay = Percentiles::of(streamed.iter().flat_map(|it| &it.delays).copied());
    say(&format!(
        "{} answers: readers get {:.1} tokens a second on average, and the slowest {:.1}, in {:.0} appends a second. \
         A token's delay is p50 {:.0} ms, p99 {:.0} ms, at most {:.0} ms. The nodes use {nodes:.2} cores, and the \
         load program {load:.2}",
        streamed.len(),
        rates().sum::<f64>() / streamed.len() as f64,
        rates().fold(f64::INFINITY, f64::min),
        appends as f64 / elapsed.as_secs_f64(),
        delay.p50_ms,
        delay.p99_ms,
        delay.max_ms,
    ));
    Ok(())
}

/// Claims a job, and subscribes to its channel on another node than the worker's.
async fn open(site: &Site, number: usize) -> Result<(usize, Claim, Socket), Failure> {
    let claim = site.start_job(number).await?;
    let path = site.channel(&claim.channel).connect();
    let target = format!("{path}?username={USER}&changes=true&after=0");
    let headers = [("sec-websocket-protocol", "accord.v1")];
    let socket = site.api(number + 1).connect_raw(&target, &headers).await?;
    Ok((number, claim, socket))
}

async fn stream(
    site: &Site,
    (number, claim, socket): (usize, Claim, Socket),
    schedule: Schedule,
) -> Result<Streamed, Failure> {
    let writing = write(site, number, &claim, schedule);
    let (appends, delays) = try_join(writing, read(socket, schedule)).await?;
    let length = schedule.interval * schedule.tokens + delays.last().copied().unwrap_or_default();
    Ok(Streamed {
        appends,
        delays,
        tokens_per_second: f64::from(schedule.tokens) / length.as_secs_f64(),
    })
}

/// Sends one append at a time, with all tokens that are due. Returns the number of appends.
async fn write(
    site: &Site,
    number: usize,
    claim: &Claim,
    schedule: Schedule,
) -> Result<u64, Failure> {
    let (api, mut sent, mut index) = (site.api(number), 0, 0);
    let mut next = schedule.start;
    while sent < schedule.tokens {
        sleep_until(next.max(schedule.due(sent))).await;
        let now = Instant::now();
        let due = (sent..schedule.tokens).take_while(|it| schedule.due(*it) <= now);
        let text: String = due.map(token).collect();
        sent += (text.len() / TOKEN_BYTES) as u32;
        let body = json!({"index": index, "text": text});
        site.act(api, claim, "append", body).await?;
        (index, next) = (index + 1, now + BATCH);
    }
    site.act(api, claim, "complete", json!({})).await?;
    Ok(index)
}

/// Reads the answer to its end and checks its text. Returns the delay of each token.
async fn read(mut socket: Socket, schedule: Schedule) -> Result<Vec<Duration>, Failure> {
    let (mut text, mut delays) = (String::new(), Vec::new());
    loop {
        let frame = socket.frame().await?.raw;
        let added = match frame["type"].as_str() {
            Some("message") if frame["agent"].is_string() => &frame["message"],
            Some("appended") => &frame["text"],
            _ => continue,
        };
        text.push_str(added.as_str().unwrap_or_default());
        let arrived = delays.len() as u32..(text.len() / TOKEN_BYTES) as u32;
        delays.extend(arrived.map(|it| schedule.due(it).elapsed()));
        if frame["end"] == true || (frame["type"] == "message" && frame["streaming"] != true) {
            break;
        }
    }
    match text == (0..schedule.tokens).map(token).collect::<String>() {
        true => Ok(delays),
        false => Err(format!("a reader got a wrong text: {text:?}").into()),
    }
}

impl Schedule {
    fn due(&self, token: u32) -> Instant {
        self.start + self.interval * (token + 1)
    }
}

/// Returns [`TOKEN_BYTES`] of text that differ from their neighbors.
fn token(number: u32) -> String {
    format!(" {:03}", number % 1_000)
}
