//! The single-channel socket. A rich socket uses the `accord.v1` subprotocol; a plain one sends bare message
//! bodies.
//!
//! Invariants:
//! - Responses, including rejections, are sent in the order of the sends.
//! - At most `socket_unacked_max` sends are unacknowledged. Further sends wait in the TCP buffers.
//! - The socket closes when its subscription ends. A publish-only socket has none, so it checks the era before
//!   each write that names a `seq`, and closes when a write finds the channel deleted.

use std::pin::pin;
use std::sync::Arc;

use accord_raft::Channel;
use accord_raft::ChannelEra;
use accord_raft::PendingPost;
use accord_raft::Permit;
use uuid::Uuid;

use super::channels::Channels;
use super::channels::Out;
use super::sender::Sender;
use super::sender::Target;
use super::unacked::Receipt;
use super::unacked::Unacked;
use crate::access::rights::Id;
use crate::delivery::CatchUp;
use crate::delivery::Gap;
use crate::delivery::Outlet;
use crate::delivery::Page;
use crate::delivery::ReadResult;
use crate::delivery::Subscription;
use crate::delivery::consume_page;
use crate::delivery::encode::Framing;
use crate::delivery::websocket::FLUSH_BYTES_MAX;
use crate::ops::app::App;
use crate::protocol::close::Close;
use crate::protocol::problem::Problem;
use crate::protocol::request;
use crate::protocol::request::FrameError;
use crate::protocol::request::Parsed;
use crate::protocol::request::Request;

/// The channel of a single-channel socket.
pub struct Single {
    channel: Arc<Channel>,
    /// Whether the socket uses `accord.v1`. If not, each text frame is a message body.
    is_rich: bool,
    /// The subscription, or `None` on a publish-only socket.
    subscription: Option<Subscription>,
    /// The era in which a publish-only socket was opened. It is boxed to keep the other sockets small.
    publishing_era: Option<Box<ChannelEra>>,
    /// Whether a write has found the channel deleted.
    is_deleted: bool,
    catch_up: CatchUp,
    unacked: Unacked<PendingPost>,
}

pub enum Change {
    SendResult(Receipt),
    Page(Page),
    Wakeup,
    Deleted,
}

impl Single {
    pub fn new(
        channel: Arc<Channel>,
        era: ChannelEra,
        is_rich: bool,
        subscription: Option<Subscription>,
    ) -> Single {
        Single {
            channel,
            is_rich,
            publishing_era: subscription.is_none().then(|| Box::new(era)),
            is_deleted: false,
            subscription,
            catch_up: CatchUp::default(),
            unacked: Unacked::new(),
        }
    }

    /// Whether the request names a `seq` or a version that a recovery may have reused.
    fn is_outdated(&self, app: &App, request: &Request) -> bool {
        let names_seq = match request {
            Request::Send { extras, .. } => extras.as_ref().is_some_and(|it| it.thread.is_some()),
            other => matches!(other, Request::Change(_) | Request::Transact(_)),
        };
        let opened_in = self.publishing_era.as_deref();
        names_seq && opened_in.is_some_and(|era| *era != app.node.era(&self.channel))
    }

    fn respond(&mut self, sender: &Sender, receipt: Receipt, out: &mut Out) {
        self.is_deleted |= receipt
            .outcome
            .as_ref()
            .is_err_and(Problem::is_unknown_channel);
        out.push(sender.respond(Uuid::from_bytes(self.channel.id), receipt, self.is_rich));
    }
}

impl Channels for Single {
    const FRAMING: Framing = Framing::Bare;
    type Change = Change;

    fn seat(&mut self, _: &App, outlet: &Arc<Outlet>) {
        if let Some(subscription) = &mut self.subscription {
            subscription.seat(Arc::clone(outlet));
        }
    }

    fn gather(&mut self, sender: &mut Sender, out: &mut Out) -> bool {
        let Some(subscription) = &mut self.subscription else {
            return false;
        };
        subscription.read_events(out);
        if self.catch_up.is_reading() {
            return false;
        }
        // Send the last page before requesting the next one, which replaces its memory reservation.
        if self.catch_up.memory().is_some() && !out.is_empty() {
            return true;
        }
        let before = out.len();
        let reading = subscription.read(FLUSH_BYTES_MAX, out);
        let frames = out.len() - before;
        sender.app.counters.messages_out.add(frames as u64);
        match reading {
            ReadResult::Advanced(to) if to.precedes(subscription.head()) => return true,
            ReadResult::Advanced(_) | ReadResult::CaughtUp => {
                subscription.read_signals(|| sender.signal_window(), out);
            }
            ReadResult::Behind => {
                let share = sender.permit.share(self.channel.server);
                self.catch_up
                    .request_page(&sender.app.history, subscription, share);
            }
        }
        false
    }

    fn flushed(&mut self, out: &mut Out) {
        out.clear();
        self.catch_up.take_memory();
    }

    fn page_memory(&mut self) -> Option<&mut Permit> {
        self.catch_up.memory()
    }

    fn server(&self) -> Id {
        self.channel.server
    }

    fn has_no_pending_sends(&self) -> bool {
        self.unacked.is_empty()
    }

    /// Allows only one send at a time while memory is low, so that every client makes progress.
    fn can_read_frame(&self, app: &App) -> bool {
        let unacked = self.unacked.len();
        let has_room =
            || unacked < app.limits.socket_unacked_max && !app.node.commands().is_nearly_full();
        !self.is_deleted && (unacked == 0 || has_room())
    }

    fn delegate(&self) {
        if let Some(subscription) = &self.subscription
            && !self.catch_up.is_reading()
            && self.unacked.is_empty()
        {
            subscription.delegate();
        }
    }

    async fn changed(&mut self, out: &mut Out) -> Change {
        if self.is_deleted && self.unacked.is_empty() {
            return Change::Deleted;
        }
        let subscription = &mut self.subscription;
        // Pin the future here and borrow it. A future that is moved into another is stored twice, and every
        // idle socket would pay for that.
        let news = pin!(async move {
            match subscription {
                Some(subscription) => subscription.changed(out).await,
                None => std::future::pending().await,
            }
        });
        tokio::select! {
            biased;
            receipt = self.unacked.next() => Change::SendResult(receipt),
            page = self.catch_up.page() => Change::Page(page),
            () = news => Change::Wakeup,
        }
    }

    fn undelegate(&mut self) -> bool {
        self.subscription
            .as_mut()
            .is_some_and(Subscription::undelegate)
    }

    fn apply(&mut self, sender: &mut Sender, change: Change, out: &mut Out) -> Result<(), Close> {
        match (change, &mut self.subscription) {
            (Change::SendResult(receipt), _) => self.respond(sender, receipt, out),
            (Change::Page(page), Some(subscription)) => {
                let before = out.len();
                consume_page(subscription, *page?, |_, frame| out.push(frame))
                    .map_err(|gap| Problem::from(gap).close())?;
                sender
                    .app
                    .counters
                    .messages_out
                    .add((out.len() - before) as u64);
            }
            (Change::Deleted, _) => return Err(Close::NO_SUCH_CHANNEL),
            (Change::Page(_), None) | (Change::Wakeup, _) => {}
        }
        Ok(())
    }

    /// Updates presence only, since an anonymous reader may have authenticated. The session's permit already
    /// covers this channel.
    fn review(&mut self, sender: &Sender, _: &mut Out) {
        if let (Some(subscription), true) = (&mut self.subscription, self.is_rich) {
            sender.show(subscription);
        }
    }

    fn is_rich(&self) -> bool {
        self.is_rich
    }

    fn parse(&self, text: &str) -> Parsed {
        match self.is_rich {
            true => request::parse(text),
            false => Parsed {
                nonce: None,
                channel: None,
                request: Ok(Request::Send {
                    message: text.to_owned(),
                    reply_to: None,
                    extras: None,
                }),
            },
        }
    }

    fn take(&mut self, sender: &mut Sender, frame: Parsed, _: &mut Out) {
        let Parsed {
            mut nonce, request, ..
        } = frame;
        let target = Target {
            channel: &self.channel,
            may_write: sender.permit.may_write(),
        };
        let request = request
            .map_err(Problem::from)
            .and_then(|request| sender.check_conditions(&self.channel, request));
        let own_limit = request.as_ref().ok().and_then(Request::own_limit);
        let taken = match request {
            Ok(request) if self.is_outdated(&sender.app, &request) => Err(Gap::EraChanged.into()),
            Ok(Request::Send {
                message,
                reply_to,
                extras,
            }) => sender.send(
                target,
                &mut nonce,
                (&message, reply_to, extras),
                &mut self.unacked,
            ),
            Ok(Request::Change(change)) => {
                sender.change(target, &mut nonce, &change, &mut self.unacked)
            }
            Ok(Request::Transact(request)) => {
                sender.transact(target, &mut nonce, *request, &mut self.unacked)
            }
            Ok(Request::Signal(_)) if !sender.admit_signal() => Ok(()),
            Ok(Request::Signal(data)) => sender.signal(target, &data),
            Ok(Request::Typing) => sender.typing(target),
            Ok(_) => Err(FrameError::UnknownType.into()),
            Err(problem) => Err(problem),
        };
        if let Err(problem) = taken {
            sender.count_rejection(own_limit, &problem);
            self.unacked.refused(nonce, problem);
        }
    }

    fn refuse(
        &mut self,
        sender: &mut Sender,
        nonce: Option<String>,
        problem: Problem,
        _: &mut Out,
    ) {
        sender.count_idle_frame();
        self.unacked.refused(nonce, problem);
    }

    fn drain(&mut self, sender: &mut Sender, out: &mut Out) {
        while let Some(receipt) = self.unacked.try_next() {
            self.respond(sender, receipt, out);
        }
    }
}
