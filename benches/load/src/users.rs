//! What connected users cost: memory, processor time for a message, and what one of them notices when all others
//! reconnect at once.

use std::error::Error;
use std::net::SocketAddr;
use std::ops::Range;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::time::Duration;

use accord_jepsen::{Api, ChannelRef, Cluster, ClusterOptions, RaftOptions, Socket, wait_until};
use futures_util::{SinkExt, StreamExt, TryStreamExt, stream};
use serde_json::json;
use tokio::net::TcpStream;
use tokio::runtime::Handle;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep_until};
use tokio_tungstenite::client_async_with_config;
use tokio_tungstenite::tungstenite::{ClientRequestBuilder, Message, protocol::WebSocketConfig};

use crate::channels::usage::{Memory, cpu_time};
use crate::percentiles::Percentiles;

pub type Failure = Box<dyn Error + Send + Sync>;

/// Users who connect at a time, the first time.
const AT_ONCE: usize = 200;
/// Longer than the allocator keeps what is free, and than a node waits for a user to return.
const SETTLE: Duration = Duration::from_secs(15);
const WAIT_MAX: Duration = Duration::from_secs(180);
/// Enough for the kernel's count of processor time to mean something.
const DELIVERIES: usize = 200_000;
const PROBE_EVERY: Duration = Duration::from_millis(100);

#[derive(Debug, Clone)]
pub struct Crowd {
    pub users: usize,
    /// Users of one channel; `users` is a multiple.
    pub members: usize,
    /// Channels that each user joins on `/api/connect`; `None` for a rich socket of one channel.
    pub joins: Option<usize>,
    pub binary: PathBuf,
}

/// Memory and processor time are those of all three nodes.
#[derive(Debug, Clone)]
pub struct Costs {
    pub bytes_per_user: u64,
    pub us_per_delivery: f64,
    /// Until all were back, each on another node.
    pub reconnect: Duration,
    /// Acks of a user who stays, before and during that.
    pub calm: Percentiles,
    pub storm: Percentiles,
    /// Frames of presence that this user got because of it.
    pub notices: usize,
}

#[derive(Default)]
struct Seen {
    subscriptions: AtomicUsize,
    messages: AtomicUsize,
}

/// The crowd's sockets run on `others`, so that the user who stays does not queue behind them in this program.
pub async fn run(crowd: &Crowd, others: &Handle) -> Result<Costs, Failure> {
    let cluster = Cluster::start(ClusterOptions {
        binary: Some(crowd.binary.clone()),
        directory_prefix: format!("accord-run-{}-", std::process::id()),
        // Channels that fall asleep meanwhile would give memory back.
        raft: RaftOptions {
            idle_ms: Some(3_600_000),
            ..RaftOptions::default()
        },
        ..ClusterOptions::new(3)
    })
    .await?;
    let (apis, each) = (cluster.apis(&cluster.ids()), crowd.joins.unwrap_or(1));
    let channels = make(&apis[0].retrying(), crowd.users / crowd.members * each).await?;
    let connect =
        |sockets: &mut JoinSet<_>, seen: &Arc<Seen>, users: Range<usize>, shift: usize| {
            for user in users {
                let own = channels[user / crowd.members * each..][..each].to_vec();
                let node = apis[(user + shift) % apis.len()].address();
                sockets.spawn_on(
                    listen(node, user, own, crowd.joins.is_some(), Arc::clone(seen)),
                    others,
                );
            }
        };

    let (empty_bytes, _) = settled(&cluster).await?;
    let (mut sockets, seen) = (JoinSet::new(), Arc::<Seen>::default());
    for first in (0..crowd.users).step_by(AT_ONCE) {
        let end = crowd.users.min(first + AT_ONCE);
        connect(&mut sockets, &seen, first..end, 0);
        reach(&mut sockets, &seen.subscriptions, end * each).await?;
    }
    let mut staying = apis[0].connect_many("staying").await?;
    staying.send_text(&join(&channels[0])).await?;
    let (_, time_before) = settled(&cluster).await?;

    let posts = DELIVERIES.div_ceil(crowd.members);
    for (post, channel) in channels.iter().cycle().take(posts).enumerate() {
        apis[post % apis.len()]
            .post(channel, "poster", &"x".repeat(128))
            .await?;
        // One at a time, so that no write carries two.
        while seen.messages.load(Relaxed) < (post + 1) * crowd.members {
            ended(&mut sockets)?;
            sleep_until(Instant::now() + Duration::from_millis(1)).await;
        }
    }
    let (_, time_after) = usage(&cluster)?;
    let (full_bytes, _) = settled(&cluster).await?;

    let until = Instant::now() + SETTLE / 3;
    let (calm, _) = probe(&mut staying, &channels[0], || Instant::now() < until).await?;
    let (began, seen) = (Instant::now(), Arc::<Seen>::default());
    sockets = JoinSet::new();
    connect(&mut sockets, &seen, 0..crowd.users, 1);
    let (all, back) = (crowd.users * each, &seen.subscriptions);
    let probing = probe(&mut staying, &channels[0], || back.load(Relaxed) < all);
    let ((storm, during), ()) = tokio::try_join!(probing, reach(&mut sockets, back, all))?;
    let reconnect = began.elapsed();
    sleep_until(Instant::now() + SETTLE).await;
    let (_, after) = probe(&mut staying, &channels[0], || false).await?;
    Ok(Costs {
        bytes_per_user: full_bytes.saturating_sub(empty_bytes) / crowd.users as u64,
        us_per_delivery: (time_after - time_before).as_micros() as f64
            / (posts * crowd.members) as f64,
        reconnect,
        calm,
        storm,
        notices: during + after,
    })
}

async fn make(api: &Api, count: usize) -> Result<Vec<ChannelRef>, Failure> {
    let made = stream::iter(0..count).map(|_| async {
        let channel = api.new_channel().await?;
        api.post(&channel, "poster", "awake").await?;
        Ok(channel)
    });
    made.buffered(16).try_collect().await
}

/// One user's socket, with a small buffer and no parser: there are thousands.
async fn listen(
    node: SocketAddr,
    user: usize,
    channels: Vec<ChannelRef>,
    joins: bool,
    seen: Arc<Seen>,
) -> Result<(), Failure> {
    let (path, subscribed) = match joins {
        true => ("/api/connect".to_owned(), r#"{"type":"joined""#),
        false => (channels[0].connect(), r#"{"type":"hello""#),
    };
    let request =
        ClientRequestBuilder::new(format!("ws://{node}{path}?username=user-{user}").parse()?);
    let (request, config) = (
        request.with_sub_protocol("accord.v1"),
        WebSocketConfig::default().read_buffer_size(4 << 10),
    );
    let (mut socket, _) =
        client_async_with_config(request, TcpStream::connect(node).await?, Some(config)).await?;
    for channel in channels.iter().filter(|_| joins) {
        socket.feed(Message::text(join(channel))).await?;
    }
    socket.flush().await?;
    while let Some(frame) = socket.try_next().await? {
        let text = frame.to_text()?;
        if text.starts_with(r#"{"type":"error""#) {
            return Err(text.into());
        }
        seen.subscriptions
            .fetch_add(text.starts_with(subscribed).into(), Relaxed);
        seen.messages
            .fetch_add(text.starts_with(r#"{"type":"message""#).into(), Relaxed);
    }
    Err("a node has closed a socket".into())
}

fn join(channel: &ChannelRef) -> String {
    json!({ "type": "join", "server": channel.server, "channel": channel.channel }).to_string()
}

/// Sends once, and on while `goes_on`. Answers with the times to the acks, and the frames of presence between.
async fn probe(
    socket: &mut Socket,
    channel: &ChannelRef,
    goes_on: impl Fn() -> bool,
) -> Result<(Percentiles, usize), Failure> {
    let (mut times, mut notices) = (Vec::new(), 0);
    while times.is_empty() || goes_on() {
        let began = Instant::now();
        socket
            .send_json(&json!({ "type": "send", "channel": channel.channel, "message": "probe" }))
            .await?;
        loop {
            let frame = socket.frame().await?.raw;
            match frame["type"].as_str() {
                Some("ack") => break,
                Some("error") => return Err(frame.to_string().into()),
                Some("presence" | "occupancy") => notices += 1,
                _ => {}
            }
        }
        times.push(began.elapsed());
        sleep_until(began + PROBE_EVERY).await;
    }
    Ok((Percentiles::of(times), notices))
}

async fn reach(
    sockets: &mut JoinSet<Result<(), Failure>>,
    count: &AtomicUsize,
    wanted: usize,
) -> Result<(), Failure> {
    let reached = wait_until("all to subscribe", WAIT_MAX, || async {
        let count = count.load(Relaxed);
        (count >= wanted)
            .then_some(())
            .ok_or_else(|| format!("{count} of {wanted} have"))
    });
    tokio::select! {
        reached = reached => Ok(reached?),
        Some(ended) = sockets.join_next() => ended?,
    }
}

/// A socket ends only by a failure.
fn ended(sockets: &mut JoinSet<Result<(), Failure>>) -> Result<(), Failure> {
    sockets.try_join_next().map_or(Ok(()), |ended| ended?)
}

async fn settled(cluster: &Cluster) -> Result<(u64, Duration), Failure> {
    sleep_until(Instant::now() + SETTLE).await;
    usage(cluster)
}

/// Heap and processor time of all nodes.
fn usage(cluster: &Cluster) -> Result<(u64, Duration), Failure> {
    let mut sum = (0, Duration::ZERO);
    for node in cluster.ids() {
        let pid = cluster.pid(node).ok_or("a node has ended")?;
        sum = (
            sum.0 + Memory::of(pid)?.anonymous_bytes,
            sum.1 + cpu_time(pid)?,
        );
    }
    Ok(sum)
}
