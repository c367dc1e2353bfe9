//! Clients of channel state. Each [`Kind`] of workload has one channel, with writers, a reader and listeners.
//!
//! The clients only record what they send and receive. The checker rebuilds the state from the positions.

mod listener;
mod programs;
mod session;

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};

use serde_json::json;
use tokio::sync::watch;
use tokio::task::JoinSet;

use super::changes::requests::{Failure, Request, Requests};
use super::changes::{RETRY_PAUSE, enabled, lock, pace, pause};
use super::context::Context;
use super::{Client, Clients};
use crate::client::wire::ChannelRef;
use crate::history::changes::Pos;
use crate::history::state::{Entry, Event, Kind};
use crate::rng::Rng;
use crate::world::PROBE_SERVER;
pub(crate) use programs::COMMAND_COUNT;
use programs::Program;
pub(crate) use session::Session;

/// The retention of a channel that has one. Small, so that retries and listeners meet trimmed messages.
pub const MAX_MESSAGES: u64 = 6;
/// One for each transport.
const LISTENERS: u32 = 3;
/// The number of deleted keys that a channel remembers for replays.
const DELETIONS_REMEMBERED: u64 = 1_024;
const READS_PER_SECOND: f64 = 2.0;

/// The state that these clients share.
#[derive(Debug, Default)]
pub struct Board {
    channels: Mutex<BTreeMap<Kind, Arc<Target>>>,
}

/// The channel of one workload.
#[derive(Debug)]
pub struct Target {
    pub kind: Kind,
    pub channel: ChannelRef,
    next_id: AtomicU64,
    /// The cursor of each listener that has received a frame.
    cursors: Mutex<BTreeMap<u32, Pos>>,
    /// The number of keys that `churn` has deleted, or the maximum once its writer has ended.
    deletions: watch::Sender<u64>,
    /// The number of deletions for which a listener waits.
    deletions_awaited: AtomicU64,
}

pub(super) fn start(
    context: &Arc<Context>,
    kind: Kind,
    rate: f64,
    mut seeds: Rng,
    clients: &mut Clients,
) {
    let mut client = |index: u32, per_second: f64| Client {
        context: Arc::clone(context),
        rng: Rng::new(seeds.next_u64()),
        name: format!("{kind}-{index}"),
        index,
        per_second,
    };
    for index in 0..LISTENERS {
        let listening = listener::run(client(index, 0.0), kind);
        clients.subscribers.spawn(listening);
    }
    let (writers, per_second) = programs::load(kind, rate);
    let writers = (0..writers).map(|index| client(index, per_second));
    let writers = writers.collect();
    let reader = client(0, READS_PER_SECOND);
    clients.finishers.spawn(run(kind, reader, writers));
}

impl Board {
    pub fn channels(&self) -> Vec<Arc<Target>> {
        lock(&self.channels).values().cloned().collect()
    }

    pub fn channel(&self, kind: Kind) -> Option<Arc<Target>> {
        lock(&self.channels).get(&kind).cloned()
    }
}

impl Target {
    pub fn record(&self, context: &Context, event: Event) {
        let workload = self.kind;
        context.recorder.state(Entry { workload, event });
    }

    pub fn have_listeners_reached(&self, pos: Pos) -> bool {
        let cursors = lock(&self.cursors);
        (0..LISTENERS).all(|listener| cursors.get(&listener) >= Some(&pos))
    }

    /// Waits until the channel has forgotten the next deletion, or the writer has ended.
    async fn wait_until_forgotten(&self) {
        let awaited = self
            .deletions
            .borrow()
            .saturating_add(DELETIONS_REMEMBERED + 1);
        self.deletions_awaited.store(awaited, Ordering::Relaxed);
        let mut deletions = self.deletions.subscribe();
        // The sender is part of `self`, so it cannot close.
        let _ = deletions.wait_for(|count| *count >= awaited).await;
    }

    fn are_deletions_awaited(&self) -> bool {
        *self.deletions.borrow() < self.deletions_awaited.load(Ordering::Relaxed)
    }
}

/// Creates the channel, and then reads and writes until the load has ended and every write has a result.
async fn run(kind: Kind, mut reader: Client, writers: Vec<Client>) {
    let context = Arc::clone(&reader.context);
    if !enabled(&context).await {
        return;
    }
    let Some(target) = Box::pin(create(&context, kind, &mut reader.rng)).await else {
        return;
    };
    let mut session = Session::new(&context, &target, "setup", Rng::new(reader.rng.next_u64()));
    if let Some(body) = programs::setup(kind) {
        session.transact_with_key(body).await;
    }
    let mut tasks = JoinSet::new();
    tasks.spawn(read(reader, session));
    for writer in writers {
        tasks.spawn(write(writer, Arc::clone(&target)));
    }
    tasks.join_all().await;
    target.deletions.send_replace(u64::MAX);
}

/// Returns none if the program has no channel state, or if it rejects a request.
async fn create(context: &Arc<Context>, kind: Kind, rng: &mut Rng) -> Option<Arc<Target>> {
    let requests = Requests::new(context);
    // The `listing` workload ignores servers whose names begin like this.
    let body = json!({"name": format!("{PROBE_SERVER} {kind}")});
    let server = requests.create("/api/servers", body, rng).await?;
    let channels = format!("/api/servers/{server}/channels");
    let body = json!({"name": kind.name()});
    let channel = requests.create(&channels, body, rng).await?;
    let channel = ChannelRef { server, channel };
    if !is_supported(context, &requests, &channel, rng).await {
        return None;
    }
    if kind.has_retention() {
        let request = Request {
            method: "PATCH",
            target: channel.path(),
            key: Some("retention".to_owned()),
            body: Some(json!({"retention": {"max_messages": MAX_MESSAGES}})),
        };
        requests.persist(&request, rng).await?;
    }
    let created = Event::Created {
        id: channel.channel.clone(),
        listeners: LISTENERS,
    };
    let target = Arc::new(Target {
        kind,
        channel,
        next_id: AtomicU64::new(0),
        cursors: Mutex::default(),
        deletions: watch::Sender::new(0),
        deletions_awaited: AtomicU64::new(0),
    });
    target.record(context, created);
    lock(&context.state.channels).insert(kind, Arc::clone(&target));
    Some(target)
}

async fn is_supported(
    context: &Context,
    requests: &Requests,
    channel: &ChannelRef,
    rng: &mut Rng,
) -> bool {
    let request = Request::get(format!("{}/state", channel.path()));
    loop {
        match requests.send(context.pick_node(rng), &request).await {
            Err(Failure::Transient { .. }) => pause(RETRY_PAUSE).await,
            Err(Failure::Rejected {
                status: 404,
                problem,
                ..
            }) => return problem == "unknown-channel",
            _ => return true,
        }
    }
}

/// Reads from all nodes equally, so that a partitioned leader keeps getting reads while the writers avoid it.
async fn read(mut client: Client, session: Session) {
    let (context, rng) = (&client.context, &mut client.rng);
    let (mut pace, mut phase) = (pace(client.per_second, rng), context.phase.clone());
    while pace.wait(&mut phase).await {
        session.read(*rng.pick(&context.nodes()), "").await;
    }
}

async fn write(mut client: Client, target: Arc<Target>) {
    let (context, rng) = (&client.context, &mut client.rng);
    let session = Session::new(context, &target, &client.name, Rng::new(rng.next_u64()));
    let mut program = Program::new(session, Rng::new(rng.next_u64()));
    let (mut pace, mut phase) = (pace(client.per_second, rng), context.phase.clone());
    // `churn` continues after the load, so that even a short or slow run has a replacing snapshot.
    while pace.wait(&mut phase).await || target.are_deletions_awaited() {
        Box::pin(program.step()).await;
    }
}
