//! Clients of channels whose messages change: edits, deletes, reactions, threads, streams, retention and renames.
//!
//! They use four channels at a time, one for each `Slot`. Each has a manager, a reader, and a writer and a follower
//! for each of three users. Every write is retried until it has a result, also after the load has ended, so the
//! checker knows nearly every version of every message.

mod follower;
pub(super) mod link;
mod manager;
pub(crate) mod names;
pub(crate) mod reader;
pub(crate) mod requests;
mod sender;
mod writer;

use std::collections::{BTreeMap, VecDeque};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use tokio::sync::watch;
use tokio::time::Instant;

use super::context::Context;
use super::pace::Pace;
use super::{Client, Clients, load_ended};
use crate::client::wire::ChannelRef;
use crate::history::changes::{Entry, Event, Pos};
use crate::rng::Rng;
pub(super) use manager::erase;
pub(crate) use sender::Sender;

/// The feature level that has these routes.
pub const LEVEL: u32 = 5;
/// Each user's follower has its own transport.
pub const USERS: [&str; 3] = ["ann", "bea", "cem"];
/// The writers' actions per second, as a share of the run's rate. One action may be a whole stream.
const RATE_SHARE: f64 = 0.25;
/// One writer's lowest rate. With less, a short run may never edit, delete or trim.
const PER_SECOND_MIN: f64 = 0.7;
/// Clients react to, reply to and read this many of the newest messages.
const RECENT_MAX: usize = 16;
/// Small enough that a follower that is away for a second sometimes falls behind the oldest message.
const MAX_MESSAGES: u64 = 6;
/// Short, because every episode waits this long for the last messages to expire.
const MAX_AGE_MS: u64 = 3_000;
pub(crate) const RETRY_PAUSE: Duration = Duration::from_millis(100);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Slot {
    /// Keeps all messages. It and its server are renamed every few seconds.
    Permanent,
    /// Has `max_messages`.
    Trimmed,
    /// Is deleted and created again every few seconds.
    Recreated,
    /// Has `max_age_ms`. Its writers are slow, so it is sometimes empty.
    Expiring,
}

/// The state that these clients share.
#[derive(Debug)]
pub struct Board {
    /// False until an upgrade is finalized. Until then the clients only post plain messages.
    enabled: watch::Sender<bool>,
    /// In order of creation.
    channels: Mutex<Vec<Arc<Target>>>,
}

/// One channel of this workload.
#[derive(Debug)]
pub struct Target {
    number: u32,
    slot: Slot,
    pub channel: ChannelRef,
    pub max_messages: Option<u64>,
    pub max_age_ms: Option<u64>,
    /// Set before the request to delete the channel is sent.
    doomed: AtomicBool,
    recent: Mutex<VecDeque<Recent>>,
    /// The position of each user's follower, until that follower leaves.
    cursors: Mutex<BTreeMap<String, Pos>>,
}

/// A message that was posted recently.
#[derive(Debug, Clone)]
struct Recent {
    seq: u64,
    /// A word that occurs only in its original text.
    word: String,
    is_reply: bool,
}

pub(super) fn start(context: &Arc<Context>, rate: f64, mut seeds: Rng, clients: &mut Clients) {
    let busy = [Slot::Permanent, Slot::Trimmed, Slot::Recreated];
    let per_second = rate * RATE_SHARE / (busy.len() * USERS.len()) as f64;
    let mut client = |index: u32, slot: Slot| Client {
        context: Arc::clone(context),
        rng: Rng::new(seeds.next_u64()),
        name: USERS[index as usize].to_owned(),
        index,
        per_second: match busy.contains(&slot) {
            true => per_second.max(PER_SECOND_MIN),
            false => PER_SECOND_MIN,
        },
    };
    for slot in busy.into_iter().chain([Slot::Expiring]) {
        clients.finishers.spawn(manager::run(client(0, slot), slot));
        clients.askers.spawn(reader::run(client(0, slot), slot));
        for index in (0..).take(USERS.len()) {
            clients
                .finishers
                .spawn(writer::run(client(index, slot), slot));
            clients
                .subscribers
                .spawn(follower::run(client(index, slot), slot));
        }
    }
    clients.askers.spawn(erase(client(0, Slot::Permanent)));
}

impl Default for Board {
    fn default() -> Self {
        Self {
            enabled: watch::Sender::new(false),
            channels: Mutex::default(),
        }
    }
}

impl Board {
    /// Lets the clients use the routes of [`LEVEL`].
    pub fn enable(&self) {
        self.enabled.send_replace(true);
    }

    pub fn channels(&self) -> Vec<Arc<Target>> {
        lock(&self.channels).clone()
    }

    pub fn is_enabled(&self) -> bool {
        *self.enabled.borrow()
    }

    /// The newest channel of a slot, which may already be deleted.
    fn current(&self, slot: Slot) -> Option<Arc<Target>> {
        lock(&self.channels)
            .iter()
            .rfind(|target| target.slot == slot)
            .cloned()
    }

    fn add(&self, slot: Slot, channel: ChannelRef) -> Arc<Target> {
        let mut channels = lock(&self.channels);
        let target = Arc::new(Target {
            number: u32::try_from(channels.len()).expect("a run creates few channels"),
            slot,
            channel,
            max_messages: (slot == Slot::Trimmed).then_some(MAX_MESSAGES),
            max_age_ms: (slot == Slot::Expiring).then_some(MAX_AGE_MS),
            doomed: AtomicBool::new(false),
            recent: Mutex::default(),
            cursors: Mutex::default(),
        });
        channels.push(Arc::clone(&target));
        target
    }
}

impl Target {
    pub fn entry(&self, event: Event) -> Entry {
        Entry {
            channel: self.number,
            event,
        }
    }

    pub fn has_retention(&self) -> bool {
        self.max_messages.is_some() || self.max_age_ms.is_some()
    }

    pub fn server_path(&self) -> String {
        format!("/api/servers/{}", self.channel.server)
    }

    pub fn is_doomed(&self) -> bool {
        self.doomed.load(Ordering::SeqCst)
    }

    /// The positions of the followers that have not left.
    pub fn cursors(&self) -> Vec<Pos> {
        lock(&self.cursors).values().copied().collect()
    }

    /// Whether a request for an existing message may get this status, because of a deletion or of retention.
    fn explains(&self, status: u16) -> bool {
        (status == 404 && self.is_doomed()) || (status == 410 && self.has_retention())
    }

    fn remember(&self, message: Recent) {
        let mut recent = lock(&self.recent);
        recent.push_front(message);
        recent.truncate(RECENT_MAX);
    }

    fn pick_recent(&self, rng: &mut Rng) -> Option<Recent> {
        let mut recent = lock(&self.recent);
        let recent = recent.make_contiguous();
        (!recent.is_empty()).then(|| rng.pick(recent).clone())
    }
}

/// Waits until the new routes may be used. Returns false if the load ends first.
pub(super) async fn enabled(context: &Context) -> bool {
    let (mut enabled, mut phase) = (context.changes.enabled.subscribe(), context.phase.clone());
    tokio::select! {
        biased;
        _ = enabled.wait_for(|is_enabled| *is_enabled) => true,
        () = load_ended(&mut phase) => false,
    }
}

pub(super) fn pace(per_second: f64, rng: &mut Rng) -> Pace {
    Pace::new(
        per_second,
        rng.below(1_000) as f64 / 1_000.0,
        Instant::now(),
    )
}

pub(super) fn between_ms((least, most): (u64, u64), rng: &mut Rng) -> Duration {
    Duration::from_millis(least + rng.below(most - least))
}

pub(crate) async fn pause(length: Duration) {
    tokio::time::sleep_until(Instant::now() + length).await;
}

pub(super) fn lock<T>(shared: &Mutex<T>) -> MutexGuard<'_, T> {
    shared.lock().unwrap_or_else(PoisonError::into_inner)
}
