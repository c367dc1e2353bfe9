//! What one connection shares with its users: the outgoing queue and the calls under way.
//!
//! Callers and answerers put frames in; the connection's link task takes them out, or they do that
//! themselves while the task sleeps. One lock guards all of it, held for a system call at most, so that
//! the order of calls is the order of frames. A mailbox lives as long as its connection: once closed it
//! stays closed, and every call in it has ended.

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

use super::call::{self, Call, CallError, CallResult};
use super::calls::Calls;
use super::frame::{BODY_BYTES_MAX, FrameError, FrameType, Header, URGENT};
use super::outgoing::{LinkLoad, Outgoing};
use super::scheduler::{Traffic, Waiting};
use super::send_queue::{Chunk, Written};

pub use super::calls::CALLS_MAX;

/// The receiver of a call's result.
pub(super) enum Waiter {
    Caller(oneshot::Sender<CallResult>),
    /// Called by the task that reads the answer, which has others to read.
    Callback(Box<dyn FnOnce(CallResult) + Send>),
}

impl Waiter {
    /// Not to be called under a lock: a callback may make calls.
    fn complete(self, answer: CallResult) {
        match self {
            // The caller may have lost interest.
            Waiter::Caller(caller) => drop(caller.send(answer)),
            // Replication waits for it, and for those that would be dropped with it.
            Waiter::Callback(callback) => vital::run("answers", || callback(answer)),
        }
    }
}

/// A call that was not sent, and the waiter that has yet to get the error.
pub struct Unsent {
    error: CallError,
    waiter: Waiter,
}

impl Unsent {
    pub(super) fn new(error: CallError, waiter: Waiter) -> Self {
        Self { error, waiter }
    }

    /// Not to be called under a lock.
    pub fn tell(self) {
        self.waiter.complete(Err(self.error));
    }
}

impl fmt::Debug for Waiter {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("Waiter")
    }
}

/// Frames that are closer to each other come in bursts, and one write of the link task's takes a burst.
const APART_MIN: Duration = Duration::from_micros(50);
/// So many in a row must have come further apart before the next burst is no longer expected.
const APART_FRAMES: u32 = 2;

/// A larger answer is a flow of its own, so that it does not delay the answers to appends.
const SMALL_ANSWER_BYTES_MAX: usize = 16 << 10;
/// A large answer that has waited this long is dropped: reads have a deadline of five seconds.
const ANSWER_WAIT_MAX: Duration = Duration::from_secs(4);
/// A call whose answer is arriving waits this long for the next fragment. Giving up would only send it again.
const FRAGMENT_WAIT_MAX: Duration = Duration::from_secs(5);

#[derive(Debug)]
pub(super) struct Mailbox(Mutex<MailboxState>);

#[derive(Debug)]
struct MailboxState {
    status: MailboxStatus,
    outgoing: Outgoing,
    calls: Calls<Waiter>,
    /// The link task, from its first look until it is woken.
    waker: Option<Waker>,
    /// The link task found nothing to write: the next frame must wake it.
    asleep: bool,
    /// When the link task will look by itself: an earlier deadline must wake it.
    armed: Instant,
    /// For a frame that comes while the link task sleeps: waking it takes longer than writing.
    writer: Option<net::TcpStream>,
    /// What left that way since the last look.
    written_past: Written,
    /// When the last frame came.
    pushed_at: Instant,
    /// How many have come one by one up to now.
    apart: u32,
    /// When the other end last sent anything.
    heard_at: Instant,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum MailboxStatus {
    Open,
    Closed,
    /// The other end asks but does not read the answers.
    Overflowed,
}

/// The link task's input to one look.
pub(super) struct Progress {
    pub(super) written: Written,
    pub(super) ping: Option<Bytes>,
    /// The total of a credit frame to send.
    pub(super) receipt: Option<u64>,
    pub(super) heard_at: Instant,
    /// When the task looks again at the latest.
    pub(super) due: Instant,
}

/// What the link task learns from one look.
pub(super) struct Look {
    /// What left for the socket past the link task.
    pub(super) written_past: Written,
    pub(super) status: MailboxStatus,
    pub(super) must_pause_reading: bool,
    /// When to look again if nothing happens.
    pub(super) due: Instant,
}

impl Mailbox {
    pub(super) fn new(has_flow_control: bool, queue_bytes_max: usize) -> Self {
        Self(Mutex::new(MailboxState {
            status: MailboxStatus::Open,
            outgoing: Outgoing::new(has_flow_control, queue_bytes_max),
            calls: Calls::default(),
            waker: None,
            asleep: false,
            armed: Instant::now(),
            writer: None,
            written_past: Written::default(),
            pushed_at: Instant::now(),
            apart: 0,
            heard_at: Instant::now(),
        }))
    }

    /// From now on frames may be written past the link task.
    pub(super) fn set_writer(&self, writer: Option<net::TcpStream>) {
        lock(&self.0).writer = writer;
    }

    pub(super) fn call(
        &self,
        traffic: Traffic,
        kind: u8,
        parts: &[Bytes],
        deadline: Duration,
    ) -> Call {
        let (caller, answer) = oneshot::channel();
        match self.enqueue(traffic, kind, parts, deadline, Waiter::Caller(caller)) {
            Ok(()) => Call::waiting(answer),
            Err(unsent) => Call::failed(unsent.error),
        }
    }

    /// As [`Mailbox::call`], for a caller that need not wait. A refusal gives `waiter` back.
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
        // A deadline beyond what a clock can represent is none; a year is.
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
            state.fall_back()
        } else {
            None
        };
        drop(state);
        wake(waker);
        Ok(())
    }

    /// The parts have at most `BODY_BYTES_MAX` bytes together. On a closed mailbox nobody waits. An answer that does
    /// not fit into the queue is replaced by the status that it was lost: cutting the link instead would hurt calls
    /// that have nothing to do with it.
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
            must_write.then(|| state.fall_back()).flatten()
        } else if state.outgoing.has_frame_capacity() {
            state.outgoing.push_urgent(header(call::LOST), &[], now);
            state.fall_back()
        } else {
            state.status = MailboxStatus::Overflowed;
            state.fall_back()
        };
        drop(state);
        wake(waker);
    }

    /// From now on calls find the mailbox down; the link task ends.
    pub(super) fn close(&self) {
        let mut state = lock(&self.0);
        if state.status == MailboxStatus::Open {
            state.status = MailboxStatus::Closed;
        }
        let waker = state.fall_back();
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

    /// For the link task: handles a credit frame.
    ///
    /// # Errors
    /// If the frame breaks the protocol.
    pub(super) fn granted(&self, total: u64, now: Instant) -> Result<(), FrameError> {
        lock(&self.0).outgoing.granted(total, now)
    }

    /// For the link task: a fragment of the answer to this call has arrived.
    pub(super) fn extend_deadline(&self, id: u64, now: Instant) {
        if let Some((_, deadline)) = lock(&self.0).calls.get_mut(id) {
            *deadline = (now + FRAGMENT_WAIT_MAX).max(*deadline);
        }
    }

    /// Makes the link task look.
    pub(super) fn nudge(&self) {
        let waker = lock(&self.0).fall_back();
        wake(waker);
    }

    /// For the link task: it will look before it sleeps, so nobody needs to wake it until then.
    pub(super) fn stay_awake(&self) {
        lock(&self.0).asleep = false;
    }

    /// For the link task: reports its progress, takes frames if `out` is empty, and agrees on who wakes it.
    pub(super) fn look(
        &self,
        out: &mut VecDeque<Chunk>,
        progress: Progress,
        now: Instant,
        waker: &Waker,
    ) -> Look {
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
        Look {
            written_past: std::mem::take(&mut state.written_past),
            status: state.status,
            must_pause_reading: state.outgoing.must_pause_reading(),
            due: state.armed,
        }
    }

    /// Ends the calls that are answered; answers to calls that have ended are dropped.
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

    /// Ends the calls whose deadline has passed, and drops their requests if those still wait.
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

    /// Closes the mailbox and ends every call in it. The link task does this last, and learns what left past it
    /// since its last look.
    pub(super) fn shut(&self) -> Written {
        let mut state = lock(&self.0);
        state.status = MailboxStatus::Closed;
        state.outgoing = Outgoing::new(false, 0);
        state.waker = None;
        state.writer = None;
        let waiters = state.calls.drain();
        let written_past = std::mem::take(&mut state.written_past);
        drop(state);
        for waiter in waiters {
            waiter.complete(Err(CallError::Lost));
        }
        written_past
    }
}

impl MailboxState {
    /// Urgent frames are small, so that only their number counts.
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
        let is_apart = now.saturating_duration_since(self.pushed_at) >= APART_MIN;
        self.pushed_at = now;
        self.apart = if is_apart {
            self.apart.saturating_add(1)
        } else {
            0
        };
        if is_urgent {
            self.outgoing.push_urgent(header, parts, now);
        } else if !self.outgoing.push(traffic, header, parts, now) {
            return self.asleep;
        }
        self.asleep && !self.write_past()
    }

    /// Releases the frames that have credit, except those that nobody waits for any more.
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

    /// Writes a frame that waits alone while the link task sleeps; false if that has something left to do.
    /// Only while they come one by one: of several, one write of the link task's takes all.
    fn write_past(&mut self) -> bool {
        let Some(writer) = self.writer.as_mut().filter(|_| self.apart >= APART_FRAMES) else {
            return false;
        };
        // Whatever went wrong, the link task will find it out.
        let written = self
            .outgoing
            .send_queue
            .write_now(|bytes| writer.write(bytes));
        let written = written.unwrap_or_default();
        self.written_past.bytes += written.bytes;
        self.written_past.frames += written.frames;
        written.frames > 0
    }

    fn fall_back(&mut self) -> Option<Waker> {
        self.asleep = false;
        self.waker.take()
    }
}

/// False for a request whose call has expired or was withdrawn.
fn is_awaited(calls: &mut Calls<Waiter>, frame: &Waiting) -> bool {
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

/// After the lock is released, so that the woken task does not meet it.
fn wake(waker: Option<Waker>) {
    if let Some(waker) = waker {
        waker.wake();
    }
}
