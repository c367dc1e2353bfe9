//! The model user's read marks, and their pacing.

use std::time::Duration;

use reqwest::Method;
use serde_json::json;

use super::requests::Purpose;
use super::{Output, User};
use crate::http::Request;

/// The pause between two marks.
const PAUSE: Duration = Duration::from_millis(100);
/// The least time between two marks of one channel.
const ROUND: Duration = Duration::from_secs(1);

#[derive(Debug, Default)]
pub(super) struct Marks {
    nonce_prefix: String,
    /// At most one `seq` for each channel, in the order of arrival.
    queue: Vec<(usize, u64)>,
    /// The marks that the current round has yet to send.
    round_left: usize,
    is_requesting: bool,
    pause_until: Option<Duration>,
    unconfirmed: Vec<Sent>,
}

/// A mark that went out as a frame.
#[derive(Debug)]
struct Sent {
    channel: usize,
    seq: u64,
    nonce: String,
    since: Duration,
}

impl Marks {
    pub fn new(nonce_prefix: String) -> Self {
        Self {
            nonce_prefix,
            ..Self::default()
        }
    }

    pub fn wake_at(&self) -> Option<Duration> {
        self.pause_until
    }

    pub fn on_response(&mut self, now: Duration) {
        self.is_requesting = false;
        self.pause(now);
    }

    /// Takes the response to a frame, and returns when that frame was sent.
    pub fn on_answer(&mut self, channel: Option<usize>, nonce: &str) -> Option<Duration> {
        let position = self
            .unconfirmed
            .iter()
            .position(|sent| Some(sent.channel) == channel && sent.nonce == nonce)?;
        Some(self.unconfirmed.remove(position).since)
    }

    pub fn on_close(&mut self) {
        for sent in std::mem::take(&mut self.unconfirmed) {
            self.enqueue(sent.channel, sent.seq);
        }
    }

    fn enqueue(&mut self, channel: usize, seq: u64) {
        match self.queue.iter_mut().find(|(queued, _)| *queued == channel) {
            Some((_, queued)) => *queued = seq.max(*queued),
            None => self.queue.push((channel, seq)),
        }
    }

    fn take_next(&mut self, now: Duration) -> Option<(usize, u64)> {
        self.pause_until.take_if(|time| *time <= now);
        if self.is_requesting || self.pause_until.is_some() {
            return None;
        }
        let is_free = |channel: usize| self.unconfirmed.iter().all(|sent| sent.channel != channel);
        let position = self
            .queue
            .iter()
            .position(|(channel, _)| is_free(*channel))?;
        if self.round_left == 0 {
            self.round_left = self
                .queue
                .iter()
                .filter(|(channel, _)| is_free(*channel))
                .count();
        }
        self.round_left -= 1;
        Some(self.queue.remove(position))
    }

    fn pause(&mut self, now: Duration) {
        self.pause_until = Some(now + if self.round_left == 0 { ROUND } else { PAUSE });
    }
}

impl User {
    /// Marks the messages of the channel on the screen. A post in flight will do that when it is acknowledged.
    pub(super) fn mark_shown(&mut self, now: Duration, index: usize) {
        let channel = &self.channels[index];
        let is_unread = channel
            .read_seq
            .is_some_and(|read_seq| read_seq < channel.seq);
        let is_posting = self.writes.iter().any(|write| write.channel == index);
        if self.shown == Some(index) && channel.is_joined() && is_unread && !is_posting {
            self.mark(now, index, channel.seq);
        }
    }

    pub(super) fn mark(&mut self, now: Duration, index: usize, seq: u64) {
        if let Some(read_seq) = &mut self.channels[index].read_seq {
            *read_seq = seq.max(*read_seq);
            self.marks.enqueue(index, seq);
            self.send_marks(now);
        }
    }

    pub(super) fn send_marks(&mut self, now: Duration) {
        if self.has_read_frames && !self.is_connected() {
            self.marks.pause_until.take_if(|time| *time <= now);
            return;
        }
        let Some((index, seq)) = self.marks.take_next(now) else {
            return;
        };
        if self.has_read_frames {
            return self.send_mark_frame(now, index, seq);
        }
        self.marks.is_requesting = true;
        let target = format!("{}/read", self.channels[index].place.path());
        let request = Request::new(Method::PUT, target, Some(json!({ "seq": seq })));
        self.request(now, Purpose::Mark, request);
    }

    fn send_mark_frame(&mut self, now: Duration, channel: usize, seq: u64) {
        let era = self.channels[channel].era.as_deref().unwrap_or_default();
        let nonce = format!("{} {era} {seq}", self.marks.nonce_prefix);
        let frame = json!({ "type": "read", "nonce": nonce, "seq": seq, "era": era });
        // The client does not wait for a response, so its next ping keeps its time.
        self.outputs
            .push(Output::Frame(self.addressed(channel, frame)));
        self.marks.pause(now);
        self.marks.unconfirmed.push(Sent {
            channel,
            seq,
            nonce,
            since: now,
        });
    }
}
