//! A connection's subscription to a channel. It holds a cursor and a wakeup signal, but no queue.

use super::events::EventReader;
use super::tail::EncodedPage;
use std::sync::Arc;

use accord_raft::Channel;
use accord_raft::machine::Pos;
use accord_raft::names::Username;
use bytes::Bytes;
use tokio::sync::watch;
use uuid::Uuid;

use super::Hub;
use super::cursors::Cursor;
use super::encode::Framing;
use super::fanout::ShardSlot;
use super::outlet::Outlet;
use super::ring::ReadResult;
use super::signals::SignalWindow;
use super::tail::Tail;
use crate::presence::Name;
use crate::presence::Occupancy;

/// A subscription to one channel. Dropping it releases its reference to the tail.
#[derive(Debug)]
pub struct Subscription {
    hub: Arc<Hub>,
    tail: Arc<Tail>,
    woken: watch::Receiver<Pos>,
    /// A multiplexed socket keeps its reader in the outlet instead, for direct writes.
    events: Option<EventReader>,
    cursor: Cursor,
    /// The position of the channel's last change when the subscription started or last read a page. The events
    /// up to it are read from storage, because the tail may hold text that has been deleted since.
    changed_at: Pos,
    /// `None` if the connection gets only new messages, which keeps its subscription small.
    progress: Option<Box<Progress>>,
    /// The fan-out registration for direct writes. Only WebSockets have one.
    seat: Option<ShardSlot>,
    /// The user that this subscription marks as present.
    user: Option<Name>,
}

/// The parts of a subscription that only replays and changes need.
#[derive(Debug)]
struct Progress {
    /// The user whose reactions are marked in replayed messages.
    reader: Option<Box<str>>,
    /// The position of the last snapshot of the state that was sent, or 0. `None` while one is due.
    state_at: Option<Pos>,
    /// The number of the next signal.
    next_signal: u64,
}

impl Subscription {
    /// Creates a subscription. Only [`Hub`] calls this, because it maintains the subscriber count.
    pub(super) fn new(hub: Arc<Hub>, tail: Arc<Tail>) -> Subscription {
        let woken = tail.heads();
        Subscription {
            hub,
            tail,
            woken,
            events: None,
            cursor: Cursor::default(),
            changed_at: Pos::default(),
            progress: None,
            seat: None,
            user: None,
        }
    }

    pub(super) fn tail(&self) -> &Arc<Tail> {
        &self.tail
    }

    pub fn id(&self) -> Uuid {
        self.tail.id
    }

    pub fn channel(&self) -> &Arc<Channel> {
        self.tail
            .record()
            .expect("the hub attaches a tail before it returns a subscription")
    }

    /// Marks the user as present in the channel until the subscription is dropped.
    pub fn show(&mut self, user: &Username) {
        if self.user.is_none() {
            self.user = self.hub.presence.enter(self.channel(), user);
        }
    }

    pub fn occupancy(&self) -> Occupancy {
        self.hub.presence.occupancy(self.tail.group)
    }

    /// Returns the newest position known to this node.
    pub fn head(&self) -> Pos {
        self.tail.head()
    }

    pub fn cursor(&self) -> Cursor {
        self.cursor
    }

    /// Sets the first cursor. `changed_at` is the position of the channel's last change.
    pub fn start(
        &mut self,
        cursor: Cursor,
        changed_at: Pos,
        reader: Option<&str>,
        wants_state: bool,
    ) {
        (self.cursor, self.changed_at) = (cursor, changed_at);
        self.progress = (reader.is_some() || cursor.has_changes).then(|| {
            Box::new(Progress {
                reader: reader.map(Box::from),
                state_at: (!wants_state).then(Pos::default),
                next_signal: self.tail.signals().next(),
            })
        });
    }

    /// Returns the position of the last snapshot of the state, or `None` if one is due.
    pub(super) fn state_at(&self) -> Option<Pos> {
        self.progress
            .as_ref()
            .map_or(Some(Pos::default()), |it| it.state_at)
    }

    /// Whether the next frames must come from storage, whatever the tail holds.
    fn needs_storage(&self) -> bool {
        self.cursor.precedes(self.changed_at) || self.state_at().is_none()
    }

    pub(super) fn changed_at(&self) -> Pos {
        self.changed_at
    }

    pub(super) fn reader(&self) -> Option<&str> {
        self.progress.as_ref()?.reader.as_deref()
    }

    /// Passes the frames of a page that follows the cursor to `out`, and advances the cursor.
    pub(super) fn consume(
        &mut self,
        page: EncodedPage,
        changed_at: Pos,
        mut out: impl FnMut(Pos, Bytes),
    ) {
        if let Some(progress) = &mut self.progress {
            progress.state_at = page.state_at.or(progress.state_at);
        }
        for (pos, frame) in page.frames {
            out(pos, frame);
        }
        self.cursor = self.cursor.moved_to(page.through);
        self.changed_at = self.changed_at.max(changed_at);
    }

    /// Registers the socket's outlet with the channel's fan-out.
    pub fn seat(&mut self, outlet: Arc<Outlet>) {
        outlet.cursors(|cursors| cursors.insert(self.tail.id));
        if self.cursor.has_changes {
            outlet.enable_changes();
        }
        self.seat = Some(self.tail.fanout().join(outlet));
    }

    /// Lends the cursor. Until [`Subscription::reclaim`], fan-out tasks write messages directly whenever the
    /// outlet is delegated.
    pub fn lend(&self) {
        if let Some(seat) = &self.seat {
            seat.outlet()
                .cursors(|cursors| cursors.lend(self.tail.id, self.cursor));
        }
    }

    /// Takes the cursor back from the fan-out tasks, advanced past the messages that they wrote.
    pub fn reclaim(&mut self) {
        if let Some(seat) = &self.seat
            && let Some(cursor) = seat
                .outlet()
                .cursors(|cursors| cursors.reclaim(self.tail.id))
        {
            self.cursor = cursor;
        }
    }

    /// Lends the cursor and delegates the outlet. Use this only for single-channel sockets.
    pub fn delegate(&self) {
        self.lend();
        self.seat.iter().for_each(|seat| seat.outlet().delegate());
    }

    /// Undoes [`Subscription::delegate`]. Returns true if a partial direct write still needs to be flushed.
    pub fn undelegate(&mut self) -> bool {
        self.reclaim();
        self.seat
            .as_ref()
            .is_some_and(|seat| seat.outlet().undelegate())
    }

    /// Returns true if the messages after the cursor must be read from storage.
    pub fn is_behind(&self) -> bool {
        self.needs_storage()
            || self.tail.ring().read(self.cursor, 0, |_, _| ()) == ReadResult::Behind
    }

    /// Converts bare frames to this connection's framing.
    pub(super) fn apply_framing(&self, mut frames: Vec<Bytes>) -> Vec<Bytes> {
        self.tail.frame(self.framing(), &mut frames);
        frames
    }

    pub(super) fn framing(&self) -> Framing {
        self.seat
            .as_ref()
            .map_or(Framing::Bare, |seat| seat.outlet().framing())
    }

    /// Enables ephemeral events. Called by [`Hub::with_events`], which also supplies the earlier deltas.
    pub(super) fn with_events(&mut self) {
        let reader = self.tail.events(self.framing());
        match self.multiplexed() {
            Some(outlet) => outlet.cursors(|cursors| cursors.listen(self.tail.id, reader)),
            None => self.events = Some(reader),
        }
    }

    fn multiplexed(&self) -> Option<&Outlet> {
        let outlet = self.seat.as_ref().map(ShardSlot::outlet);
        outlet.filter(|outlet| outlet.framing() == Framing::Named)
    }

    /// Appends the frames after the cursor to `out` and advances the cursor.
    pub fn read(&mut self, bytes_max: usize, out: &mut Vec<Bytes>) -> ReadResult {
        self.read_with(bytes_max, |_, frame| out.push(frame))
    }

    /// Like [`Subscription::read`], but passes each frame and its position to `out`.
    pub fn read_with(&mut self, bytes_max: usize, out: impl FnMut(Pos, Bytes)) -> ReadResult {
        if self.needs_storage() {
            return ReadResult::Behind;
        }
        let reading = self.tail.read(self.cursor, self.framing(), bytes_max, out);
        if let ReadResult::Advanced(to) = reading {
            self.cursor = to;
        }
        reading
    }

    /// Appends pending events to `out`, up to about one full event buffer. Returns true if any events were
    /// lost.
    pub fn read_events(&mut self, out: &mut Vec<Bytes>) -> bool {
        let mut read = |reader: Option<&mut EventReader>| reader.is_some_and(|it| it.read_all(out));
        match self.multiplexed() {
            Some(outlet) => outlet.cursors(|cursors| read(cursors.events(self.tail.id))),
            None => read(self.events.as_mut()),
        }
    }

    /// Appends the new signals that fit into the connection's window to `out`, and drops the others. Call this only
    /// when the stored events are sent.
    pub fn read_signals<'w>(
        &mut self,
        window: impl FnOnce() -> &'w mut SignalWindow,
        out: &mut Vec<Bytes>,
    ) {
        let (framing, has_changes) = (self.framing(), self.cursor.has_changes);
        let Some(progress) = self.progress.as_mut().filter(|_| has_changes) else {
            return;
        };
        let signals = self.tail.signals();
        let first = progress.next_signal;
        if first < signals.next() && signals.read(first, framing, window(), out) {
            progress.next_signal = signals.next();
        }
    }

    /// Waits for new messages or an event, and appends the event to `out`. Wakeups can be spurious. This
    /// method is cancel safe.
    pub async fn changed(&mut self, out: &mut Vec<Bytes>) {
        let (woken, seat) = (&mut self.woken, &self.seat);
        let news = async {
            match seat {
                Some(seat) => seat.outlet().news().await,
                // This cannot fail: the subscription holds the tail, which owns the sender.
                None => drop(woken.changed().await),
            }
        };
        let event = async {
            match &mut self.events {
                Some(events) => events.next(out).await,
                None => std::future::pending().await,
            }
        };
        tokio::select! {
            () = news => {}
            () = event => {}
        }
    }
}

impl Drop for Subscription {
    fn drop(&mut self) {
        if let Some(seat) = &self.seat {
            self.tail.fanout().leave(seat);
            seat.outlet()
                .cursors(|cursors| cursors.remove(self.tail.id));
        }
        if let Some(user) = &self.user {
            self.hub.presence.leave(self.channel(), user);
        }
        self.hub.unsubscribed(self.tail.group);
    }
}
