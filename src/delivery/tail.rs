//! A channel's recent messages on this node, and the connections subscribed to them.
//!
//! Each connection holds a [`Subscription`](super::Subscription), which has a cursor but no queue. All
//! subscribers of a channel share one [`Tail`], whose locks are held only for a few loads and stores. Idle
//! sockets are not woken for messages; [`Fanout`] writes to them directly.

use super::events::EPHEMERAL_EVENTS_MAX;
use super::events::EphemeralEvent;
use super::events::EventReader;
use accord_raft::machine::channel::{ChangeKind, Event};
use std::sync::Arc;
use std::sync::Mutex;
use std::sync::MutexGuard;
use std::sync::OnceLock;
use std::time::Duration;

use accord_raft::Attachment;
use accord_raft::Channel;
use accord_raft::GroupId;
use accord_raft::MemoryPool;
use accord_raft::Node;
use accord_raft::ReadError;
use accord_raft::machine::Committed;
use accord_raft::machine::Pos;
use bytes::Bytes;
use tokio::runtime::Handle;
use tokio::sync::Notify;
use tokio::sync::OnceCell;
use tokio::sync::broadcast;
use tokio::sync::watch;
use tokio::time::Instant;
use uuid::Uuid;

use super::Gap;
use super::cursors::Cursor;
use super::encode;
use super::encode::Framing;
use super::encode::named;
use super::encode::positioned;
use super::fanout::Fanout;
use super::lock;
use super::outlet::MessageSource;
use super::ring::ReadResult;
use super::ring::Ring;
use super::signals::{SignalBuffer, wake_interval};
use super::typing::TypingLimit;
use super::websocket;
use super::websocket::FLUSH_BYTES_MAX;
use crate::presence::DisplayNames;
use crate::presence::Report;
use crate::telemetry::counters::Counters;

/// After the last signal, a channel wakes its subscribers a few more times, for those whose windows were full. It
/// then drops the buffered signals.
const SIGNAL_RETRY_DELAY: Duration = Duration::from_millis(400);
const SIGNAL_RETRIES: u32 = 2;

/// A page of history as one connection sends it.
#[derive(Debug, Default)]
pub(super) struct EncodedPage {
    pub(super) frames: Vec<(Pos, Bytes)>,
    pub(super) through: Pos,
    /// The position of the page's snapshot of the state, if it has one.
    pub(super) state_at: Option<Pos>,
}

/// The delivery state of one channel, shared by its subscribers on this node.
#[derive(Debug)]
pub struct Tail {
    pub group: GroupId,
    pub id: Uuid,
    ring: Mutex<Ring>,
    /// The ring's head when subscribers were last woken.
    head: watch::Sender<Pos>,
    /// The event channels, indexed by [`Framing`]. Each takes 5 KiB, so it is allocated on first use: on a
    /// node with many plain sockets, most channels never need one.
    events: [OnceLock<broadcast::Sender<EphemeralEvent>>; 2],
    typing: Mutex<TypingLimit>,
    signals: Mutex<SignalBuffer>,
    signal_arrived: Notify,
    /// The attachment, and the single copy of the channel record that all subscribers share.
    attachment: OnceCell<(Attachment, Arc<Channel>)>,
    fanout: Fanout,
    counters: Arc<Counters>,
    names: Arc<DisplayNames>,
}

impl Tail {
    pub fn new(
        group: GroupId,
        id: Uuid,
        counters: Arc<Counters>,
        writers: Handle,
        recent: &Arc<MemoryPool>,
        names: Arc<DisplayNames>,
    ) -> Tail {
        Tail {
            group,
            id,
            ring: Mutex::new(Ring::of(recent)),
            head: watch::Sender::default(),
            events: Default::default(),
            typing: Mutex::default(),
            signals: Mutex::default(),
            signal_arrived: Notify::new(),
            attachment: OnceCell::new(),
            fanout: Fanout::new(writers),
            counters,
            names,
        }
    }

    /// Encodes a committed batch and appends its frames.
    pub fn push(&self, batch: &Committed) {
        let frames = batch
            .events()
            .map(|event| event.pos())
            .zip(encode::frames(batch, &self.names));
        self.ring().push(batch.after, batch.through, frames);
    }

    /// Evicts all frames if none were pushed since the last call.
    pub fn release_if_idle(&self) {
        self.ring().release_if_idle();
    }

    pub fn subscribers(&self) -> usize {
        self.head.receiver_count()
    }

    /// Notifies all subscribers if the head has advanced.
    pub fn announce(self: &Arc<Self>) {
        self.publish(self.head());
    }

    /// Sends an ephemeral event to the connections that have events enabled.
    pub fn event(self: &Arc<Self>, event: &Bytes) {
        self.send(Framing::Bare, || EphemeralEvent::Frame(event.clone()));
        self.send(Framing::Named, || {
            EphemeralEvent::Frame(named(event, self.id))
        });
    }

    /// Like [`Tail::event`], but drops the frame if a large channel has had too many.
    pub(super) fn typing(self: &Arc<Self>, frame: &Bytes) {
        let is_admitted = lock(&self.typing).admit(frame, self.subscribers(), Instant::now());
        if is_admitted {
            self.event(frame);
        }
    }

    /// Sends a presence report as one event, which each connection gets in one write.
    pub(super) fn presence(self: &Arc<Self>, report: &Report) {
        for (framing, notices) in [
            (Framing::Bare, &report.changes[..]),
            (Framing::Named, report.for_multiplexed()),
        ] {
            if notices.is_empty() {
                continue;
            }
            self.send(framing, || {
                let mut frames: Vec<_> = notices.iter().map(|it| it.frame(&self.names)).collect();
                self.frame(framing, &mut frames);
                EphemeralEvent::Frames(frames.into())
            });
        }
    }

    /// Encodes an event only if a connection with this framing listens.
    fn send(self: &Arc<Self>, framing: Framing, encode: impl FnOnce() -> EphemeralEvent) {
        if let Some(events) = self.events[framing as usize].get()
            && events.receiver_count() > 0
            && events.send(encode()).is_ok()
            && framing == Framing::Named
        {
            // Other connections wait on the event channel themselves.
            self.fanout.announce(self);
        }
    }

    /// Buffers a signal for the subscribers that get changes.
    pub(super) fn signal(self: &Arc<Self>, frame: &[u8]) {
        let Ok(runtime) = Handle::try_current() else {
            return;
        };
        let mut signals = self.signals();
        signals.push(frame, self.id);
        let has_task = std::mem::replace(&mut signals.has_task, true);
        drop(signals);
        match has_task {
            true => self.signal_arrived.notify_one(),
            false => drop(runtime.spawn(accord_raft::boxed(Arc::clone(self).announce_signals()))),
        }
    }

    /// Wakes the subscribers at intervals, for as long as signals arrive.
    async fn announce_signals(self: Arc<Self>) {
        let mut retries = 0;
        loop {
            let announced = self.signals().next();
            self.head.send_modify(|_| ());
            self.fanout.wake_for_signals(self.id);
            #[expect(
                clippy::disallowed_methods,
                reason = "this sleep limits the rate of wakeups"
            )]
            tokio::time::sleep(wake_interval(self.subscribers())).await;
            // The count below tells whether one has arrived.
            let _ = tokio::time::timeout(SIGNAL_RETRY_DELAY, self.signal_arrived.notified()).await;
            let mut signals = self.signals();
            retries = if signals.next() == announced {
                retries + 1
            } else {
                0
            };
            if retries > SIGNAL_RETRIES {
                signals.has_task = false;
                return signals.clear();
            }
        }
    }

    pub(super) fn signals(&self) -> MutexGuard<'_, SignalBuffer> {
        lock(&self.signals)
    }

    pub(super) fn events(&self, framing: Framing) -> EventReader {
        let events = &self.events[framing as usize];
        let events = events.get_or_init(|| broadcast::Sender::new(EPHEMERAL_EVENTS_MAX));
        EventReader::new(events.subscribe())
    }

    pub(super) fn heads(&self) -> watch::Receiver<Pos> {
        self.head.subscribe()
    }

    pub(super) fn record(&self) -> Option<&Arc<Channel>> {
        self.attachment.get().map(|(_, channel)| channel)
    }

    /// Reads like [`Ring::read`], and converts the frames for the connection.
    pub(super) fn read(
        &self,
        cursor: Cursor,
        framing: Framing,
        bytes_max: usize,
        mut out: impl FnMut(Pos, Bytes),
    ) -> ReadResult {
        if framing == Framing::Bare && !cursor.has_changes {
            return self
                .ring()
                .read(cursor, bytes_max, |pos, frame| out(pos, frame.clone()));
        }
        // Converting copies each frame, so do it outside the lock.
        let mut frames = Vec::new();
        let reading = self.ring().read(cursor, bytes_max, |pos, frame| {
            frames.push((pos, frame.clone()))
        });
        for (pos, frame) in frames {
            out(pos, self.convert(cursor, framing, pos, frame));
        }
        reading
    }

    /// Encodes a page of history for a connection. It takes milliseconds if the page has a large snapshot.
    pub(super) fn encode_page(
        &self,
        page: &Committed,
        cursor: Cursor,
        framing: Framing,
    ) -> EncodedPage {
        let mut encoded = EncodedPage {
            through: page.through,
            ..EncodedPage::default()
        };
        for (event, mut frame) in page.events().zip(encode::frames(page, &self.names)) {
            if let Event::Change(change) = event
                && let ChangeKind::Snapshot(snapshot) = &change.kind
            {
                encoded.state_at = Some(snapshot.pos);
                self.frame(framing, std::slice::from_mut(&mut frame));
            } else {
                frame = self.convert(cursor, framing, event.pos(), frame);
            }
            encoded.frames.push((event.pos(), frame));
        }
        encoded
    }

    /// Adds the fields to the frame at `pos` that only some connections get.
    fn convert(&self, cursor: Cursor, framing: Framing, pos: Pos, mut frame: Bytes) -> Bytes {
        if cursor.has_changes && pos.change == 0 {
            frame = positioned(&frame, pos);
        }
        self.frame(framing, std::slice::from_mut(&mut frame));
        frame
    }

    /// Converts bare frames to `framing` in place.
    pub(super) fn frame(&self, framing: Framing, frames: &mut [Bytes]) {
        if framing == Framing::Named {
            frames
                .iter_mut()
                .for_each(|frame| *frame = named(frame, self.id));
        }
    }

    /// Registers with the store for new messages, once for all subscribers.
    ///
    /// The tail must already be in the hub's map. Every batch after the attachment's head then reaches the
    /// ring, whether it arrives before or after this call returns. Any batches missed around that head appear
    /// as a gap in the ring, which readers fill from storage.
    pub async fn attach(
        self: &Arc<Self>,
        node: &Node,
        channel: &Arc<Channel>,
    ) -> Result<(), ReadError> {
        let attach =
            async || Ok::<_, ReadError>((node.attach(channel).await?, Arc::clone(channel)));
        let (attachment, _) = self.attachment.get_or_try_init(attach).await?;
        self.advance_head(attachment.head);
        Ok(())
    }

    /// Advances the head, even if this node did not receive the messages, and notifies subscribers.
    pub fn advance_head(self: &Arc<Self>, head: Pos) {
        let head = {
            let mut ring = self.ring();
            ring.advance_head(head);
            ring.head()
        };
        self.publish(head);
    }

    /// Ends all subscriptions. Each subscriber wakes up, reads `ReadResult::Behind`, and gets an error for its
    /// next page of history.
    pub fn end(self: &Arc<Self>, reason: Gap) {
        self.ring().end(reason);
        self.head.send_modify(|_| ());
        self.fanout.announce(self);
    }

    pub fn head(&self) -> Pos {
        self.ring().head()
    }

    /// Returns the message source for one pass over a shard.
    pub(super) fn news(&self) -> CachingReader<'_> {
        CachingReader {
            tail: self,
            last: Default::default(),
        }
    }

    pub(super) fn fanout(&self) -> &Fanout {
        &self.fanout
    }

    /// Adds to the counter of messages written to sockets.
    pub(super) fn count(&self, messages: u64) {
        self.counters.messages_out.add(messages);
    }

    fn publish(self: &Arc<Self>, head: Pos) {
        let needs_wakeup = self.head.send_if_modified(|published| {
            let newer = head > *published;
            if newer {
                *published = head;
            }
            newer
        });
        if needs_wakeup {
            self.fanout.announce(self);
        }
    }

    pub(super) fn ring(&self) -> MutexGuard<'_, Ring> {
        lock(&self.ring)
    }
}

/// Reads a tail and caches the last encoded result, because most sockets of a channel have the same cursor.
#[derive(Debug)]
pub(super) struct CachingReader<'a> {
    tail: &'a Tail,
    /// The cached results, indexed by [`Framing`] and by whether they include changes.
    last: [[CachedRead; 2]; 2],
}

#[derive(Debug, Default)]
struct CachedRead {
    after: Option<Cursor>,
    bytes: Option<(Bytes, Cursor)>,
}

/// Only a session writes such a frame, because it charges a slow reader for the memory and gives it more time.
fn is_large(frame: &Bytes) -> bool {
    frame.len() > FLUSH_BYTES_MAX
}

impl MessageSource for CachingReader<'_> {
    fn channel(&self) -> Uuid {
        self.tail.id
    }

    fn after(&mut self, cursor: Cursor, framing: Framing) -> Option<(Bytes, Cursor)> {
        let last = &mut self.last[framing as usize][usize::from(cursor.has_changes)];
        if last.after.replace(cursor) != Some(cursor) {
            let mut frames = Vec::new();
            last.bytes = match self
                .tail
                .read(cursor, framing, FLUSH_BYTES_MAX, |_, frame| {
                    frames.push(frame)
                }) {
                ReadResult::CaughtUp => Some((Bytes::new(), cursor)),
                ReadResult::Advanced(_) if frames.iter().any(is_large) => None,
                ReadResult::Advanced(upto) => Some((websocket::encode_frames(&frames), upto)),
                ReadResult::Behind => None,
            };
        }
        last.bytes.clone()
    }
}
