//! The multiplexed socket, `/api/connect`, which carries many channels (docs/adr/0032).
//!
//! Invariants:
//! - The frames of one channel are handled and acknowledged in the order in which they arrived. Read marks
//!   need no order, and are the exception.
//! - A delay or rejection in one channel neither closes the socket nor stops it from reading.

mod behind;
mod joined;
mod joining;
mod marks;

use crate::protocol::frames;
use std::future::poll_fn;
use std::pin::pin;
use std::sync::Arc;
use std::task::Context;
use std::task::Poll;
use std::task::Waker;

use accord_raft::PendingPost;
use accord_raft::Permit;
use bytes::Bytes;
use futures_util::FutureExt as _;
use tokio::task::unconstrained;
use uuid::Uuid;

use super::channels::Channels;
use super::channels::Out;
use super::sender::Sender;
use super::unacked::Receipt;
use super::unacked::Unacked;
use crate::access::rights::Id;
use crate::delivery::Outlet;
use crate::delivery::Page;
use crate::delivery::encode::Framing;
use crate::delivery::encode::named;
use crate::ops::app::App;
use crate::ops::marks::Inbox;
use crate::ops::marks::Reply;
use crate::ops::me;
use crate::protocol::close::Close;
use crate::protocol::problem::Kind;
use crate::protocol::problem::Problem;
use crate::protocol::request;
use crate::protocol::request::FrameError;
use crate::protocol::request::OwnLimit;
use crate::protocol::request::Parsed;
use crate::protocol::request::Request;
use joined::Joined;
use joining::Failure;
use joining::FinishedJoin;
use joining::Join;
use joining::Joining;

/// The maximum number of channels per socket. This limit is part of the protocol.
const CHANNELS_MAX: usize = 1_000;
/// The maximum number of joins completed per loop iteration. Each response can list a hundred users.
const JOINS_PER_ITERATION_MAX: usize = 16;
const ME_FRAMES_PER_ITERATION_MAX: usize = 32;
/// The socket stops reading when its unacknowledged sends reach this count or `UNACKED_BYTES_MAX` of text.
/// Both limits are several times the default for one channel.
const UNACKED_MAX: usize = 10_000;
const UNACKED_BYTES_MAX: usize = 6 << 20;

/// The channels of a multiplexed socket.
pub struct Multiplex {
    joining: Joining,
    joined: Joined,
    /// One queue for each channel with unacknowledged sends, even if the socket has since left that channel.
    unacked: Vec<(Uuid, Unacked<PendingPost>)>,
    /// The changes to the user's memberships, on a socket with `me=true`.
    me: Option<Box<me::Subscription>>,
    /// Allocated at the first read mark.
    marks: Option<Arc<Inbox>>,
    options: Options,
}

/// The query parameters that spare the node a client's pings, and `head` frames that the client does not need.
#[derive(Clone, Copy, Debug)]
pub struct Options {
    pub has_heartbeats: bool,
    pub has_joined_heads: bool,
}

pub enum Change {
    SendResult(Uuid, Receipt),
    Join(Box<FinishedJoin>),
    Page(Uuid, Page),
    /// `None` if the memberships can no longer be followed.
    Me(Option<Bytes>),
    Marks(Vec<Reply>),
    Wakeup,
}

impl Multiplex {
    pub fn new(me: Option<me::Subscription>, options: Options) -> Multiplex {
        Multiplex {
            joining: Joining::new(),
            joined: Joined::new(),
            unacked: Vec::new(),
            me: me.map(Box::new),
            marks: None,
            options,
        }
    }

    fn execute_request(
        &mut self,
        sender: &mut Sender,
        channel: Uuid,
        nonce: &mut Option<String>,
        request: Request,
        out: &mut Out,
    ) -> Result<(), Problem> {
        if let Some(mark) = marks::parse(sender, channel, nonce.as_deref(), &request)? {
            let mailbox = || self.me.as_ref().map(|me| me.mailbox());
            let inbox = self.marks.get_or_insert_with(|| Inbox::new(mailbox()));
            return marks::submit(sender, inbox, self.joined.head(channel), mark, out);
        }
        // A signal must not take the place of a write in the queue of a join.
        if request.own_limit() == Some(OwnLimit::Signal)
            && (!sender.admit_signal() || self.joining.has(channel))
        {
            return Ok(());
        }
        if self.joining.has(channel) {
            return self
                .joining
                .defer(&sender.app, channel, nonce.as_deref(), request);
        }
        let channels = self.joining.count() + self.joined.count();
        let target = self.joined.target(channel);
        let request = match target {
            Some(target) => sender.check_conditions(target.channel, request)?,
            None => request,
        };
        match (request, target) {
            (Request::Join { .. }, Some(_)) => Err(Problem::new(
                Kind::ALREADY_JOINED,
                "This socket has already joined the channel.",
            )),
            (Request::Join { .. }, None) if channels >= CHANNELS_MAX => {
                let detail = format!(
                    "A socket has at most {CHANNELS_MAX} channels. Leave one, or open another socket."
                );
                Err(Problem::new(Kind::TOO_MANY_CHANNELS, detail))
            }
            (Request::Join { server, resume }, None) => self.joining.begin(
                sender,
                Join {
                    server,
                    channel,
                    resume,
                    nonce: nonce.clone(),
                },
                channels,
            ),
            (_, None) => Err(Problem::new(
                Kind::NOT_JOINED,
                "This socket has not joined the channel; nothing was done.",
            )),
            (Request::Leave, Some(_)) => {
                self.joined.remove(channel, None, out);
                Ok(())
            }
            (
                Request::Send {
                    message,
                    reply_to,
                    extras,
                },
                Some(target),
            ) => {
                let unacked = queue_of(&mut self.unacked, &sender.app, channel)?;
                sender.send(target, nonce, (&message, reply_to, extras), unacked)
            }
            (Request::Change(change), Some(target)) => {
                let unacked = queue_of(&mut self.unacked, &sender.app, channel)?;
                sender.change(target, nonce, &change, unacked)
            }
            (Request::Transact(request), Some(target)) => {
                let unacked = queue_of(&mut self.unacked, &sender.app, channel)?;
                sender.transact(target, nonce, *request, unacked)
            }
            (Request::Signal(data), Some(target)) => sender.signal(target, &data),
            (Request::Typing, Some(target)) => sender.typing(target),
            // The session, `marks` and `check_conditions` have handled these.
            (
                Request::Ping
                | Request::Readiness
                | Request::Read { .. }
                | Request::Auth { .. }
                | Request::Conditional(..),
                Some(_),
            ) => Ok(()),
        }
    }

    fn end_join(&mut self, sender: &mut Sender, attempt: FinishedJoin, out: &mut Out) {
        let FinishedJoin {
            join,
            outcome,
            slot,
        } = attempt;
        let added = match outcome {
            Ok(subscribed) => self.joined.add(sender, subscribed, slot, out),
            Err(Failure::Refused(refusal)) => Err(sender.refuse("join", join.scope(), refusal)),
            Err(Failure::Other(problem)) => Err(problem),
        };
        if let Err(problem) = added {
            let error = sender.error(Some(join.channel), join.nonce.as_deref(), problem);
            out.push(named(&error, join.channel));
        }
        for frame in self.joining.end(join.channel) {
            // These rejections do not count against the client, which could not know the result of the join.
            self.respond(sender, frame, out);
        }
    }

    /// Executes a frame or queues an error. Returns the problem if it is a client error.
    fn respond(&mut self, sender: &mut Sender, frame: Parsed, out: &mut Out) -> Option<Problem> {
        let Parsed {
            mut nonce,
            channel,
            request,
        } = frame;
        let done = match (request, channel) {
            (Ok(request), Some(channel)) => {
                self.execute_request(sender, channel, &mut nonce, request, out)
            }
            (Ok(_), None) => Err(FrameError::BadId("channel").into()),
            (Err(error), _) => Err(error.into()),
        };
        done.err().filter(|problem| {
            let error = sender.error(channel, nonce.as_deref(), problem.clone());
            out.push(
                channel
                    .map(|channel| named(&error, channel))
                    .unwrap_or(error),
            );
            problem.status().is_client_error()
        })
    }

    fn drain_ready(&mut self, sender: &mut Sender, out: &mut Out) {
        for _ in 0..JOINS_PER_ITERATION_MAX {
            match self.joining.poll(&mut Context::from_waker(Waker::noop())) {
                Some(attempt) => self.end_join(sender, *attempt, out),
                None => break,
            }
        }
        self.joining.start(sender);
        if let Some(me) = &mut self.me {
            out.extend(std::iter::from_fn(|| me.try_frame()).take(ME_FRAMES_PER_ITERATION_MAX));
        }
        self.unacked.retain_mut(|(channel, unacked)| {
            while let Some(receipt) = unacked.try_next() {
                out.push(named(&sender.respond(*channel, receipt, true), *channel));
            }
            !unacked.is_empty()
        });
        if self.unacked.is_empty() {
            self.unacked = Vec::new();
        }
    }

    /// Polls pages first, because each loop iteration drains joins and responses anyway.
    fn poll_change(&mut self, context: &mut Context<'_>) -> Poll<Change> {
        if let Some((channel, page)) = self.joined.poll_page(context) {
            return Poll::Ready(Change::Page(channel, page));
        }
        if let Some(attempt) = self.joining.poll(context) {
            return Poll::Ready(Change::Join(attempt));
        }
        for (channel, unacked) in &mut self.unacked {
            if let Poll::Ready(receipt) = unacked.poll_next(context) {
                return Poll::Ready(Change::SendResult(*channel, receipt));
            }
        }
        if let Some(Poll::Ready(frame)) = self.me.as_mut().map(|me| me.poll_frame(context)) {
            return Poll::Ready(Change::Me(frame));
        }
        if let Some(Poll::Ready(replies)) = self.marks.as_ref().map(|inbox| inbox.poll(context)) {
            return Poll::Ready(Change::Marks(replies));
        }
        pin!(self.joined.outlet.news())
            .poll(context)
            .map(|()| Change::Wakeup)
    }
}

impl Channels for Multiplex {
    const FRAMING: Framing = Framing::Named;
    type Change = Change;

    fn seat(&mut self, app: &App, outlet: &Arc<Outlet>) {
        self.joined.outlet = Arc::clone(outlet);
        if self.options.has_heartbeats {
            app.heartbeats.add(outlet);
        }
        if let Some(me) = self.me.as_ref().filter(|_| !self.options.has_joined_heads) {
            me.mailbox().skip_sent_heads(outlet);
        }
    }

    fn gather(&mut self, sender: &mut Sender, out: &mut Out) -> bool {
        self.joined.gather(sender, out)
    }

    fn flushed(&mut self, out: &mut Out) {
        *out = Out::new();
        self.joined.page_memory = None;
    }

    fn page_memory(&mut self) -> Option<&mut Permit> {
        self.joined.page_memory.as_deref_mut()
    }

    fn server(&self) -> Id {
        self.joined.server()
    }

    fn has_no_pending_sends(&self) -> bool {
        self.unacked.iter().all(|(_, unacked)| unacked.is_empty())
    }

    fn can_read_frame(&self, app: &App) -> bool {
        let sum = |of: fn(&Unacked<PendingPost>) -> usize| {
            self.unacked.iter().map(|(_, it)| of(it)).sum::<usize>()
        };
        let fits = sum(Unacked::len) < UNACKED_MAX && sum(Unacked::bytes) < UNACKED_BYTES_MAX;
        self.has_no_pending_sends() || fits && !app.node.commands().is_nearly_full()
    }

    fn delegate(&self) {
        if self.has_no_pending_sends() {
            self.joined.outlet.delegate();
        }
    }

    fn changed(&mut self, _: &mut Out) -> impl Future<Output = Change> + Send {
        poll_fn(|context| self.poll_change(context))
    }

    fn undelegate(&mut self) -> bool {
        self.joined.outlet.undelegate()
    }

    fn apply(&mut self, sender: &mut Sender, change: Change, out: &mut Out) -> Result<(), Close> {
        match change {
            Change::SendResult(channel, receipt) => {
                out.push(named(&sender.respond(channel, receipt, true), channel))
            }
            Change::Join(attempt) => self.end_join(sender, *attempt, out),
            Change::Page(channel, page) => self.joined.apply_page(&sender.app, channel, page, out),
            Change::Me(frame) => out.push(frame.ok_or(Close::MEMBERSHIPS_UNAVAILABLE)?),
            Change::Marks(replies) => {
                out.extend(replies.into_iter().map(|it| marks::encode(sender, it)));
            }
            Change::Wakeup => {
                out.extend(self.joined.outlet.take_readiness().map(frames::readiness))
            }
        }
        Ok(())
    }

    fn review(&mut self, sender: &Sender, out: &mut Out) {
        self.joined.review(sender, out);
        if let Some(me) = &self.me {
            me.review(sender.permit.caller());
        }
    }

    fn is_rich(&self) -> bool {
        true
    }

    fn parse(&self, text: &str) -> Parsed {
        request::parse_multiplexed(text)
    }

    fn take(&mut self, sender: &mut Sender, frame: Parsed, out: &mut Out) {
        let own_limit = frame.request.as_ref().ok().and_then(Request::own_limit);
        if let Some(problem) = self.respond(sender, frame, out) {
            sender.count_rejection(own_limit, &problem);
        }
    }

    fn refuse(
        &mut self,
        sender: &mut Sender,
        nonce: Option<String>,
        problem: Problem,
        out: &mut Out,
    ) {
        sender.count_idle_frame();
        out.push(sender.error(None, nonce.as_deref(), problem));
    }

    fn drain(&mut self, sender: &mut Sender, out: &mut Out) {
        // Reading may have exhausted the task's cooperative budget, and Tokio would then report ready
        // futures as pending.
        unconstrained(async { self.drain_ready(sender, out) }).now_or_never();
    }
}

/// Returns a channel's queue of unacknowledged sends, unless it is full.
fn queue_of<'a>(
    queues: &'a mut Vec<(Uuid, Unacked<PendingPost>)>,
    app: &App,
    channel: Uuid,
) -> Result<&'a mut Unacked<PendingPost>, Problem> {
    let index = queues
        .iter()
        .position(|(id, _)| *id == channel)
        .unwrap_or_else(|| {
            queues.push((channel, Unacked::new()));
            queues.len() - 1
        });
    let unacked = &mut queues[index].1;
    match unacked.len() < app.limits.socket_unacked_max {
        true => Ok(unacked),
        false => Err(too_many_sends(app)),
    }
}

fn too_many_sends(app: &App) -> Problem {
    let limit = app.limits.socket_unacked_max;
    let detail =
        format!("{limit} frames for this channel are awaiting a response; nothing was done.");
    Problem::new(Kind::TOO_MANY_SENDS, detail)
}
