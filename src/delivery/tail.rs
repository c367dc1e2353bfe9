//! One channel's recent messages on this node, and the connections that follow it.
//!
//! A connection holds a [`Subscription`](super::Subscription): a cursor, a way to be woken, nothing that can grow. All
//! subscribers of a channel share one [`Tail`]; the shared parts are locked for a few loads and
//! stores only. Sockets that only listen are not woken for messages: see [`Fanout`].

use std::sync::Arc;
use std::sync::Mutex;
use std::sync::MutexGuard;
use std::sync::OnceLock;

use accord_raft::Attachment;
use accord_raft::Channel;
use accord_raft::GroupId;
use accord_raft::Node;
use accord_raft::Pool;
use accord_raft::ReadError;
use bytes::Bytes;
use tokio::runtime::Handle;
use tokio::sync::OnceCell;
use tokio::sync::broadcast;
use tokio::sync::watch;
use uuid::Uuid;

use super::encode::Framing;
use super::encode::named;
use super::fanout::Fanout;
use super::lock;
use super::outlet::News;
use super::ring::Reading;
use super::ring::Ring;
use super::websocket;
use super::websocket::FLUSH_BYTES_MAX;
use crate::telemetry::counters::Counters;

/// Ephemeral events kept for connections that are about to take them. A slower one misses
/// some, which is what ephemeral means.
pub(super) const EPHEMERAL_EVENTS_MAX: usize = 64;

/// See the module.
#[derive(Debug)]
pub struct Tail {
    pub group: GroupId,
    pub id: Uuid,
    ring: Mutex<Ring>,
    /// The ring's head when subscribers were last woken.
    head: watch::Sender<u64>,
    /// Made when the first connection wants events: its places take 5 KiB, and most channels of a node
    /// that keeps many plain sockets have one of these and no other. By [`Framing`].
    events: [OnceLock<broadcast::Sender<Bytes>>; 2],
    /// With the one copy of the channel's record that all its subscribers share.
    attachment: OnceCell<(Attachment, Arc<Channel>)>,
    fanout: Fanout,
    counters: Arc<Counters>,
}

impl Tail {
    pub fn new(
        group: GroupId,
        id: Uuid,
        counters: Arc<Counters>,
        writers: Handle,
        recent: &Arc<Pool>,
    ) -> Tail {
        Tail {
            group,
            id,
            ring: Mutex::new(Ring::of(recent)),
            head: watch::Sender::new(0),
            events: Default::default(),
            attachment: OnceCell::new(),
            fanout: Fanout::new(writers),
            counters,
        }
    }

    /// Takes a batch's frames.
    pub fn push(&self, first_seq: u64, frames: Vec<Bytes>) {
        self.ring().push(first_seq, frames);
    }

    /// Keeps nothing if nothing came since the last call.
    pub fn release_if_idle(&self) {
        self.ring().release_if_idle();
    }

    pub fn subscribers(&self) -> usize {
        self.head.receiver_count()
    }

    /// Tells all subscribers at once if there is something new.
    pub fn announce(self: &Arc<Self>) {
        self.publish(self.head());
    }

    /// Passes an event on to the connections that want events.
    pub fn event(&self, event: &Bytes) {
        if let Some(events) = self.events[Framing::Bare as usize].get() {
            // It fails where no connection wants events any more.
            let _ = events.send(event.clone());
        }
        self.named_event(event);
    }

    /// The same for sockets of many channels alone.
    pub fn named_event(&self, event: &Bytes) {
        if let Some(events) = self.events[Framing::Named as usize].get()
            && events.send(named(event, self.id)).is_ok()
        {
            self.fanout.wake_named(self.id);
        }
    }

    pub(super) fn events(&self, framing: Framing) -> broadcast::Receiver<Bytes> {
        let events = &self.events[framing as usize];
        events
            .get_or_init(|| broadcast::Sender::new(EPHEMERAL_EVENTS_MAX))
            .subscribe()
    }

    pub(super) fn heads(&self) -> watch::Receiver<u64> {
        self.head.subscribe()
    }

    pub(super) fn record(&self) -> Option<&Arc<Channel>> {
        self.attachment.get().map(|(_, channel)| channel)
    }

    /// As [`Ring::read`], with the frames as a connection gets them.
    pub(super) fn read(
        &self,
        cursor: u64,
        framing: Framing,
        bytes_max: usize,
        out: &mut Vec<Bytes>,
    ) -> Reading {
        let before = out.len();
        let reading = self.ring().read(cursor, bytes_max, out);
        self.frame(framing, &mut out[before..]);
        reading
    }

    /// Makes bare frames what a connection gets.
    pub(super) fn frame(&self, framing: Framing, frames: &mut [Bytes]) {
        if framing == Framing::Named {
            frames
                .iter_mut()
                .for_each(|frame| *frame = named(frame, self.id));
        }
    }

    /// Asks the store, once for all subscribers, to be told of new messages.
    ///
    /// The tail is in the hub's map before this is called. So every batch after the attachment's
    /// head reaches the ring, whether it comes before or after the answer; and if batches around
    /// the head were missed, the ring shows it as a gap and cursors read from storage there.
    pub async fn attach(
        self: &Arc<Self>,
        node: &Node,
        channel: &Arc<Channel>,
    ) -> Result<(), ReadError> {
        let attach =
            async || Ok::<_, ReadError>((node.attach(channel).await?, Arc::clone(channel)));
        let (attachment, _) = self.attachment.get_or_try_init(attach).await?;
        self.reach(attachment.head);
        Ok(())
    }

    /// Learns that the channel has reached `head`, whether or not its messages came here.
    pub fn reach(self: &Arc<Self>, head: u64) {
        let head = {
            let mut ring = self.ring();
            ring.reach(head);
            ring.head()
        };
        self.publish(head);
    }

    /// Ends all subscriptions. Each wakes, finds itself behind, and is refused its next page of history.
    pub fn end(self: &Arc<Self>) {
        self.ring().end();
        self.head.send_modify(|_| ());
        self.fanout.announce(self);
    }

    pub fn head(&self) -> u64 {
        self.ring().head()
    }

    /// What a shard of sockets is to be sent.
    pub(super) fn news(&self) -> Fresh<'_> {
        Fresh {
            tail: self,
            last: Default::default(),
        }
    }

    pub(super) fn fanout(&self) -> &Fanout {
        &self.fanout
    }

    /// So many messages were written to sockets.
    pub(super) fn count(&self, messages: u64) {
        self.counters.messages_out.add(messages);
    }

    fn publish(self: &Arc<Self>, head: u64) {
        let has_news = self.head.send_if_modified(|published| {
            let newer = head > *published;
            if newer {
                *published = head;
            }
            newer
        });
        if has_news {
            self.fanout.announce(self);
        }
    }

    pub(super) fn ring(&self) -> MutexGuard<'_, Ring> {
        lock(&self.ring)
    }
}

/// What follows a cursor, kept for the next socket: most of a channel stand at the same one.
#[derive(Debug)]
pub(super) struct Fresh<'a> {
    tail: &'a Tail,
    /// By [`Framing`].
    last: [Found; 2],
}

#[derive(Debug, Default)]
struct Found {
    after: Option<u64>,
    bytes: Option<(Bytes, u64)>,
}

impl News for Fresh<'_> {
    fn channel(&self) -> Uuid {
        self.tail.id
    }

    fn after(&mut self, cursor: u64, framing: Framing) -> Option<(Bytes, u64)> {
        let last = &mut self.last[framing as usize];
        if last.after.replace(cursor) != Some(cursor) {
            let mut frames = Vec::new();
            last.bytes = match self
                .tail
                .read(cursor, framing, FLUSH_BYTES_MAX, &mut frames)
            {
                Reading::CaughtUp => Some((Bytes::new(), cursor)),
                Reading::Advanced(upto) => Some((websocket::bytes_of(&frames), upto)),
                Reading::Behind => None,
            };
        }
        last.bytes.clone()
    }
}
