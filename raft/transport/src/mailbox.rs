//! The state that a connection shares with its users: the outgoing queue and the pending calls.
//!
//! Callers and responders queue frames, and the link task writes them. While that task sleeps, they may write
//! directly. One lock guards all state, so frames are queued in call order. It is held for at most one system
//! call. A mailbox lives as long as its connection: it never reopens, and shutting it down fails every
//! pending call.

use std::collections::VecDeque;
use std::fmt;
use std::io::Write as _;
use std::net;
use std::sync::Mutex;
use std::task::Waker;
use std::time::Duration;

use accord_runtime::lock::lock;
use accord_runtime::vital;
use bytes::Bytes;
use tokio::sync::oneshot;
use tokio::time::Instant;

use super::call::{self, CallError, CallResult, ResponseFuture};
use super::calls::PendingCalls;
use super::frame::{BODY_BYTES_MAX, FrameError, FrameType, Header, URGENT};
use super::outgoing::{LinkLoad, Outgoing};
use super::scheduler::{QueuedFrame, Traffic};
use super::send_queue::{Chunk, Written};

pub use super::calls::CALLS_MAX;

/// The receiver of a call's result.
pub(super) enum Waiter {
    Caller(oneshot::Sender<CallResult>),
    /// A callback that runs on the link task, so it must be quick.
    Callback(Box<dyn FnOnce(CallResult) + Send>),
}

impl Waiter {
    /// Delivers the result. Must not run under a lock, since a callback may make calls.
    fn complete(self, answer: CallResult) {
        match self {
            // The caller may have dropped its future.
            Waiter::Caller(caller) => drop(caller.send(answer)),
            // Vital: replication waits for this callback, and for the others that a panic would drop.
            Waiter::Callback(callback) => vital::run("answers", || callback(answer)),
        }
    }
}

/// A call that was not sent, with the waiter that has not yet received the error.
pub struct Unsent {
    error: CallError,
    waiter: Waiter,
}

impl Unsent {
    pub(super) fn new(error: CallError, waiter: Waiter) -> Self {
        Self { error, waiter }
    }

    /// Delivers the error to the waiter. Must not run under a lock.
    pub fn deliver_error(self) {
        self.waiter.complete(Err(self.error));
    }
}

impl fmt::Debug for Waiter {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("Waiter")
    }
}

/// The gap below which frames count as a burst. The link task sends a burst in one write.
const BURST_GAP: Duration = Duration::from_micros(50);
/// The number of consecutive isolated frames that enables direct writes.
const ISOLATED_FRAMES_MIN: u32 = 2;

/// The size above which a response gets its own flow, so that it does not delay append responses.
const SMALL_ANSWER_BYTES_MAX: usize = 16 << 10;
/// The maximum queueing time of a large response. It is then dropped, since reads time out after five
/// seconds.
const ANSWER_WAIT_MAX: Duration = Duration::from_secs(4);
/// The time that a call waits for the next fragment of its response. Timing out sooner would only cause a
/// resend.
const FRAGMENT_WAIT_MAX: Duration = Duration::from_secs(5);

#[derive(Debug)]
pub(super) struct Mailbox(Mutex<MailboxState>);

#[derive(Debug)]
struct MailboxState {
    status: MailboxStatus,
    outgoing: Outgoing,
    calls: PendingCalls<Waiter>,
    /// The link task's waker, taken when the task is woken.
    waker: Option<Waker>,
    /// Whether the link task has nothing to write, so that the next frame must wake it.
    asleep: bool,
    /// The time of the link task's next timer. An earlier deadline must wake it.
    armed: Instant,
    /// A socket handle for direct writes while the link task sleeps. Writing is faster than waking the task.
    writer: Option<net::TcpStream>,
    /// The amount written directly since the link task last polled.
    written_directly: Written,
    /// The time at which the last frame was queued.
    pushed_at: Instant,
    /// The number of consecutive frames that were not part of a burst.
    isolated_frames: u32,
    /// The time of the last input from the peer.
    heard_at: Instant,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum MailboxStatus {
    Open,
    Closed,
    /// The peer sends requests but does not read the responses.
    Overflowed,
}

/// The link task's input to [`Mailbox::poll_outgoing`].
pub(super) struct Progress {
    pub(super) written: Written,
    pub(super) ping: Option<Bytes>,
    /// The total of a credit frame to send.
    pub(super) receipt: Option<u64>,
    pub(super) heard_at: Instant,
    /// The latest time at which the task will poll again.
    pub(super) due: Instant,
}

/// The result of [`Mailbox::poll_outgoing`].
pub(super) struct PollResult {
    /// The amount written directly, bypassing the link task.
    pub(super) written_directly: Written,
    pub(super) status: MailboxStatus,
    pub(super) must_pause_reading: bool,
    /// The time at which to poll again unless woken earlier.
    pub(super) due: Instant,
}

impl Mailbox {
    pub(super) fn new(has_flow_control: bool, queue_bytes_max: usize) -> Self {
        Self(Mutex::new(MailboxState {
            status: MailboxStatus::Open,
            outgoing: Outgoing::new(has_flow_control, queue_bytes_max),
            calls: PendingCalls::default(),
            waker: None,
            asleep: false,
            armed: Instant::now(),
            writer: None,
            written_directly: Written::default(),
            pushed_at: Instant::now(),
            isolated_frames: 0,
            heard_at: Instant::now(),
        }))
    }

    /// Enables direct writes that bypass the link task, if `writer` is set.
    pub(super) fn set_writer(&self, writer: Option<net::TcpStream>) {
        lock(&self.0).writer = writer;
    }

    pub(super) fn call(
        &self,
        traffic: Traffic,
        kind: u8,
        parts: &[Bytes],
        deadline: Duration,
    ) -> ResponseFuture {
        let (caller, answer) = oneshot::channel();
        match self.enqueue(traffic, kind, parts, deadline, Waiter::Caller(caller)) {
            Ok(()) => ResponseFuture::waiting(answer),
            Err(unsent) => ResponseFuture::failed(unsent.error),
        }
    }

    /// Queues a request whose result goes to `waiter`. On failure, returns `waiter` with the error.
    pub(super) fn enqueue(
        &self,
        traffic: Traffic,
        kind: u8,
        parts: &[Bytes],
        deadline: Duration,
        waiter: Waiter,
    ) -> Result<(), Unsent> {
        let body_bytes = parts.iter().map(Bytes::len).sum();
        if body_bytes > BODY_BYTES_MAX {
            let why = format!("a request of {body_bytes} bytes is larger than {BODY_BYTES_MAX}");
            return Err(Unsent::new(CallError::Refused(why), waiter));
        }
        let now = Instant::now();
        // Use one year if the deadline overflows the clock.
        let deadline = now
            .checked_add(deadline)
            .unwrap_or(now + Duration::from_secs(365 * 86_400));
        let mut state = lock(&self.0);
        if state.status != MailboxStatus::Open {
            return Err(Unsent::new(CallError::Down, waiter));
        }
        let is_urgent = kind & URGENT != 0;
        if !state.has_capacity(traffic, body_bytes, is_urgent) {
            return Err(Unsent::new(CallError::Full, waiter));
        }
        let id = match state.calls.insert(waiter, deadline) {
            Ok(id) => id,
            Err(waiter) => return Err(Unsent::new(CallError::Full, waiter)),
        };
        let header = Header {
            frame_type: FrameType::Request,
            id,
            tag: kind,
        };
        let must_write = state.push(traffic, header, parts, is_urgent, now);
        let waker = if must_write || deadline < state.armed {
            state.take_waker()
        } else {
            None
        };
        drop(state);
        wake(waker);
        Ok(())
    }

    /// Queues a response of at most `BODY_BYTES_MAX` bytes. Does nothing if the mailbox is closed.
    ///
    /// If the response does not fit in the queue, sends the status `LOST` instead, since closing the link
    /// would fail unrelated calls.
    pub(super) fn answer(&self, id: u64, status: u8, parts: &[Bytes], is_urgent: bool) {
        let header = |tag| Header {
            frame_type: FrameType::Answer,
            id,
            tag,
        };
        let mut state = lock(&self.0);
        if state.status != MailboxStatus::Open {
            return;
        }
        let body_bytes = parts.iter().map(Bytes::len).sum();
        let traffic = match body_bytes {
            0..=SMALL_ANSWER_BYTES_MAX => Traffic::Control,
            _ => Traffic::Answer(id),
        };
        let now = Instant::now();
        let waker = if state.has_capacity(traffic, body_bytes, is_urgent) {
            let must_write = state.push(traffic, header(status), parts, is_urgent, now);
            must_write.then(|| state.take_waker()).flatten()
        } else if state.outgoing.has_frame_capacity() {
            state.outgoing.push_urgent(header(call::LOST), &[], now);
            state.take_waker()
        } else {
            state.status = MailboxStatus::Overflowed;
            state.take_waker()
        };
        drop(state);
        wake(waker);
    }

    /// Rejects new calls and signals the link task to exit.
    pub(super) fn close(&self) {
        let mut state = lock(&self.0);
        if state.status == MailboxStatus::Open {
            state.status = MailboxStatus::Closed;
        }
        let waker = state.take_waker();
        drop(state);
        wake(waker);
    }

    pub(super) fn has_flow_control(&self) -> bool {
        lock(&self.0).outgoing.has_flow_control()
    }

    pub(super) fn is_open(&self) -> bool {
        lock(&self.0).status == MailboxStatus::Open
    }

    pub(super) fn heard_at(&self) -> Instant {
        lock(&self.0).heard_at
    }

    pub(super) fn is_congested(&self) -> bool {
        lock(&self.0).outgoing.is_congested(Instant::now())
    }

    pub(super) fn bulk_allowance(&self) -> Option<usize> {
        lock(&self.0).outgoing.bulk_allowance(Instant::now())
    }

    pub(super) fn take_load(&self) -> LinkLoad {
        lock(&self.0).outgoing.take_load(Instant::now())
    }

    /// Handles a credit frame. Called by the link task.
    ///
    /// # Errors
    /// If the frame violates the protocol.
    pub(super) fn granted(&self, total: u64, now: Instant) -> Result<(), FrameError> {
        lock(&self.0).outgoing.granted(total, now)
    }

    /// Extends a call's deadline after a fragment of its response arrives.
    pub(super) fn extend_deadline(&self, id: u64, now: Instant) {
        if let Some((_, deadline)) = lock(&self.0).calls.get_mut(id) {
            *deadline = (now + FRAGMENT_WAIT_MAX).max(*deadline);
        }
    }

    /// Wakes the link task.
    pub(super) fn wake_link(&self) {
        let waker = lock(&self.0).take_waker();
        wake(waker);
    }

    /// Suppresses wake-ups until the link task next polls the mailbox, which it does before it sleeps.
    pub(super) fn stay_awake(&self) {
        lock(&self.0).asleep = false;
    }

    /// Records the link task's progress, moves queued frames to `out` if it is empty, and registers the
    /// waker.
    pub(super) fn poll_outgoing(
        &self,
        out: &mut VecDeque<Chunk>,
        progress: Progress,
        now: Instant,
        waker: &Waker,
    ) -> PollResult {
        let due = progress.due;
        let mut state = lock(&self.0);
        state.heard_at = progress.heard_at;
        state.outgoing.send_queue.written(progress.written);
        let header = |frame_type, id| Header {
            frame_type,
            id,
            tag: 0,
        };
        if let Some(body) = progress.ping {
            state
                .outgoing
                .push_urgent(header(FrameType::Ping, 0), &[body], now);
        }
        if let Some(total) = progress.receipt {
            state
                .outgoing
                .push_urgent(header(FrameType::Credit, total), &[], now);
        }
        state.release(now);
        if out.is_empty() {
            state.outgoing.send_queue.take(out);
        }
        state.asleep = out.is_empty();
        state.armed = state.calls.due().map_or(due, |deadline| deadline.min(due));
        if !state
            .waker
            .as_ref()
            .is_some_and(|known| known.will_wake(waker))
        {
            state.waker = Some(waker.clone());
        }
        PollResult {
            written_directly: std::mem::take(&mut state.written_directly),
            status: state.status,
            must_pause_reading: state.outgoing.must_pause_reading(),
            due: state.armed,
        }
    }

    /// Completes the calls that have a response. Drops responses to calls that are no longer pending.
    pub(super) fn complete(
        &self,
        answers: &mut Vec<(u64, CallResult)>,
        found: &mut Vec<(Waiter, CallResult)>,
    ) {
        let mut state = lock(&self.0);
        let waiters = answers
            .drain(..)
            .filter_map(|(id, answer)| Some((state.calls.remove(id)?, answer)));
        found.extend(waiters);
        drop(state);
        for (waiter, answer) in found.drain(..) {
            waiter.complete(answer);
        }
    }

    /// Fails the calls whose deadline has passed, and drops their requests if they still wait for credit.
    pub(super) fn expire(&self, now: Instant) {
        let mut state = lock(&self.0);
        let late = state.calls.expire(now);
        if !late.is_empty() {
            let MailboxState {
                outgoing, calls, ..
            } = &mut *state;
            outgoing.retain(|frame| is_awaited(calls, frame));
        }
        drop(state);
        for waiter in late {
            waiter.complete(Err(CallError::TimedOut));
        }
    }

    /// Closes the mailbox and fails every pending call, as the link task's last step. Returns the amount
    /// written directly since its last poll.
    pub(super) fn shut_down(&self) -> Written {
        let mut state = lock(&self.0);
        state.status = MailboxStatus::Closed;
        state.outgoing = Outgoing::new(false, 0);
        state.waker = None;
        state.writer = None;
        let waiters = state.calls.drain();
        let written_directly = std::mem::take(&mut state.written_directly);
        drop(state);
        for waiter in waiters {
            waiter.complete(Err(CallError::Lost));
        }
        written_directly
    }
}

impl MailboxState {
    /// Returns whether a frame fits in the queue. Urgent frames are small, so only the frame limit applies to
    /// them.
    fn has_capacity(&self, traffic: Traffic, body_bytes: usize, is_urgent: bool) -> bool {
        match is_urgent {
            true => self.outgoing.has_frame_capacity(),
            false => self.outgoing.has_capacity(traffic, body_bytes),
        }
    }

    /// Queues a frame. Returns whether the link task must be woken for it.
    fn push(
        &mut self,
        traffic: Traffic,
        header: Header,
        parts: &[Bytes],
        is_urgent: bool,
        now: Instant,
    ) -> bool {
        let is_isolated = now.saturating_duration_since(self.pushed_at) >= BURST_GAP;
        self.pushed_at = now;
        self.isolated_frames = if is_isolated {
            self.isolated_frames.saturating_add(1)
        } else {
            0
        };
        if is_urgent {
            self.outgoing.push_urgent(header, parts, now);
        } else if !self.outgoing.push(traffic, header, parts, now) {
            return self.asleep;
        }
        self.asleep && !self.write_directly()
    }

    /// Moves frames that have credit to the send queue. Drops cancelled requests and expired responses.
    fn release(&mut self, now: Instant) {
        let mut lost = Vec::new();
        self.outgoing.release(now, |frame| match frame.traffic {
            Traffic::Answer(_) if frame.since + ANSWER_WAIT_MAX < now => {
                lost.push(Header {
                    tag: call::LOST,
                    ..frame.header
                });
                false
            }
            _ => is_awaited(&mut self.calls, frame),
        });
        for header in lost {
            self.outgoing.push_urgent(header, &[], now);
        }
    }

    /// Writes an isolated frame directly while the link task sleeps. Returns false if the task must still be
    /// woken. Bursts are left to the task, which batches them into one write.
    fn write_directly(&mut self) -> bool {
        let Some(writer) = self
            .writer
            .as_mut()
            .filter(|_| self.isolated_frames >= ISOLATED_FRAMES_MIN)
        else {
            return false;
        };
        // Ignore errors: the link task will see them on its own write.
        let written = self
            .outgoing
            .send_queue
            .write_now(|bytes| writer.write(bytes));
        let written = written.unwrap_or_default();
        self.written_directly.bytes += written.bytes;
        self.written_directly.frames += written.frames;
        written.frames > 0
    }

    fn take_waker(&mut self) -> Option<Waker> {
        self.asleep = false;
        self.waker.take()
    }
}

/// Returns false for a request whose call has timed out or was cancelled.
fn is_awaited(calls: &mut PendingCalls<Waiter>, frame: &QueuedFrame) -> bool {
    let id = frame.header.id;
    if frame.header.frame_type != FrameType::Request {
        return true;
    }
    match calls.get_mut(id) {
        Some((Waiter::Caller(caller), _))
            if caller.is_closed() && frame.traffic != Traffic::Control =>
        {
            calls.remove(id);
            false
        }
        call => call.is_some(),
    }
}

/// Wakes the link task. Call this after releasing the lock, so that the task does not block on it.
fn wake(waker: Option<Waker>) {
    if let Some(waker) = waker {
        waker.wake();
    }
}
