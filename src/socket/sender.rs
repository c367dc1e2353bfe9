//! Checks a socket client's frames against its rights and rate limits, and builds the responses.

use std::sync::Arc;

use accord_raft::Channel;
use accord_raft::PendingPost;
use accord_raft::WriteError;
use accord_raft::machine::directory::STATE_LEVEL;
use accord_raft::names::Username;
use bytes::Bytes;
use tokio::time::Instant;
use uuid::Uuid;

use super::unacked::Receipt;
use super::unacked::Unacked;
use super::unacked::Written;
use crate::access::Permit;
use crate::access::Refusal;
use crate::access::rates::Bucket;
use crate::access::rates::LimitedAction;
use crate::access::rights::Scope;
use crate::config::rights::Right;
use crate::delivery::Subscription;
use crate::delivery::signals::SignalWindow;
use crate::ops::app::App;
use crate::ops::change;
use crate::ops::change::Actor;
use crate::ops::post;
use crate::ops::post::NewMessage;
use crate::ops::post::Sent;
use crate::ops::{signal, state};
use crate::parse::fields::Action;
use crate::parse::fields::ChangeRequest;
use crate::parse::fields::PostExtras;
use crate::parse::restriction::Restriction;
use crate::parse::transaction::TransactionRequest;
use crate::protocol::era;
use crate::protocol::frames;
use crate::protocol::frames::SentChange;
use crate::protocol::problem::Problem;
use crate::protocol::problem::RetryAdvice;
use crate::protocol::request::OwnLimit;
use crate::protocol::request::Request;

/// The maximum number of typing events per second that one socket can broadcast.
const TYPING_PER_SECOND_MAX: u32 = 10;
/// The maximum number of signals per second that one socket can send, even if rate limits are disabled.
const SIGNALS_PER_SECOND_MAX: u32 = 60;
/// The rate limit for a socket's frames that post no message: pings, typing events and rejected frames. It
/// applies only if rate limits are enabled. A client that exceeds it is ignoring errors, so its socket is
/// closed.
const IDLE_FRAMES_PER_SECOND: u32 = 50;
const IDLE_FRAMES_BURST: u32 = 200;

/// The identity, rights and rate limits of a socket's client.
pub struct Sender {
    pub app: Arc<App>,
    pub username: Username,
    pub permit: Permit,
    /// Whether the client has exceeded the limit on frames that post no message.
    pub is_rate_limited: bool,
    /// The id in the socket's `hello`.
    pub session: Uuid,
    /// Allocated on first use, because most sockets have no typing events or signals.
    ephemeral: Option<Box<EphemeralLimits>>,
    idle_frames: Bucket,
}

struct EphemeralLimits {
    typing: Bucket,
    sent_signals: Bucket,
    received_signals: SignalWindow,
}

/// The channel that a frame addresses.
#[derive(Clone, Copy)]
pub struct Target<'a> {
    pub channel: &'a Arc<Channel>,
    /// Whether the client had write access at the permit's last review.
    pub may_write: bool,
}

pub fn scope_of(channel: &Channel) -> Scope {
    Scope::Channel(channel.server, channel.id)
}

impl Sender {
    pub fn new(app: Arc<App>, username: Username, permit: Permit) -> Sender {
        let now = Instant::now();
        Sender {
            app,
            username,
            permit,
            is_rate_limited: false,
            session: Uuid::now_v7(),
            ephemeral: None,
            idle_frames: Bucket::new(IDLE_FRAMES_PER_SECOND, IDLE_FRAMES_BURST, now),
        }
    }

    fn ephemeral(&mut self) -> &mut EphemeralLimits {
        let bucket = |rate| Bucket::new(rate, rate, Instant::now());
        self.ephemeral.get_or_insert_with(|| {
            Box::new(EphemeralLimits {
                typing: bucket(TYPING_PER_SECOND_MAX),
                sent_signals: bucket(SIGNALS_PER_SECOND_MAX),
                received_signals: SignalWindow::of_socket(self.session),
            })
        })
    }

    pub fn signal_window(&mut self) -> &mut SignalWindow {
        &mut self.ephemeral().received_signals
    }

    /// See [`SignalWindow::start_ping`].
    pub fn start_signal_ping(&mut self) -> bool {
        self.ephemeral
            .as_mut()
            .is_some_and(|it| it.received_signals.start_ping())
    }

    /// Counts a ping or a pong as idle, unless the node has asked for it to pace signals.
    pub fn count_ping_or_pong(&mut self) {
        if !self
            .ephemeral
            .as_mut()
            .is_some_and(|it| it.received_signals.confirm())
        {
            self.count_idle_frame();
        }
    }

    /// Returns the write inside a [`Request::Conditional`], if it names this socket's user and the current era.
    pub fn check_conditions(
        &self,
        channel: &Channel,
        request: Request,
    ) -> Result<Request, Problem> {
        let Request::Conditional(request, conditions) = request else {
            return Ok(request);
        };
        for given in conditions {
            if given.restriction == Restriction::Era {
                era::check(&self.app.node, channel, given.value.as_str())?;
            } else if given.value != self.username.as_str() {
                return Err(Problem::bad_request(given.refusal()));
            }
        }
        Ok(*request)
    }

    /// Checks, validates and submits a message, and moves its nonce to `unacked`.
    pub fn send(
        &self,
        target: Target<'_>,
        nonce: &mut Option<String>,
        (text, reply_to, extras): (&str, Option<Uuid>, Option<Box<PostExtras>>),
        unacked: &mut Unacked<PendingPost>,
    ) -> Result<(), Problem> {
        self.app.counters.messages_in.one();
        self.admit(target, "send", LimitedAction::Message)?;
        let message = NewMessage {
            username: &self.username,
            text,
            key: nonce.as_deref(),
            reply_to,
            extras,
        };
        let scope = scope_of(target.channel);
        let mut draft = post::draft(&self.app, self.permit.caller(), scope, message)
            .map_err(|problem| problem.audited(&self.app.access, &self.permit, "send", scope))?;
        crate::ops::calls::assign(&self.app, self.permit.caller(), target.channel, &mut draft)?;
        let sent = Sent::of(&draft);
        unacked.waiting(
            nonce.take(),
            sent,
            self.app.node.post(target.channel, draft),
        );
        Ok(())
    }

    /// Like [`Sender::send`], for a change.
    pub fn change(
        &self,
        target: Target<'_>,
        nonce: &mut Option<String>,
        request: &ChangeRequest,
        unacked: &mut Unacked<PendingPost>,
    ) -> Result<(), Problem> {
        let (what, act, index) = match request.action {
            Action::Edit { .. } => ("edit", LimitedAction::Message, None),
            Action::Delete => ("delete", LimitedAction::Message, None),
            Action::React { .. } => ("react", LimitedAction::Message, None),
            Action::Append { index, .. } => ("append", LimitedAction::Append, Some(index)),
        };
        self.admit(target, what, act)?;
        let actor = self.actor(target);
        let socket = Some(change::Socket {
            // The second half of a version 7 id is random.
            id: self.session.as_u64_pair().1,
            is_pipelined: !unacked.is_empty(),
        });
        let pending = change::submit(
            &self.app,
            target.channel,
            actor,
            nonce.as_deref(),
            request,
            socket,
        )
        .map_err(|problem| problem.audited(&self.app.access, &self.permit, what, actor.scope))?;
        let sent = SentChange {
            seq: request.seq,
            index,
            is_edit: matches!(request.action, Action::Edit { .. }),
        };
        unacked.changing(nonce.take(), request.action.text_bytes(), sent, pending);
        Ok(())
    }

    /// Like [`Sender::send`], for a transaction.
    pub fn transact(
        &self,
        target: Target<'_>,
        nonce: &mut Option<String>,
        request: TransactionRequest,
        unacked: &mut Unacked<PendingPost>,
    ) -> Result<(), Problem> {
        self.admit(target, "transact", LimitedAction::Message)?;
        let (actor, bytes) = (self.actor(target), request.text_bytes());
        let key = (nonce.as_deref(), RetryAdvice::of_nonce(nonce.as_deref()));
        let pending =
            state::submit(&self.app, target.channel, actor, key, request).map_err(|problem| {
                problem.audited(&self.app.access, &self.permit, "transact", actor.scope)
            })?;
        unacked.transacting(nonce.take(), bytes, Box::pin(pending));
        Ok(())
    }

    /// Charges a signal to the rate limits. Returns false if it must be dropped, without a response.
    pub fn admit_signal(&mut self) -> bool {
        let is_admitted = self.ephemeral().sent_signals.try_acquire(Instant::now())
            && self.count(LimitedAction::Signal).is_ok();
        if !is_admitted {
            self.app.counters.ephemeral_dropped.one();
        }
        is_admitted
    }

    /// Sends a signal that [`Sender::admit_signal`] has admitted.
    pub fn signal(&self, target: Target<'_>, data: &str) -> Result<(), Problem> {
        let allowed = self.check_write_access(target);
        allowed.map_err(|refusal| self.refuse("signal", scope_of(target.channel), refusal))?;
        if self.app.node.feature_level() < STATE_LEVEL {
            let error = WriteError::LevelTooLow {
                needed: STATE_LEVEL,
            };
            return Err(Problem::of_write(error, RetryAdvice::Idempotent));
        }
        signal::send(
            &self.app,
            target.channel,
            &self.username,
            Some(self.session),
            data,
        )
    }

    fn actor(&self, target: Target<'_>) -> Actor<'_> {
        Actor {
            caller: self.permit.caller(),
            scope: scope_of(target.channel),
            username: Some(&self.username),
        }
    }

    /// Checks the write right, and charges the rate limit.
    fn admit(&self, target: Target<'_>, what: &str, act: LimitedAction) -> Result<(), Problem> {
        let allowed = self
            .check_write_access(target)
            .and_then(|()| self.count(act));
        allowed.map_err(|refusal| self.refuse(what, scope_of(target.channel), refusal))
    }

    /// Encodes the `ack` or `error` frame for a send. `accepts_hints` is true only for rich sockets.
    pub fn respond(&self, channel: Uuid, receipt: Receipt, accepts_hints: bool) -> Bytes {
        let nonce = receipt.nonce.as_deref();
        let (position, sent) = match receipt.outcome {
            Ok(Written::Post(position, sent)) => (position, sent),
            Ok(Written::Change(changed, sent)) => return frames::change_ack(nonce, sent, &changed),
            Ok(Written::Transaction(committed)) => {
                return frames::transaction_ack(nonce, |out| {
                    committed.write_fields(&self.app, out)
                });
            }
            Err(problem) => return self.error(Some(channel), nonce, problem),
        };
        self.app.counters.acks.one();
        let hint = (accepts_hints && !sent.calls_agent)
            .then(|| self.app.agents.hint(sent.message.as_str()))
            .flatten();
        sent.acknowledge(&position, &self.username, &self.app.hub.names, |view| {
            frames::ack(nonce, view, hint.as_deref())
        })
    }

    pub fn error(&self, channel: Option<Uuid>, nonce: Option<&str>, problem: Problem) -> Bytes {
        self.app.counters.errors.one();
        frames::error(nonce, &problem.with_diagnosis(&self.app.node, channel))
    }

    pub fn typing(&mut self, target: Target<'_>) -> Result<(), Problem> {
        let allowed = self.check_write_access(target);
        allowed.map_err(|refusal| self.refuse("typing", scope_of(target.channel), refusal))?;
        self.count_idle_frame();
        if self.ephemeral().typing.try_acquire(Instant::now())
            && self.count(LimitedAction::Typing).is_ok()
        {
            self.app
                .node
                .broadcast(target.channel, frames::typing(self.username.as_str()));
        } else {
            self.app.counters.ephemeral_dropped.one();
        }
        Ok(())
    }

    /// Marks the user as present in the channel, if the name can be trusted.
    pub fn show(&self, subscription: &mut Subscription) {
        if self.permit.is_visible() {
            subscription.show(&self.username);
        }
    }

    /// Counts a rejected frame. A rejected append is idle only beyond the append limit, and never if that limit or
    /// another one was the reason: a writer has many appends in flight when it learns of the first rejection.
    /// A rejected signal is never idle.
    pub fn count_rejection(&mut self, own_limit: Option<OwnLimit>, problem: &Problem) {
        let is_idle = match own_limit {
            None => true,
            Some(OwnLimit::Append) => {
                !problem.is_transient() && self.count(LimitedAction::Append).is_err()
            }
            Some(OwnLimit::Signal) => false,
        };
        if is_idle {
            self.count_idle_frame();
        }
    }

    pub fn count_idle_frame(&mut self) {
        self.is_rate_limited |=
            self.app.access.has_rate_limits() && !self.idle_frames.try_acquire(Instant::now());
    }

    pub fn refuse(&self, what: &str, scope: Scope, refusal: Refusal) -> Problem {
        Problem::from(refusal).audited(&self.app.access, &self.permit, what, scope)
    }

    fn check_write_access(&self, target: Target<'_>) -> Result<(), Refusal> {
        match target.may_write {
            true => Ok(()),
            false => {
                self.permit
                    .caller()
                    .check(&self.app.access, Right::Write, scope_of(target.channel))
            }
        }
    }

    fn count(&self, act: LimitedAction) -> Result<(), Refusal> {
        self.permit.caller().count(&self.app.access, act)
    }
}
