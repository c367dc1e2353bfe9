//! An established connection: a single task that reads, writes and runs the timers for one socket.
//!
//! Reading and writing share a task, so that immediate responses to the requests of one read go out in one
//! write, without another wake-up. Each wake-up drains the queue and never waits for more frames. However,
//! the task first yields once, so that frames from other runnable tasks join the same write. (Measured with
//! 64 callers of one call each: 1.0 µs of CPU per call instead of 8.5, and no cost with one caller.)
//!
//! While the task sleeps, an isolated frame bypasses it and is written directly (`Mailbox::enqueue`,
//! `Mailbox::answer`).

use std::collections::VecDeque;
use std::io::{self, IoSlice};
use std::panic::AssertUnwindSafe;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use accord_runtime as edge;
use bytes::{Buf, Bytes, BytesMut};
use futures_util::FutureExt;
use tokio::io::{AsyncReadExt, AsyncWrite};
use tokio::time::Instant;
use tokio::time::Sleep;

use super::call::CallResult;
use super::credit::Receipts;
use super::fragments::Fragments;
use super::frame::{self, Frame, FrameError, FrameType};
use super::hello::{Reason, Refusal};
use super::liveness::{Liveness, decode_nodes};
use super::mailbox::{Mailbox, MailboxStatus, PollResult, Progress, Waiter};
use super::peer::PeerState;
use super::reply::{Reply, read_answer};
use super::send_queue::{Chunk, Written};
use super::{NodeId, Shared, Stream};

/// The size of a read buffer. Bodies are slices of the buffer, so retaining one retains all of it.
const READ_BYTES: usize = 64 << 10;
/// The minimum free buffer space that is worth a read system call.
const READ_BYTES_MIN: usize = 8 << 10;
/// The maximum number of slices in a vectored write. Linux allows 1,024, but most writes need only a few.
const SLICES_MAX: usize = 64;
/// The number of read and write rounds after which the task yields.
const ROUNDS_MAX: usize = 32;

/// The direction of a connection.
pub(super) enum Role {
    /// Outgoing: sends requests and receives responses.
    Dialled(Arc<PeerState>),
    /// Incoming from this peer: receives requests and sends responses.
    Accepted(NodeId),
}

/// The reason that a link ended.
#[derive(Debug, thiserror::Error)]
pub(super) enum CloseReason {
    #[error("closed by this node")]
    Closed,
    #[error("the other end closed the connection")]
    HungUp,
    #[error("the connection broke: {0}")]
    Broken(#[from] io::Error),
    #[error("timed out waiting for data from the other end")]
    Silent,
    #[error("{0}")]
    BadFrame(#[from] FrameError),
    #[error("the other end does not read the responses to its requests")]
    Overflowed,
    #[error("this node panicked while handling a frame")]
    Panicked,
}

impl CloseReason {
    /// Returns a refusal if the link ended because the peer violated the protocol.
    pub(super) fn refusal(&self) -> Option<Refusal> {
        let reason = match self {
            Self::BadFrame(FrameError::Oversize(_)) => Reason::OversizeFrame,
            Self::BadFrame(_) => Reason::BadFrame,
            Self::Closed
            | Self::HungUp
            | Self::Broken(_)
            | Self::Silent
            | Self::Overflowed
            | Self::Panicked => return None,
        };
        Some(Refusal::new(reason, self.to_string()))
    }
}

/// A future that runs a connection until it ends. Dropping it fails every pending call in the mailbox.
pub(super) struct Link {
    shared: Arc<Shared>,
    role: Role,
    mailbox: Arc<Mailbox>,
    stream: Stream,
    input: BytesMut,
    fragments: Fragments,
    /// `None` without flow control.
    receipts: Option<Receipts>,
    /// The responses from one read, and scratch space for their waiters.
    answers: Vec<(u64, CallResult)>,
    found: Vec<(Waiter, CallResult)>,
    /// Whether reading is paused because too many responses are queued (backpressure).
    is_paused: bool,
    output: VecDeque<Chunk>,
    written: Written,
    /// The version of the sightings last sent to the peer.
    sent_version: Option<u64>,
    liveness: Liveness,
    heard_at: Instant,
    timer: Pin<Box<Sleep>>,
    timer_fired: bool,
    /// Whether the task has yielded since its last wake-up.
    has_yielded: bool,
}

impl Link {
    pub(super) fn new(
        shared: Arc<Shared>,
        role: Role,
        mailbox: Arc<Mailbox>,
        stream: Stream,
    ) -> Self {
        let now = Instant::now();
        let timing = &shared.config.timing;
        let liveness = match role {
            Role::Dialled(_) => Liveness::of_caller(timing, shared.config.beat, now),
            Role::Accepted(_) => Liveness::of_callee(timing, shared.config.beat, now),
        };
        let writer = match &stream {
            Stream::Plain(tcp) => edge::duplicate_socket(tcp),
            Stream::Encrypted(_) => None,
        };
        mailbox.set_writer(writer);
        let receipts = mailbox.has_flow_control().then(|| Receipts::new(now));
        let timer = Box::pin(tokio::time::sleep_until(liveness.due()));
        Self {
            shared,
            role,
            mailbox,
            stream,
            input: BytesMut::with_capacity(READ_BYTES),
            fragments: Fragments::default(),
            receipts,
            answers: Vec::new(),
            found: Vec::new(),
            is_paused: false,
            output: VecDeque::new(),
            written: Written::default(),
            sent_version: None,
            liveness,
            heard_at: now,
            timer,
            timer_fired: false,
            has_yielded: false,
        }
    }

    /// Runs the link until it ends. A panic closes only this connection, so that a peer's input cannot kill
    /// the dial task or the process.
    pub(super) async fn ended(self) -> CloseReason {
        let caught = AssertUnwindSafe(self).catch_unwind();
        caught.await.unwrap_or(CloseReason::Panicked)
    }

    /// Runs one round of reads, writes and timers. Returns false if the task can sleep.
    fn round(&mut self, context: &mut Context<'_>) -> Result<bool, CloseReason> {
        let now = Instant::now();
        let has_read = self.read(context, now)?;
        let polled = self.poll_outgoing(context, now);
        match polled.status {
            MailboxStatus::Open => {}
            MailboxStatus::Closed => return Err(self.flush_remaining(context, now)),
            MailboxStatus::Overflowed => return Err(CloseReason::Overflowed),
        }
        let must_pause = polled.must_pause_reading && self.is_incoming();
        let was_paused = std::mem::replace(&mut self.is_paused, must_pause);
        let has_written = self.write(context, now)?;
        let has_ticked = self.tick(context, now, polled.due)?;
        Ok(has_read || has_written || has_ticked || (was_paused && !must_pause))
    }

    fn is_incoming(&self) -> bool {
        matches!(self.role, Role::Accepted(_))
    }

    fn read(&mut self, context: &mut Context<'_>, now: Instant) -> Result<bool, CloseReason> {
        if self.is_paused {
            return Ok(false);
        }
        if self.input.capacity() - self.input.len() < READ_BYTES_MIN {
            self.input
                .reserve(frame::missing_bytes(&self.input).max(READ_BYTES));
        }
        let bytes = match pin!(self.stream.read_buf(&mut self.input)).poll(context) {
            Poll::Pending => return Ok(false),
            Poll::Ready(bytes) => bytes?,
        };
        if bytes == 0 {
            return Err(CloseReason::HungUp);
        }
        self.liveness.received(now);
        self.heard_at = now;
        self.shared.counters.bytes_in.add(bytes);
        if let Some(receipts) = &mut self.receipts {
            receipts.read(bytes);
        }
        self.dispatch_frames(now)?;
        Ok(true)
    }

    /// Dispatches every complete frame in the read buffer.
    fn dispatch_frames(&mut self, now: Instant) -> Result<(), CloseReason> {
        let mut frames = 0;
        while let Some(frame) = frame::decode(&mut self.input)? {
            if frames == 0 && self.is_incoming() {
                self.mailbox.stay_awake();
            }
            frames += 1;
            self.handle(frame, now)?;
        }
        if !self.answers.is_empty() {
            self.mailbox.complete(&mut self.answers, &mut self.found);
        }
        self.shared.counters.frames_in.add(frames);
        Ok(())
    }

    fn handle(&mut self, Frame { header, body }: Frame, now: Instant) -> Result<(), FrameError> {
        match (&self.role, header.frame_type) {
            (Role::Accepted(from), FrameType::Request) => {
                let body = self.fragments.complete(header.id, body)?;
                let reply = Reply::over(Arc::clone(&self.mailbox), header.id, header.tag);
                self.shared.service.request(*from, header.tag, body, reply);
            }
            (Role::Dialled(_), FrameType::Answer) => {
                let body = self.fragments.complete(header.id, body)?;
                self.answers
                    .push((header.id, read_answer(header.tag, body)));
            }
            // Both connections of a pair carry the same list. Using only one keeps updates in order.
            (Role::Dialled(peer), FrameType::Ping) => {
                let sees = decode_nodes(&body).ok_or(FrameError::BadPing)?;
                if peer.said(sees) {
                    self.shared.alive_changed();
                }
            }
            (Role::Accepted(_), FrameType::Ping) => {}
            (_, FrameType::Credit) => self.mailbox.granted(header.id, now)?,
            (role, FrameType::Fragment) if self.receipts.is_some() => {
                self.fragments.add(header.id, &body)?;
                if let Role::Dialled(_) = role {
                    self.mailbox.extend_deadline(header.id, now);
                }
            }
            (Role::Accepted(_), FrameType::Answer)
            | (Role::Dialled(_), FrameType::Request)
            | (_, FrameType::Fragment) => {
                return Err(FrameError::Misplaced);
            }
        }
        Ok(())
    }

    fn poll_outgoing(&mut self, context: &Context<'_>, now: Instant) -> PollResult {
        // Queue no credit behind unwritten output, where it would pile up. Credit is cumulative.
        let mut receipts = self.receipts.as_mut().filter(|_| self.output.is_empty());
        let receipt = receipts.as_mut().and_then(|it| it.take_due(now));
        let held_until = receipts.and_then(|it| it.held_until());
        let due = self.liveness.due();
        let progress = Progress {
            receipt,
            ping: self.ping(now),
            written: std::mem::take(&mut self.written),
            heard_at: self.heard_at,
            due: held_until.map_or(due, |it| it.min(due)),
        };
        let polled = self
            .mailbox
            .poll_outgoing(&mut self.output, progress, now, context.waker());
        self.count(polled.written_directly);
        polled
    }

    /// Returns a ping body if a ping is due or the sightings changed. Skips it while output is pending.
    fn ping(&mut self, now: Instant) -> Option<Bytes> {
        let version = Some(self.shared.sightings.version());
        if !self.output.is_empty()
            || (self.sent_version == version && !self.liveness.must_ping(now))
        {
            return None;
        }
        self.sent_version = version;
        Some(self.shared.sightings.ping_body())
    }

    fn write(&mut self, context: &mut Context<'_>, now: Instant) -> Result<bool, CloseReason> {
        let bytes = match self.poll_write(context) {
            Poll::Pending => return Ok(false),
            Poll::Ready(bytes) => bytes?,
        };
        if bytes == 0 {
            return Ok(false);
        }
        self.liveness.sent(now);
        if self.is_paused {
            // Reading is paused, so a successful write counts as proof that the peer is alive.
            self.liveness.received(now);
        }
        self.advance(bytes);
        Ok(true)
    }

    /// Writes pending output and returns the byte count. Without output, flushes and returns 0.
    fn poll_write(&mut self, context: &mut Context<'_>) -> Poll<io::Result<usize>> {
        let stream = Pin::new(&mut self.stream);
        let bytes = match self.output.len() {
            0 => return stream.poll_flush(context).map_ok(|()| 0),
            1 => ready!(stream.poll_write(context, &self.output[0].bytes))?,
            _ => {
                let mut slices = [IoSlice::new(&[]); SLICES_MAX];
                for (slice, chunk) in slices.iter_mut().zip(&self.output) {
                    *slice = IoSlice::new(&chunk.bytes);
                }
                let count = self.output.len().min(SLICES_MAX);
                ready!(stream.poll_write_vectored(context, &slices[..count]))?
            }
        };
        Poll::Ready(if bytes == 0 {
            Err(io::ErrorKind::WriteZero.into())
        } else {
            Ok(bytes)
        })
    }

    fn advance(&mut self, bytes: usize) {
        let mut left = bytes;
        let mut frames = 0;
        while let Some(chunk) = self
            .output
            .front_mut()
            .filter(|chunk| chunk.bytes.len() <= left)
        {
            left -= chunk.bytes.len();
            frames += chunk.frames;
            self.output.pop_front();
        }
        if let Some(chunk) = self.output.front_mut() {
            chunk.bytes.advance(left);
        }
        self.written.bytes += bytes;
        self.written.frames += frames;
        self.count(Written { bytes, frames });
    }

    fn count(&self, written: Written) {
        self.shared.counters.bytes_out.add(written.bytes);
        self.shared.counters.frames_out.add(written.frames);
    }

    fn tick(
        &mut self,
        context: &mut Context<'_>,
        now: Instant,
        due: Instant,
    ) -> Result<bool, CloseReason> {
        if self.timer_fired || due < self.timer.deadline() {
            self.timer.as_mut().reset(due);
            self.timer_fired = false;
        }
        if self.timer.as_mut().poll(context).is_pending() {
            return Ok(false);
        }
        self.timer_fired = true;
        self.mailbox.expire(now);
        if self.liveness.is_silent(now) {
            Err(CloseReason::Silent)
        } else {
            Ok(true)
        }
    }

    /// Writes the frames queued before the mailbox closed, as far as possible without blocking.
    fn flush_remaining(&mut self, context: &mut Context<'_>, now: Instant) -> CloseReason {
        while matches!(self.write(context, now), Ok(true)) {
            if self.output.is_empty() {
                self.poll_outgoing(context, now);
            }
        }
        CloseReason::Closed
    }
}

impl Future for Link {
    type Output = CloseReason;

    fn poll(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<CloseReason> {
        let link = self.get_mut();
        if !std::mem::replace(&mut link.has_yielded, true) {
            context.waker().wake_by_ref();
            return Poll::Pending;
        }
        for _ in 0..ROUNDS_MAX {
            match link.round(context) {
                Ok(true) => {}
                Ok(false) => {
                    link.has_yielded = false;
                    return Poll::Pending;
                }
                Err(end) => return Poll::Ready(end),
            }
        }
        context.waker().wake_by_ref();
        Poll::Pending
    }
}

impl Drop for Link {
    fn drop(&mut self) {
        let written_directly = self.mailbox.shut_down();
        self.count(written_directly);
    }
}
