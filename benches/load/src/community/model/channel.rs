//! The model user's subscriptions and writes.

use std::time::Duration;

use serde_json::{Value, json};

use super::requests::Purpose;
use super::{Output, Place, TYPING_EVERY, User, Write};
use crate::community::tally::Operation;
use crate::community::text::COMMAND;
use crate::http::Request;

/// The messages that the web page reads at a time.
const PAGE: u64 = 50;

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Phase {
    Closed,
    /// Open, while the user has no socket.
    Offline,
    /// The first page of history is being read.
    Reading,
    Joining {
        nonce: String,
        since: Duration,
    },
    Replaying {
        head: u64,
        since: Duration,
    },
    Live,
    RetryAt(Duration),
}

#[derive(Debug)]
pub(super) struct Channel {
    pub place: Place,
    pub phase: Phase,
    pub wants_history: bool,
    /// The position of the last frame or page.
    pub cursor: Option<String>,
    pub era: Option<String>,
    /// The `seq` of the last message that has arrived.
    pub seq: u64,
    /// The `seq` of the oldest message that the user has loaded.
    pub oldest: u64,
    /// `None` unless the user is known to be a member.
    pub read_seq: Option<u64>,
    pub last_post: Option<u64>,
    /// Failed joins in a row.
    pub failures: u32,
    typed_at: Option<Duration>,
}

impl Channel {
    pub fn new(place: Place) -> Self {
        Self {
            place,
            phase: Phase::Closed,
            wants_history: false,
            cursor: None,
            era: None,
            seq: 0,
            oldest: 1,
            read_seq: None,
            last_post: None,
            failures: 0,
            typed_at: None,
        }
    }

    pub fn is_joined(&self) -> bool {
        matches!(self.phase, Phase::Replaying { .. } | Phase::Live)
    }

    pub fn retry_at(&self) -> Option<Duration> {
        match self.phase {
            Phase::RetryAt(time) => Some(time),
            _ => None,
        }
    }

    pub fn joining_since(&self) -> Option<Duration> {
        match self.phase {
            Phase::Joining { since, .. } | Phase::Replaying { since, .. } => Some(since),
            _ => None,
        }
    }

    /// Starts the subscription at a position, such as `7` or `7.3`.
    pub fn begin_at(&mut self, position: &str) {
        let seq = position.split('.').next().and_then(|seq| seq.parse().ok());
        self.seq = seq.unwrap_or(0);
        self.oldest = self.seq + 1;
        self.cursor = Some(position.to_owned());
    }

    pub fn note_older_page(&mut self) {
        self.oldest = self.oldest.saturating_sub(PAGE).max(1);
    }
}

impl User {
    pub(super) fn open(&mut self, now: Duration, index: usize, wants_history: bool) {
        let channel = &mut self.channels[index];
        if channel.phase != Phase::Closed {
            return;
        }
        (channel.phase, channel.wants_history) = (Phase::Offline, wants_history);
        (channel.cursor, channel.era) = (None, None);
        if self.is_connected() {
            self.join(now, index);
        }
    }

    /// Leaves a channel, unless it waits for a response.
    pub(super) fn leave(&mut self, now: Duration, index: usize) {
        self.shown.take_if(|shown| *shown == index);
        let has_writes = self.writes.iter().any(|write| write.channel == index);
        if self.channels[index].phase == Phase::Live && !has_writes {
            self.channels[index].phase = Phase::Closed;
            self.send(now, self.addressed(index, json!({ "type": "leave" })));
        }
    }

    pub(super) fn join(&mut self, now: Duration, index: usize) {
        let nonce = self.nonce();
        let channel = &mut self.channels[index];
        if channel.wants_history && channel.cursor.is_none() {
            channel.phase = Phase::Reading;
            let target = self.read_target(index, &format!("messages?limit={PAGE}"));
            return self.request(now, Purpose::FirstPage(index), Request::get(target));
        }
        let server = &channel.place.server;
        let mut frame =
            json!({ "type": "join", "server": server, "nonce": nonce, "changes": true });
        if let Some(cursor) = &channel.cursor {
            frame["after"] = cursor
                .parse::<u64>()
                .map_or_else(|_| json!(cursor), Value::from);
        }
        if let Some(era) = &channel.era {
            frame["era"] = json!(era);
        }
        channel.phase = Phase::Joining { nonce, since: now };
        self.send(now, self.addressed(index, frame));
    }

    pub(super) fn retry_join(&mut self, now: Duration, index: usize) {
        self.channels[index].failures += 1;
        let delay = self.backoff(self.channels[index].failures);
        self.channels[index].phase = Phase::RetryAt(now + delay);
    }

    pub(super) fn load_older(&mut self, now: Duration, index: usize) {
        let Channel { oldest, era, .. } = &self.channels[index];
        if let Some(era) = era
            && *oldest > 1
        {
            let route = format!("messages?limit={PAGE}&before={oldest}&era={era}");
            let target = self.read_target(index, &route);
            self.request(now, Purpose::OlderPage(index), Request::get(target));
        }
    }

    pub(super) fn read_target(&self, index: usize, route: &str) -> String {
        let path = self.channels[index].place.path();
        format!("{path}/{route}&changes=true&username={}", self.name)
    }

    pub(super) fn announce_typing(&mut self, now: Duration, index: usize) {
        let channel = &mut self.channels[index];
        if channel.is_joined()
            && channel
                .typed_at
                .is_none_or(|time| time + TYPING_EVERY <= now)
        {
            channel.typed_at = Some(now);
            self.send(now, self.addressed(index, json!({ "type": "typing" })));
        }
    }

    pub(super) fn post(&mut self, now: Duration, index: usize, text: &str) {
        self.channels[index].typed_at = None;
        if let Some(argument) = text.strip_prefix(COMMAND) {
            self.commands.push((argument.to_owned(), now));
        }
        self.write(
            now,
            index,
            Operation::Post,
            json!({ "type": "send", "message": text }),
        );
    }

    /// Sends a write now, or after the channel's next join.
    pub(super) fn write(
        &mut self,
        now: Duration,
        index: usize,
        operation: Operation,
        mut frame: Value,
    ) {
        let nonce = self.nonce();
        frame["nonce"] = json!(nonce);
        let frame = self.addressed(index, frame);
        if self.channels[index].is_joined() {
            self.send(now, frame.clone());
        }
        self.writes.push(Write {
            channel: index,
            nonce,
            frame,
            operation,
            since: now,
        });
    }

    pub(super) fn resend_writes(&mut self, now: Duration, index: usize) {
        let own = self.writes.iter().filter(|write| write.channel == index);
        let frames: Vec<String> = own.map(|write| write.frame.clone()).collect();
        for frame in frames {
            self.send(now, frame);
        }
    }

    pub(super) fn check_replay(&mut self, index: usize) {
        let channel = &mut self.channels[index];
        if let Phase::Replaying { head, since } = channel.phase
            && channel.seq >= head
        {
            (channel.phase, channel.failures) = (Phase::Live, 0);
            self.outputs.push(Output::Done(Operation::Join, since));
            self.check_started();
        }
    }
}
