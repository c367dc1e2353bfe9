//! One connection's part in a channel: a cursor, a way to be woken, nothing that can grow.

use std::sync::Arc;

use accord_raft::Channel;
use accord_raft::names::Username;
use bytes::Bytes;
use tokio::sync::broadcast;
use tokio::sync::watch;
use uuid::Uuid;

use super::Hub;
use super::encode::Framing;
use super::fanout::Seat;
use super::outlet::Outlet;
use super::ring::Reading;
use super::tail::EPHEMERAL_EVENTS_MAX;
use super::tail::Tail;
use crate::presence::Name;
use crate::presence::Occupancy;

/// A connection's place in a channel. Ends its share of the tail when dropped.
#[derive(Debug)]
pub struct Subscription {
    hub: Arc<Hub>,
    tail: Arc<Tail>,
    woken: watch::Receiver<u64>,
    events: Option<broadcast::Receiver<Bytes>>,
    cursor: u64,
    /// A socket's place among those that are written to while they sleep.
    seat: Option<Seat>,
    /// The user who is present through it.
    user: Option<Name>,
}

impl Subscription {
    /// For [`Hub`], which counts it.
    pub(super) fn new(hub: Arc<Hub>, tail: Arc<Tail>) -> Subscription {
        let woken = tail.heads();
        Subscription {
            hub,
            tail,
            woken,
            events: None,
            cursor: 0,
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
            .expect("the hub attaches a tail before it hands out a subscription")
    }

    /// The user is present in the channel as long as this lives.
    pub fn show(&mut self, user: &Username) {
        if self.user.is_none() {
            self.user = self.hub.presence.enter(self.tail.group, user);
        }
    }

    pub fn occupancy(&self) -> Occupancy {
        self.hub.presence.occupancy(self.tail.group)
    }

    /// Newest seq that this node knows of.
    pub fn head(&self) -> u64 {
        self.tail.head()
    }

    /// Seq of the last message sent.
    pub fn cursor(&self) -> u64 {
        self.cursor
    }

    /// Says that everything up to `seq` was sent, or is not wanted.
    pub fn set_cursor(&mut self, seq: u64) {
        self.cursor = seq;
    }

    /// From now on this is a socket's, whose connection can be lent.
    pub fn seat(&mut self, outlet: Arc<Outlet>) {
        outlet.cursors(|cursors| cursors.insert(self.tail.id));
        self.seat = Some(self.tail.fanout().join(outlet));
    }

    /// Until [`Subscription::reclaim`], messages are written past the session whenever its outlet is delegated.
    pub fn lend(&self) {
        if let Some(seat) = &self.seat {
            seat.outlet()
                .cursors(|cursors| cursors.lend(self.tail.id, self.cursor));
        }
    }

    /// The cursor stands behind what was written past the session, and is the session's alone.
    pub fn reclaim(&mut self) {
        if let Some(seat) = &self.seat
            && let Some(seq) = seat
                .outlet()
                .cursors(|cursors| cursors.reclaim(self.tail.id))
        {
            self.cursor = seq;
        }
    }

    /// For the only subscription of a socket: lends the cursor and delegates the outlet.
    pub fn delegate(&self) {
        self.lend();
        self.seat.iter().for_each(|seat| seat.outlet().delegate());
    }

    /// The reverse. True if others have left something that must be flushed.
    pub fn take_back(&mut self) -> bool {
        self.reclaim();
        self.seat
            .as_ref()
            .is_some_and(|seat| seat.outlet().take_back())
    }

    /// Whether what follows the cursor has to be read from storage.
    pub fn is_behind(&self) -> bool {
        self.tail.ring().read(self.cursor, 0, &mut Vec::new()) == Reading::Behind
    }

    /// Makes bare frames what this connection gets.
    pub(super) fn framed(&self, mut frames: Vec<Bytes>) -> Vec<Bytes> {
        self.tail.frame(self.framing(), &mut frames);
        frames
    }

    fn framing(&self) -> Framing {
        self.seat
            .as_ref()
            .map_or(Framing::Bare, |seat| seat.outlet().framing())
    }

    /// From now on takes ephemeral events too; for [`Hub::with_events`], which tells what came
    /// before.
    pub(super) fn with_events(&mut self) {
        self.events = Some(self.tail.events(self.framing()));
    }

    /// Appends the frames that follow the cursor and advances it.
    pub fn read(&mut self, bytes_max: usize, out: &mut Vec<Bytes>) -> Reading {
        let reading = self.tail.read(self.cursor, self.framing(), bytes_max, out);
        if let Reading::Advanced(to) = reading {
            self.cursor = to;
        }
        reading
    }

    /// Appends the events that wait, at most as many as are kept. True if some were missed.
    pub fn read_events(&mut self, out: &mut Vec<Bytes>) -> bool {
        let Some(events) = &mut self.events else {
            return false;
        };
        let mut has_missed = false;
        for _ in 0..=EPHEMERAL_EVENTS_MAX {
            match events.try_recv() {
                Ok(event) => out.push(event),
                // Goes on with the oldest that is still kept.
                Err(broadcast::error::TryRecvError::Lagged(_)) => has_missed = true,
                Err(_) => break,
            }
        }
        has_missed
    }

    /// Returns when there may be something new. May be dropped and called again at will.
    pub async fn changed(&mut self, out: &mut Vec<Bytes>) {
        let (woken, seat) = (&mut self.woken, &self.seat);
        let news = async {
            match seat {
                Some(seat) => seat.outlet().news().await,
                // The sender lives in the tail that this holds, so it cannot have gone.
                None => drop(woken.changed().await),
            }
        };
        let event = async {
            match &mut self.events {
                Some(events) => events.recv().await,
                None => std::future::pending().await,
            }
        };
        tokio::select! {
            () = news => {}
            event = event => {
                if let Ok(event) = event {
                    out.push(event);
                }
            }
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
            self.hub.presence.leave(self.tail.group, user);
        }
        self.hub.unsubscribed(self.tail.group);
    }
}
