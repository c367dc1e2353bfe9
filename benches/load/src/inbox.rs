//! The cost of the two reads that cover many hibernating channels: a user's inbox, and a search of a server.

use std::path::PathBuf;
use std::time::{Duration, Instant};

use accord_jepsen::run::{Say, Verdict};
use accord_jepsen::{Api, ChannelRef, Cluster, ConnectOptions};
use futures_util::{StreamExt, TryStreamExt, stream};
use serde::Deserialize;
use serde::de::IgnoredAny;
use serde_json::{Value, json};

use crate::links::Failure;
use crate::percentiles::Percentiles;
use crate::sleeping::{self, Usage, hibernate, succeeded};

const READER: &str = "ada";
const AUTHOR: &str = "bea";
/// The default page sizes.
const INBOX_PAGE: usize = 100;
const LIST_PAGE: usize = 1_000;
const ROUNDS: usize = 3;
const CHANNELS_IN_FLIGHT: usize = 16;
/// Below a socket's limit of unacknowledged writes.
const WRITES_IN_FLIGHT: usize = 100;
const MESSAGE_BYTES: usize = 128;
const FILLER: &str =
    "The quick review of this release looks good, and we should meet before lunch. ";
/// Occurs only in the oldest message.
const RARE_WORD: &str = "zebra";
const FIRST_TIMESTAMP: usize = 1_700_000_000_000;

#[derive(Debug, Clone)]
pub struct Settings {
    /// The channels in the inbox.
    pub channels: usize,
    pub search_channels: usize,
    /// The messages in each searched channel.
    pub messages: usize,
    pub period: Duration,
    pub binary: PathBuf,
}

type Check = Box<dyn Fn(&[Item]) -> bool>;

/// One kind of read, and the sums of its measurements.
struct Read {
    name: &'static str,
    target: String,
    follows_links: bool,
    is_correct: Check,
    times: Vec<Duration>,
    cpu: Duration,
    opened: f64,
    wrong: usize,
}

/// An item of a list, or a match.
#[derive(Deserialize)]
struct Item {
    last_message: Option<IgnoredAny>,
    mentions: Option<u64>,
}

/// Fails if a read opens a group, or returns a wrong result.
pub async fn run(settings: &Settings, say: Say<'_>) -> Result<Verdict, Failure> {
    say("| read | count | p50 ms | p99 ms | CPU ms of all nodes | groups opened | wrong results |");
    say("|---|---|---|---|---|---|---|");
    let [page, list, inbox] = Box::pin(measure_inbox(settings, say)).await?;
    let [search] = Box::pin(measure_search(settings, say)).await?;
    for plain in [&page, &list] {
        say(&format!(
            "Compared with {}, the inbox takes {:.2} times the CPU time, and {:.2} times as long.",
            plain.name,
            inbox.cpu_ms() / plain.cpu_ms(),
            inbox.latency().p50_ms / plain.latency().p50_ms,
        ));
    }
    let messages = settings.search_channels * settings.messages;
    say(&format!(
        "The search scans {:.0} messages per second of CPU time.",
        messages as f64 / search.cpu_ms() * 1_000.0
    ));
    let has_failed = |read: &Read| read.opened > 0.0 || read.wrong > 0;
    Ok(match [page, list, inbox, search].iter().any(has_failed) {
        true => Verdict::Failed,
        false => Verdict::Passed,
    })
}

async fn measure_inbox(settings: &Settings, say: Say<'_>) -> Result<[Read; 3], Failure> {
    let (cluster, count) = (sleeping::start(&settings.binary).await?, settings.channels);
    let message = |_| vec![json!({"type": "send", "message": text(""), "mentions": [READER]})];
    create_server(&cluster, count, message).await?;
    let list = format!("/api/me/channels?username={READER}");
    let page = format!("{list}&limit={LIST_PAGE}");
    let has_preview = |item: &Item| item.last_message.is_some() && item.mentions == Some(1);
    let reads = [
        Read::new("a page of the plain list", page.clone(), false, move |it| {
            it.len() == count.min(LIST_PAGE)
        }),
        Read::new("the whole plain list", page, true, move |it| {
            it.len() == count
        }),
        Read::new(
            "a page of the inbox",
            list + "&order=recent",
            false,
            move |it| it.len() == count.min(INBOX_PAGE) && it.iter().all(has_preview),
        ),
    ];
    measure(&cluster, reads, settings.period, say).await
}

async fn measure_search(settings: &Settings, say: Say<'_>) -> Result<[Read; 1], Failure> {
    let (cluster, count) = (
        sleeping::start(&settings.binary).await?,
        settings.search_channels,
    );
    // Consecutive timestamps are in different channels, so the search changes channels after every message.
    let messages = |channel: usize| {
        let ranks = (0..settings.messages).map(|number| number * count + channel);
        let frames = ranks.map(|rank| {
            let message = text(if rank == 0 { RARE_WORD } else { "" });
            json!({"type": "send", "message": message, "timestamp": FIRST_TIMESTAMP + rank})
        });
        frames.collect()
    };
    let server = create_server(&cluster, count, messages).await?;
    let target = format!("/api/servers/{server}/search?q={RARE_WORD}&username={READER}");
    let search = Read::new("a whole search", target, true, |it| it.len() == 1);
    measure(&cluster, [search], settings.period, say).await
}

/// Creates a server with private channels, and sends each one its `frames`. Returns the server's id.
async fn create_server(
    cluster: &Cluster,
    channels: usize,
    frames: impl Fn(usize) -> Vec<Value>,
) -> Result<String, Failure> {
    let apis = cluster.apis(&cluster.ids());
    let server = apis[0].retrying().create_server("inbox").await?.id;
    let target = format!("/api/servers/{server}/channels");
    let create = async |number: usize| {
        let (api, name) = (&apis[number % apis.len()], format!("channel-{number}"));
        let body = json!({"name": name, "private": true, "members": [READER, AUTHOR]});
        let created = succeeded(api.retrying().post_json(&target, &body, &[]).await?)?;
        let channel = ChannelRef {
            server: server.clone(),
            channel: created.json::<accord_jepsen::Channel>()?.id,
        };
        Box::pin(fill(api, &channel, &frames(number))).await
    };
    let creations = stream::iter(0..channels).map(create);
    let created = creations.buffer_unordered(CHANNELS_IN_FLIGHT);
    created.try_collect::<()>().await?;
    Ok(server)
}

async fn fill(api: &Api, channel: &ChannelRef, frames: &[Value]) -> Result<(), Failure> {
    let options = ConnectOptions::rich(AUTHOR).publish_only();
    let mut socket = api.connect_with(channel, &options).await?;
    for batch in frames.chunks(WRITES_IN_FLIGHT) {
        for frame in batch {
            socket.send_json(frame).await?;
        }
        for _ in batch {
            socket.ack().await?;
        }
    }
    Ok(())
}

fn text(first_word: &str) -> String {
    let characters = first_word.chars().chain(FILLER.chars().cycle());
    characters.take(MESSAGE_BYTES).collect()
}

/// Lets all channels hibernate, alternates between the reads, and prints a row for each.
async fn measure<const N: usize>(
    cluster: &Cluster,
    mut reads: [Read; N],
    period: Duration,
    say: Say<'_>,
) -> Result<[Read; N], Failure> {
    hibernate(cluster).await?;
    for _ in 0..ROUNDS {
        for read in &mut reads {
            Box::pin(read.repeat(cluster, period)).await?;
        }
    }
    for read in &reads {
        let latency = read.latency();
        say(&format!(
            "| {} | {} | {:.1} | {:.1} | {:.1} | {} | {} |",
            read.name,
            latency.count,
            latency.p50_ms,
            latency.p99_ms,
            read.cpu_ms(),
            read.opened,
            read.wrong,
        ));
    }
    Ok(reads)
}

impl Read {
    fn new(
        name: &'static str,
        target: String,
        follows_links: bool,
        is_correct: impl Fn(&[Item]) -> bool + 'static,
    ) -> Self {
        Self {
            name,
            target,
            follows_links,
            is_correct: Box::new(is_correct),
            times: Vec::new(),
            cpu: Duration::ZERO,
            opened: 0.0,
            wrong: 0,
        }
    }

    /// Reads through each node in turn until `period` has passed.
    async fn repeat(&mut self, cluster: &Cluster, period: Duration) -> Result<(), Failure> {
        let (apis, before) = (cluster.apis(&cluster.ids()), Usage::of(cluster).await?);
        loop {
            let (api, began) = (&apis[self.times.len() % apis.len()], Instant::now());
            let items: Vec<Item> = match self.follows_links {
                true => api.all_pages(&self.target).await?,
                false => succeeded(api.get(&self.target).await?)?.json()?,
            };
            self.times.push(began.elapsed());
            self.wrong += usize::from(!(self.is_correct)(&items));
            if before.at.elapsed() >= period {
                break;
            }
        }
        let after = Usage::of(cluster).await?;
        self.cpu += after.cpu.saturating_sub(before.cpu);
        self.opened += after.opened.iter().sum::<f64>() - before.opened.iter().sum::<f64>();
        Ok(())
    }

    fn latency(&self) -> Percentiles {
        Percentiles::of(self.times.iter().copied())
    }

    /// Returns the mean CPU time of one read.
    fn cpu_ms(&self) -> f64 {
        self.cpu.as_secs_f64() * 1_000.0 / self.times.len() as f64
    }
}
