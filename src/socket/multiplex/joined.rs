//! The channels that a socket has joined, and their pending output.
//!
//! A channel is either live or behind. A live channel lends its cursor to the outlet, which marks the channel
//! as due when the session must read it. Channels that are behind take turns reading pages of history.

use std::pin::pin;
use std::sync::Arc;
use std::task::Context;
use std::task::Poll;

use accord_raft::Channel;
use accord_raft::Permit;
use bytes::Bytes;
use uuid::Uuid;

use super::behind::Behind;
use crate::access::rights::Id;
use crate::delivery::CatchUp;
use crate::delivery::Outlet;
use crate::delivery::Page;
use crate::delivery::ReadResult;
use crate::delivery::Subscription;
use crate::delivery::consume_page;
use crate::delivery::encode::Framing;
use crate::delivery::encode::named;
use crate::delivery::websocket::FLUSH_BYTES_MAX;
use crate::ops::app::App;
use crate::ops::subscribe::Subscribed;
use crate::presence::Notice;
use crate::protocol::frames;
use crate::protocol::problem::Problem;
use crate::protocol::problem::Subject;
use crate::socket::channels::Out;
use crate::socket::sender::Sender;
use crate::socket::sender::Target;
use crate::socket::sender::scope_of;

/// The subscriptions of one multiplexed socket.
pub struct Joined {
    pub outlet: Arc<Outlet>,
    /// Sorted by id.
    channels: Vec<Entry>,
    behind: Behind,
    last_gathered: Uuid,
    /// The memory of the page that is being sent.
    pub page_memory: Option<Box<Permit>>,
}

struct Entry {
    subscription: Subscription,
    may_write: bool,
    is_behind: bool,
    _slot: Permit,
}

impl Joined {
    pub fn new() -> Joined {
        Joined {
            outlet: Outlet::new(None, Framing::Named),
            channels: Vec::new(),
            behind: Behind::default(),
            last_gathered: Uuid::nil(),
            page_memory: None,
        }
    }

    pub fn count(&self) -> usize {
        self.channels.len()
    }

    /// Returns the server of the channel that was read last, which is the likely source of a backlog.
    pub fn server(&self) -> Id {
        let last = index(&self.channels, self.last_gathered).unwrap_or(0);
        let entry = self.channels.get(last);
        entry.map_or(Id::default(), |entry| entry.subscription.channel().server)
    }

    pub fn target(&self, channel: Uuid) -> Option<Target<'_>> {
        let entry = &self.channels[index(&self.channels, channel)?];
        Some(Target {
            channel: entry.subscription.channel(),
            may_write: entry.may_write,
        })
    }

    /// Returns a joined channel with the newest `seq` that this node has received for it.
    pub fn head(&self, channel: Uuid) -> Option<(&Arc<Channel>, u64)> {
        let subscription = &self.channels[index(&self.channels, channel)?].subscription;
        Some((subscription.channel(), subscription.head().seq))
    }

    /// Adds a channel that is not joined yet, and queues its `joined` frame.
    pub fn add(
        &mut self,
        sender: &Sender,
        subscribed: Subscribed,
        slot: Permit,
        out: &mut Out,
    ) -> Result<(), Problem> {
        let Subscribed {
            mut subscription,
            head,
            era,
        } = subscribed;
        let (id, scope) = (subscription.id(), scope_of(subscription.channel()));
        // Check again, because the rights may have changed while the join was in flight.
        let may_write = sender.permit.check_channel(&sender.app.access, scope);
        let may_write = may_write.map_err(|refusal| sender.refuse("join", scope, refusal))?;
        subscription.seat(Arc::clone(&self.outlet));
        // Enable events before listing the users, so that no presence change is missed.
        let deltas = sender.app.hub.with_events(&mut subscription);
        sender.show(&mut subscription);
        out.push(named(
            &frames::joined(head, era, &subscription.occupancy(), &sender.app.hub.names),
            id,
        ));
        out.extend(deltas);
        let index = self
            .channels
            .partition_point(|entry| entry.subscription.id() < id);
        self.channels.insert(
            index,
            Entry {
                subscription,
                may_write,
                is_behind: false,
                _slot: slot,
            },
        );
        Ok(())
    }

    /// Removes a channel and queues its `left` frame.
    pub fn remove(&mut self, channel: Uuid, problem: Option<&Problem>, out: &mut Out) {
        if let Some(index) = index(&self.channels, channel) {
            self.channels.remove(index);
            self.channels.shrink_to(2 * self.channels.len());
            self.behind.remove(channel);
            out.push(named(&frames::left(problem), channel));
        }
    }

    /// Rechecks the rights for each channel, and removes those that the client may no longer read.
    pub fn review(&mut self, sender: &Sender, out: &mut Out) {
        let mut refused = Vec::new();
        for entry in &mut self.channels {
            let scope = scope_of(entry.subscription.channel());
            match sender.permit.check_channel(&sender.app.access, scope) {
                Ok(may_write) => {
                    entry.may_write = may_write;
                    sender.show(&mut entry.subscription);
                }
                Err(refusal) => refused.push((
                    entry.subscription.id(),
                    sender.refuse("close", scope, refusal),
                )),
            }
        }
        for (channel, problem) in refused {
            self.remove(channel, Some(&problem), out);
        }
    }

    /// Reads the channels that are due, up to about one flush. Returns true if more may be ready.
    pub fn gather(&mut self, sender: &mut Sender, out: &mut Out) -> bool {
        let mut bytes = 0;
        while bytes < FLUSH_BYTES_MAX
            && let Some(channel) = self
                .outlet
                .cursors(|cursors| cursors.next_due(self.last_gathered))
        {
            let before = out.len();
            self.last_gathered = channel;
            self.read(sender, channel, out);
            bytes += out[before..].iter().map(Bytes::len).sum::<usize>();
        }
        for (channel, catch_up) in self.behind.reading() {
            if let Some(index) = index(&self.channels, *channel).filter(|_| !catch_up.is_reading())
            {
                let subscription = &self.channels[index].subscription;
                let share = sender.permit.share(subscription.channel().server);
                catch_up.request_page(&sender.app.history, subscription, share);
            }
        }
        bytes >= FLUSH_BYTES_MAX
    }

    pub fn poll_page(&mut self, context: &mut Context<'_>) -> Option<(Uuid, Page)> {
        let mut reading = self.behind.reading();
        reading.find_map(
            |(channel, catch_up)| match pin!(catch_up.page()).poll(context) {
                Poll::Ready(page) => Some((*channel, page)),
                Poll::Pending => None,
            },
        )
    }

    /// Queues a page of history. The channel then becomes live or moves to the back of the catch-up queue.
    pub fn apply_page(&mut self, app: &App, channel: Uuid, page: Page, out: &mut Out) {
        let reading = self.behind.remove(channel);
        let (Some(mut catch_up), Some(index)) = (reading, index(&self.channels, channel)) else {
            return;
        };
        let entry = &mut self.channels[index];
        let (cursor, before) = (entry.subscription.cursor(), out.len());
        let consumed = page
            .map_err(|error| Problem::of_read(error, Subject::Channel))
            .and_then(|page| {
                Ok(consume_page(&mut entry.subscription, *page, |_, frame| {
                    out.push(frame)
                })?)
            });
        if let Err(problem) = consumed {
            return self.remove(channel, Some(&problem), out);
        }
        app.counters.messages_out.add((out.len() - before) as u64);
        let is_stalled = entry.subscription.cursor() == cursor && out.len() == before;
        self.page_memory = catch_up.take_memory().filter(|_| out.len() > before);
        entry.is_behind = entry.subscription.is_behind();
        match entry.is_behind {
            true => self.behind.push(channel, catch_up, is_stalled),
            false => self.outlet.cursors(|cursors| cursors.set_due(channel)),
        }
    }

    fn read(&mut self, sender: &mut Sender, channel: Uuid, out: &mut Out) {
        let Some(index) = index(&self.channels, channel) else {
            return;
        };
        let Entry {
            subscription,
            is_behind,
            ..
        } = &mut self.channels[index];
        if subscription.read_events(out) {
            out.push(named(
                &Notice::Occupancy(subscription.occupancy()).frame(&sender.app.hub.names),
                channel,
            ));
        }
        if *is_behind {
            return;
        }
        subscription.reclaim();
        let before = out.len();
        let reading = subscription.read(FLUSH_BYTES_MAX, out);
        sender
            .app
            .counters
            .messages_out
            .add((out.len() - before) as u64);
        match reading {
            ReadResult::Behind => {
                *is_behind = true;
                return self.behind.push(channel, CatchUp::default(), false);
            }
            ReadResult::Advanced(to) if to.precedes(subscription.head()) => {
                self.outlet.cursors(|cursors| cursors.set_due(channel))
            }
            ReadResult::Advanced(_) | ReadResult::CaughtUp => {
                subscription.read_signals(|| sender.signal_window(), out);
            }
        }
        // Lending is safe, because the session writes `out` before it delegates the outlet again.
        subscription.lend();
    }
}

fn index(channels: &[Entry], channel: Uuid) -> Option<usize> {
    channels
        .binary_search_by_key(&channel, |entry| entry.subscription.id())
        .ok()
}
