//! The sending half of one connection: frames wait in the [`Scheduler`] until there is [`Credit`], and then in the
//! [`SendQueue`] until the socket takes them.
//!
//! While the link keeps up the scheduler is empty, and frames go straight to the send queue. Urgent frames always do.
//! Pure: time is an argument.

use std::time::Duration;

use bytes::Bytes;
use tokio::time::Instant;

use super::credit::Credit;
use super::frame::{FRAME_BYTES_MAX, FrameError, HEADER_BYTES, Header};
use super::scheduler::{QueuedFrame, Scheduler, Traffic};
use super::send_queue::SendQueue;

/// What one peer that reads slowly can cost in memory, unless the configuration says less.
pub const QUEUE_BYTES_MAX: usize = 64 << 20;
/// Less would hold no second one of the largest frames.
const QUEUE_BYTES_MIN: usize = 2 * FRAME_BYTES_MAX;
/// As the bytes, for small frames: each has callers that wait and some memory elsewhere.
pub const QUEUE_FRAMES_MAX: usize = 65_536;

/// The window towards a peer that sends no credit. It bounds only what the socket has not taken.
const LEGACY_WINDOW_BYTES: usize = 256 << 10;
/// A link is congested when live data for so many windows waits: about a second.
const CONGESTED_WINDOWS: usize = 8;

/// The use of a link since the last reading.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct LinkLoad {
    pub sent_bytes: u64,
    /// The highest delivery rate in bytes per second: a lower bound of the capacity.
    pub peak_rate: u64,
    /// The time over which a rate is measured.
    pub span: Duration,
    /// How long frames waited for credit.
    pub backlogged: Duration,
    /// The bytes that wait now.
    pub queued_bytes: usize,
}

#[derive(Debug)]
pub(super) struct Outgoing {
    pub(super) send_queue: SendQueue,
    scheduler: Scheduler,
    /// `None` towards a peer of protocol version 4, which knows neither credit nor fragments.
    credit: Option<Credit>,
    bytes_max: usize,
    load: LinkLoad,
    backlogged_since: Option<Instant>,
}

impl Outgoing {
    pub(super) fn new(has_flow_control: bool, bytes_max: usize) -> Self {
        Self {
            send_queue: SendQueue::default(),
            scheduler: Scheduler::default(),
            credit: has_flow_control.then(Credit::new),
            bytes_max: bytes_max.clamp(QUEUE_BYTES_MIN, QUEUE_BYTES_MAX),
            load: LinkLoad::default(),
            backlogged_since: None,
        }
    }

    pub(super) fn has_flow_control(&self) -> bool {
        self.credit.is_some()
    }

    /// Catch-up may fill only half of the queue, so that it never gets live data refused.
    pub(super) fn has_capacity(&self, traffic: Traffic, body_bytes: usize) -> bool {
        let bytes = HEADER_BYTES + body_bytes;
        let exceeds_share = traffic.is_bulk() && self.scheduler.bulk_bytes() > self.bytes_max / 2;
        self.has_frame_capacity() && self.bytes() + bytes <= self.bytes_max && !exceeds_share
    }

    /// Urgent and empty frames count only by number.
    pub(super) fn has_frame_capacity(&self) -> bool {
        self.frames() < QUEUE_FRAMES_MAX
    }

    /// Whether so much waits that the link should stop reading requests. Never with flow control: the credit for the
    /// answers comes behind those requests.
    pub(super) fn must_pause_reading(&self) -> bool {
        self.credit.is_none()
            && (self.bytes() > self.bytes_max / 4 || self.frames() > QUEUE_FRAMES_MAX / 4)
    }

    pub(super) fn is_congested(&mut self, now: Instant) -> bool {
        let live_bytes = self.scheduler.bytes() - self.scheduler.bulk_bytes();
        live_bytes > 0 && live_bytes > CONGESTED_WINDOWS * self.window(now)
    }

    /// The bytes of catch-up that the link should be given now; `None` while a window of it waits.
    pub(super) fn bulk_allowance(&mut self, now: Instant) -> Option<usize> {
        let window = self.window(now);
        (self.scheduler.bulk_bytes() < window).then_some(window)
    }

    /// Queues a frame that waits neither for credit nor for other frames.
    pub(super) fn push_urgent(&mut self, header: Header, parts: &[Bytes], now: Instant) {
        self.send_queue.push_urgent(header, parts);
        self.count(frame_bytes(parts), now);
    }

    /// Queues a frame. Returns false if it has to wait for [`Outgoing::release`].
    pub(super) fn push(
        &mut self,
        traffic: Traffic,
        header: Header,
        parts: &[Bytes],
        now: Instant,
    ) -> bool {
        let bytes = frame_bytes(parts);
        if self.scheduler.is_empty() && bytes <= self.room(now) {
            self.send_queue.push(header, parts);
            self.count(bytes, now);
            return true;
        }
        self.backlogged_since.get_or_insert(now);
        self.scheduler.push(traffic, header, parts, now);
        false
    }

    /// Moves waiting frames to the send queue, as far as the window allows. Drops those that `is_wanted` rejects.
    pub(super) fn release(
        &mut self,
        now: Instant,
        mut is_wanted: impl FnMut(&QueuedFrame) -> bool,
    ) {
        while !self.scheduler.is_empty()
            && let room @ 1.. = self.room(now)
        {
            let bytes_max = self.credit.as_ref().map_or(usize::MAX, |_| room);
            if let Some((header, parts)) = self.scheduler.pop(bytes_max, &mut is_wanted) {
                self.send_queue.push(header, &parts);
                self.count(frame_bytes(&parts), now);
            }
        }
        if let Some(since) = self.backlogged_since.take_if(|_| self.scheduler.is_empty()) {
            self.load.backlogged += now.saturating_duration_since(since);
        }
    }

    /// Drops the waiting frames that `is_wanted` rejects.
    pub(super) fn retain(&mut self, is_wanted: impl FnMut(&QueuedFrame) -> bool) {
        self.scheduler.retain(is_wanted);
    }

    /// Handles a credit frame.
    ///
    /// # Errors
    /// If it cannot be true, or the connection has no flow control.
    pub(super) fn granted(&mut self, total: u64, now: Instant) -> Result<(), FrameError> {
        let credit = self.credit.as_mut().ok_or(FrameError::Misplaced)?;
        credit.granted(total, now)
    }

    pub(super) fn take_load(&mut self, now: Instant) -> LinkLoad {
        if let Some(since) = &mut self.backlogged_since {
            self.load.backlogged += now.saturating_duration_since(std::mem::replace(since, now));
        }
        if let Some(credit) = &mut self.credit {
            (self.load.peak_rate, self.load.span) = (credit.take_peak_rate(), credit.span());
        }
        self.load.queued_bytes = self.bytes();
        std::mem::take(&mut self.load)
    }

    fn window(&mut self, now: Instant) -> usize {
        let credit = self.credit.as_mut();
        credit.map_or(LEGACY_WINDOW_BYTES, |credit| credit.window(now))
    }

    fn room(&mut self, now: Instant) -> usize {
        let unwritten = self.send_queue.bytes();
        let in_flight = self.credit.as_ref().map_or(unwritten, Credit::in_flight);
        self.window(now).saturating_sub(in_flight)
    }

    fn count(&mut self, bytes: usize, now: Instant) {
        self.load.sent_bytes += bytes as u64;
        if let Some(credit) = &mut self.credit {
            credit.sent(bytes, now);
        }
    }

    fn bytes(&self) -> usize {
        self.send_queue.bytes() + self.scheduler.bytes()
    }

    fn frames(&self) -> usize {
        self.send_queue.frames() + self.scheduler.frames()
    }
}

fn frame_bytes(parts: &[Bytes]) -> usize {
    HEADER_BYTES + parts.iter().map(Bytes::len).sum::<usize>()
}

#[cfg(test)]
mod tests {
    use super::super::frame::FrameType;
    use super::*;

    const HEADER: Header = Header {
        frame_type: FrameType::Request,
        id: 0,
        tag: 0,
    };

    /// Pushes frames until one is refused, and returns their number.
    fn fill(outgoing: &mut Outgoing, traffic: Traffic, bytes: usize) -> usize {
        let body = [Bytes::from(vec![0; bytes - HEADER_BYTES])];
        let mut frames = 0;
        while outgoing.has_capacity(traffic, body[0].len()) {
            outgoing.push(traffic, HEADER, &body, Instant::now());
            frames += 1;
        }
        frames
    }

    #[test]
    fn bytes_and_frames_are_bounded_and_catch_up_leaves_room() {
        let mut outgoing = Outgoing::new(true, QUEUE_BYTES_MAX);
        let frames = fill(&mut outgoing, Traffic::Control, HEADER_BYTES);
        assert_eq!(frames, QUEUE_FRAMES_MAX);

        let mut outgoing = Outgoing::new(true, QUEUE_BYTES_MAX);
        assert_eq!(fill(&mut outgoing, Traffic::Bulk(1), 1 << 20), 33);
        assert!(!outgoing.is_congested(Instant::now()));
        assert_eq!(outgoing.bulk_allowance(Instant::now()), None);
        assert_eq!(fill(&mut outgoing, Traffic::Live(2), 1 << 20), 31);
        assert!(outgoing.is_congested(Instant::now()));
    }

    #[test]
    fn a_window_leaves_and_the_rest_waits_for_credit() {
        let (mut outgoing, now) = (Outgoing::new(true, QUEUE_BYTES_MAX), Instant::now());
        fill(&mut outgoing, Traffic::Live(1), 1 << 20);
        outgoing.release(now, |_| true);
        let first = outgoing.send_queue.bytes();
        assert_eq!(first, (32 << 10) + HEADER_BYTES);
        outgoing.release(now, |_| true);
        assert_eq!(outgoing.send_queue.bytes(), first);
        outgoing.granted(first as u64, now).unwrap();
        outgoing.release(now, |_| true);
        assert!(outgoing.send_queue.bytes() >= 2 * first);
    }

    #[test]
    fn an_older_peer_gets_whole_frames() {
        let mut outgoing = Outgoing::new(false, QUEUE_BYTES_MAX);
        fill(&mut outgoing, Traffic::Live(1), 1 << 20);
        outgoing.release(Instant::now(), |_| true);
        assert_eq!(outgoing.send_queue.bytes(), 1 << 20);
    }
}
