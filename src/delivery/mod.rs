//! Delivers committed messages to this node's connections.
//!
//! ```text
//! applied batch ─▶ Hub ─▶ Tail: encode once, buffer ─▶ ack senders ─▶ Fanout: write to idle sockets
//!                                                                  └─▶ wake other connections ─▶ cursors
//! ```
//!
//! Writing one message to many sockets takes milliseconds. That work runs on dedicated threads, one per CPU,
//! while the other threads acknowledge senders and replicate to peers.
//!
//! Invariants:
//! - A channel without local subscribers costs two lookups per batch and no memory.
//! - Each node encodes a message once.
//! - A connection has a cursor instead of a queue. A slow connection therefore delays no other, and holds at
//!   most one page of history.

pub mod batches;
mod catch_up;
mod cursors;
pub mod encode;
mod events;
mod fanout;
mod outlet;
#[cfg(feature = "planted-bugs")]
pub mod planted;
mod ring;
mod shared_stream;
pub mod signals;
mod streams;
mod subscription;
mod tail;
mod typing;
pub mod websocket;

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::Mutex;
use std::sync::MutexGuard;
use std::time::Duration;

use accord_raft::Channel;
use accord_raft::Delivery;
use accord_raft::GroupId;
use accord_raft::MemoryPool;
use accord_raft::Node;
use accord_raft::NodeId;
use accord_raft::ReadError;
use accord_raft::machine::Committed;
use accord_raft::machine::Pos;
use bytes::Bytes;
use tokio::runtime::Handle;
use tokio::time::Instant;
use uuid::Uuid;

pub use catch_up::CatchUp;
pub use catch_up::Gap;
pub use catch_up::History;
pub use catch_up::Page;
pub use catch_up::Replayed;
pub use catch_up::consume_page;
pub use cursors::Cursor;
pub use outlet::Connection;
pub use outlet::Outlet;
pub use ring::ReadResult;
pub use subscription::Subscription;

use crate::agents::delta::Delta;
use crate::presence::Audience;
use crate::presence::DisplayNames;
use crate::presence::Listeners;
use crate::presence::Presence;
use crate::presence::Report;
use crate::telemetry::counters::Counters;
use streams::Streams;
use tail::Tail;

/// The number of shards in the channel map. Sharding reduces lock contention between busy channels.
const SHARDS: usize = 64;
/// The subscriber count at which fan-out is deferred. Peers and the sender are then notified first, because
/// waking this many subscribers takes milliseconds of CPU time.
const DEFER_FANOUT_SUBSCRIBERS: usize = 32;
/// The time for which a tail is kept after its last subscriber leaves, so that a page reload can reuse it.
const TAIL_GRACE: Duration = Duration::from_secs(10);
/// The maximum size of an ephemeral event. No valid frame is larger.
pub const EVENT_BYTES_MAX: usize = 4_096;

/// The registry of this node's tails.
#[derive(Debug)]
pub struct Hub {
    pub presence: Presence,
    pub names: Arc<DisplayNames>,
    shards: [Mutex<Shard>; SHARDS],
    /// The partial replies of agents. The lock is held while a delta is forwarded, so a client that connects
    /// concurrently receives the delta exactly once: either in the initial text or as a later event.
    streams: Mutex<Streams>,
    counters: Arc<Counters>,
    /// The runtime for fan-out to many sockets.
    writers: Handle,
    /// The memory pool shared by the tails of all channels.
    recent: Arc<MemoryPool>,
}

type Shard = HashMap<GroupId, TailEntry>;

/// A tail and its reference count.
#[derive(Debug)]
struct TailEntry {
    tail: Arc<Tail>,
    subscribers: usize,
    /// Whether a task is scheduled to remove the tail, provided that it then has no subscribers.
    retiring: bool,
}

impl Hub {
    pub fn new(
        counters: Arc<Counters>,
        writers: Handle,
        recent: Arc<MemoryPool>,
        presence: Presence,
    ) -> Arc<Hub> {
        Arc::new(Hub {
            presence,
            names: Arc::default(),
            shards: std::array::from_fn(|_| Mutex::default()),
            streams: Mutex::default(),
            counters,
            writers,
            recent,
        })
    }

    /// Subscribes to a channel. The cursor starts at 0.
    ///
    /// # Errors
    /// Fails if this node cannot attach to the channel.
    pub async fn subscribe(
        self: &Arc<Self>,
        node: &Node,
        channel: &Arc<Channel>,
    ) -> Result<Subscription, ReadError> {
        // Dropping the subscription decrements the count, even if attaching fails or is cancelled.
        let subscription = self.join(GroupId(channel.group), Uuid::from_bytes(channel.id));
        subscription.tail().attach(node, channel).await?;
        Ok(subscription)
    }

    /// Returns the number of tails and the total number of subscribers.
    pub fn size(&self) -> (usize, usize) {
        let mut size = (0, 0);
        for shard in &self.shards {
            let shard = lock(shard);
            size.0 += shard.len();
            size.1 += shard.values().map(|f| f.subscribers).sum::<usize>();
        }
        size
    }

    /// Evicts the frames of idle channels while the shared pool is full. Call this periodically.
    pub fn evict_idle(&self) {
        for shard in &self.shards {
            if !self.recent.is_full() {
                return;
            }
            lock(shard)
                .values()
                .for_each(|it| it.tail.release_if_idle());
        }
    }

    /// Enables ephemeral events for a subscription. Returns delta frames with the current text of all agent
    /// replies in progress.
    pub fn with_events(&self, subscription: &mut Subscription) -> Vec<Bytes> {
        let streams = lock(&self.streams);
        subscription.with_events();
        let said = streams.of(subscription.tail().group, Instant::now());
        subscription.apply_framing(said.iter().map(Delta::frame).collect())
    }

    fn join(self: &Arc<Self>, channel: GroupId, id: Uuid) -> Subscription {
        let tail = {
            let mut shard = self.shard(channel);
            let followed = shard.entry(channel).or_insert_with(|| TailEntry {
                tail: self.new_tail(channel, id),
                subscribers: 0,
                retiring: false,
            });
            followed.subscribers += 1;
            followed.tail.clone()
        };
        Subscription::new(self.clone(), tail)
    }

    fn end_subscriptions(&self, channel: GroupId, reason: Gap) {
        let old = self.shard(channel).get_mut(&channel).map(|followed| {
            let new = self.new_tail(channel, followed.tail.id);
            std::mem::replace(&mut followed.tail, new)
        });
        if let Some(old) = old {
            old.end(reason);
        }
    }

    fn new_tail(&self, channel: GroupId, id: Uuid) -> Arc<Tail> {
        let (counters, writers) = (Arc::clone(&self.counters), self.writers.clone());
        Arc::new(Tail::new(
            channel,
            id,
            counters,
            writers,
            &self.recent,
            Arc::clone(&self.names),
        ))
    }

    fn unsubscribed(self: &Arc<Self>, channel: GroupId) {
        {
            let mut shard = self.shard(channel);
            let Some(followed) = shard.get_mut(&channel) else {
                return;
            };
            followed.subscribers -= 1;
            if followed.subscribers > 0 || followed.retiring {
                return;
            }
            followed.retiring = true;
        }
        let Ok(runtime) = Handle::try_current() else {
            // The process is shutting down.
            self.retire(channel);
            return;
        };
        let hub = Arc::downgrade(self);
        runtime.spawn(accord_raft::boxed(async move {
            #[expect(
                clippy::disallowed_methods,
                reason = "the grace period is a plain timeout"
            )]
            tokio::time::sleep(TAIL_GRACE).await;
            if let Some(hub) = hub.upgrade() {
                hub.retire(channel);
            }
        }));
    }

    /// Removes the tail unless it has subscribers again.
    fn retire(&self, channel: GroupId) {
        let mut shard = self.shard(channel);
        if let Some(followed) = shard.get_mut(&channel) {
            followed.retiring = false;
            if followed.subscribers == 0 {
                shard.remove(&channel);
            }
        }
    }

    fn tail(&self, channel: GroupId) -> Option<Arc<Tail>> {
        let shard = self.shard(channel);
        shard.get(&channel).map(|followed| followed.tail.clone())
    }

    fn shard(&self, channel: GroupId) -> MutexGuard<'_, Shard> {
        // Group ids are sequential, so a modulo spreads them evenly.
        let index = channel.0 % SHARDS as u64;
        lock(&self.shards[usize::try_from(index).unwrap_or(0)])
    }
}

impl Listeners for Hub {
    fn audience(&self, channel: GroupId) -> Option<Audience> {
        let tail = self.tail(channel)?;
        Some(Audience {
            server: tail.record()?.server,
            subscribers: tail.subscribers(),
        })
    }

    fn notify(&self, channel: GroupId, report: &Report) {
        if let Some(tail) = self.tail(channel) {
            tail.presence(report);
        }
    }
}

impl Delivery for Hub {
    fn committed(&self, channel: GroupId, batch: &Arc<Committed>) {
        let replies = batch.messages.iter().filter(|m| m.agent.is_some());
        for answered in replies.filter_map(|reply| reply.reply_to) {
            lock(&self.streams).end(Uuid::from_bytes(answered));
        }
        if let Some(tail) = self.tail(channel) {
            tail.push(batch);
        }
    }

    fn announce(&self, channel: GroupId) {
        let Some(tail) = self.tail(channel) else {
            return;
        };
        match Handle::try_current() {
            Ok(runtime) if tail.subscribers() >= DEFER_FANOUT_SUBSCRIBERS => {
                drop(runtime.spawn(accord_raft::boxed(async move {
                    // Tokio polls a newly spawned task first. Yield to the tasks that were already woken.
                    tokio::task::yield_now().await;
                    tail.announce();
                })))
            }
            _ => tail.announce(),
        }
    }

    fn skipped(&self, channel: GroupId, head: Pos) {
        if let Some(tail) = self.tail(channel) {
            tail.advance_head(head);
        }
    }

    fn era_changed(&self, channel: GroupId) {
        self.end_subscriptions(channel, Gap::EraChanged);
    }

    fn deleted(&self, channel: GroupId) {
        self.end_subscriptions(channel, Gap::Deleted);
    }

    fn presence(&self, from: NodeId, update: &Bytes) -> bool {
        self.presence.receive(from, update)
    }

    fn followed(&self) -> Vec<GroupId> {
        let shards = self.shards.iter();
        shards
            .flat_map(|shard| lock(shard).keys().copied().collect::<Vec<_>>())
            .collect()
    }

    fn follows(&self, channel: GroupId) -> bool {
        self.shard(channel).contains_key(&channel)
    }

    fn ephemeral(&self, channel: GroupId, event: &Bytes) {
        // Events are sent as text frames, which must be valid UTF-8.
        if event.len() > EVENT_BYTES_MAX || std::str::from_utf8(event).is_err() {
            return;
        }
        if signals::is_signal(event) {
            return self
                .tail(channel)
                .iter()
                .for_each(|tail| tail.signal(event));
        }
        if typing::is_typing(event) {
            return self
                .tail(channel)
                .iter()
                .for_each(|tail| tail.typing(event));
        }
        // Record deltas even without subscribers: a client may connect before the reply is complete.
        let _streams = match Delta::parse(event) {
            Some(delta) => {
                let mut streams = lock(&self.streams);
                if !streams.take(channel, &delta, Instant::now()) {
                    return;
                }
                Some(streams)
            }
            None => None,
        };
        if let Some(tail) = self.tail(channel) {
            tail.event(event);
        }
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    // Ignore poisoning: no lock holder panics, and a panic would leave the data consistent.
    mutex.lock().unwrap_or_else(|error| error.into_inner())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::presence::Notice;
    use crate::presence::PresenceEvent;

    const CHANNEL: GroupId = GroupId(7);

    /// One that has memory for all that comes.
    pub fn hub() -> Arc<Hub> {
        Hub::new(
            Arc::default(),
            Handle::current(),
            MemoryPool::new(usize::MAX),
            Presence::new(0),
        )
    }

    /// Pushes the frames of a channel's first messages.
    pub fn push(tail: &Tail, frames: Vec<Bytes>) {
        let through = Pos::of(frames.len() as u64);
        tail.ring()
            .push(Pos::default(), through, (1..).map(Pos::of).zip(frames));
    }

    fn texts(out: &[Bytes]) -> Vec<&str> {
        out.iter()
            .map(|frame| std::str::from_utf8(frame).unwrap())
            .collect()
    }

    #[tokio::test]
    async fn subscribers_are_woken_and_read_the_same_frames() {
        let hub = hub();
        let mut one = hub.join(CHANNEL, Uuid::nil());
        let mut two = hub.join(CHANNEL, Uuid::nil());
        let tail = hub.tail(CHANNEL).unwrap();
        push(&tail, vec![Bytes::from("a"), Bytes::from("b")]);
        hub.announce(CHANNEL);
        for subscription in [&mut one, &mut two] {
            let mut out = Vec::new();
            subscription.changed(&mut out).await;
            assert_eq!(
                subscription.read(100, &mut out),
                ReadResult::Advanced(Cursor::at(2))
            );
            assert_eq!(texts(&out), ["a", "b"]);
        }
        assert_eq!(hub.size(), (1, 2));
    }

    #[tokio::test]
    async fn a_wide_channel_s_subscribers_are_woken_once_the_rest_had_its_turn() {
        let hub = hub();
        let mut subscriptions: Vec<_> = (0..DEFER_FANOUT_SUBSCRIBERS)
            .map(|_| hub.join(CHANNEL, Uuid::nil()))
            .collect();
        let tail = hub.tail(CHANNEL).unwrap();
        let order = Arc::new(Mutex::new(Vec::new()));
        let rest = tokio::spawn({
            let order = Arc::clone(&order);
            async move { lock(&order).push("the rest") }
        });
        push(&tail, vec![Bytes::from("a")]);
        hub.announce(CHANNEL);
        for subscription in &mut subscriptions {
            let mut out = Vec::new();
            subscription.changed(&mut out).await;
            assert_eq!(
                subscription.read(100, &mut out),
                ReadResult::Advanced(Cursor::at(1))
            );
        }
        lock(&order).push("subscribers");
        rest.await.unwrap();
        assert_eq!(*lock(&order), ["the rest", "subscribers"]);
    }

    #[tokio::test]
    async fn what_was_skipped_is_left_to_storage() {
        let hub = hub();
        let mut subscription = hub.join(CHANNEL, Uuid::nil());
        hub.skipped(CHANNEL, Pos::of(5));
        let mut out = Vec::new();
        subscription.changed(&mut out).await;
        assert_eq!(subscription.read(100, &mut out), ReadResult::Behind);
        assert_eq!(subscription.head(), Pos::of(5));
    }

    #[tokio::test]
    async fn a_new_era_ends_subscriptions_and_forgets_the_head() {
        let hub = hub();
        let mut old = hub.join(CHANNEL, Uuid::nil());
        push(&hub.tail(CHANNEL).unwrap(), vec![Bytes::from("a")]);
        old.start(Cursor::at(1), Pos::default(), None, false);
        hub.era_changed(CHANNEL);
        let mut out = Vec::new();
        old.changed(&mut out).await;
        assert_eq!(old.read(100, &mut out), ReadResult::Behind);
        assert_eq!(
            consume_page(&mut old, Replayed::default(), |_, _| ()),
            Err(Gap::EraChanged)
        );
        let mut new = hub.join(CHANNEL, Uuid::nil());
        assert_eq!(new.read(100, &mut out), ReadResult::CaughtUp);
        assert_eq!(new.head(), Pos::of(0));
        hub.deleted(CHANNEL);
        assert_eq!(
            consume_page(&mut new, Replayed::default(), |_, _| ()),
            Err(Gap::Deleted)
        );
    }

    #[tokio::test]
    async fn events_go_to_those_who_want_them() {
        let hub = hub();
        let mut rich = hub.join(CHANNEL, Uuid::nil());
        assert!(hub.with_events(&mut rich).is_empty());
        let mut plain = hub.join(CHANNEL, Uuid::nil());
        hub.ephemeral(CHANNEL, &Bytes::from("{}"));
        hub.ephemeral(CHANNEL, &Bytes::from_static(b"\xff"));
        hub.ephemeral(CHANNEL, &Bytes::from(vec![b' '; EVENT_BYTES_MAX + 1]));
        hub.ephemeral(GroupId(8), &Bytes::from("[]"));
        let mut out = Vec::new();
        rich.changed(&mut out).await;
        rich.read_events(&mut out);
        plain.read_events(&mut out);
        assert_eq!(texts(&out), ["{}"]);
    }

    #[tokio::test(start_paused = true)]
    async fn a_large_channel_drops_typing_and_loses_no_presence() {
        let hub = hub();
        let mut subscriptions: Vec<_> = (0..100).map(|_| hub.join(CHANNEL, Uuid::nil())).collect();
        hub.with_events(&mut subscriptions[0]);
        let join = |number: usize| Notice::Presence {
            username: number.to_string(),
            event: PresenceEvent::Join,
        };
        let report = Report {
            changes: (0..100).map(join).collect(),
            occupancy: None,
        };
        hub.notify(CHANNEL, &report);
        for number in 0..100 {
            let frame = format!(r#"{{"type":"typing","username":"{number}"}}"#);
            hub.ephemeral(CHANNEL, &frame.into());
        }
        let mut out = Vec::new();
        assert!(!subscriptions[0].read_events(&mut out));
        let typists = out.iter().filter(|frame| typing::is_typing(frame));
        assert_eq!((out.len(), typists.count()), (104, 4));
    }

    #[tokio::test]
    async fn a_late_joiner_gets_an_answer_s_beginning_and_then_the_rest() {
        let hub = hub();
        let delta = |offset, text: &str| Delta {
            job: Uuid::from_u128(9),
            agent: "ask".to_owned(),
            attempt: 1,
            offset,
            text: text.to_owned(),
            ended: None,
        };
        // Nobody follows the channel yet.
        hub.ephemeral(CHANNEL, &delta(0, "one ").frame());
        hub.ephemeral(CHANNEL, &delta(4, "two ").frame());
        let mut late = hub.join(CHANNEL, Uuid::nil());
        assert_eq!(hub.with_events(&mut late), [delta(0, "one two ").frame()]);
        hub.ephemeral(CHANNEL, &delta(8, "three").frame());
        let mut out = Vec::new();
        late.read_events(&mut out);
        assert_eq!(out, [delta(8, "three").frame()]);
    }

    #[tokio::test(start_paused = true)]
    async fn a_tail_outlives_its_last_subscriber_for_a_while() {
        let hub = hub();
        drop(hub.join(CHANNEL, Uuid::nil()));
        assert_eq!(hub.size(), (1, 0));
        pass(TAIL_GRACE / 2).await;
        let back = hub.join(CHANNEL, Uuid::nil());
        pass(TAIL_GRACE).await;
        assert_eq!(hub.size(), (1, 1));
        drop(back);
        pass(TAIL_GRACE + Duration::from_millis(1)).await;
        assert_eq!(hub.size(), (0, 0));
    }

    /// Moves the paused clock on; whatever becomes due meanwhile has run when this returns.
    async fn pass(time: Duration) {
        let end = tokio::time::Instant::now() + time;
        tokio::time::sleep_until(end).await;
        tokio::task::yield_now().await;
    }
}
