//! The model user's reactions to a node's frames.

use std::borrow::Cow;
use std::time::Duration;

use serde::Deserialize;

use super::channel::Phase;
use super::{Client, Link, Output, PING_AFTER, READINESS_EVERY, User};
use crate::community::tally::Operation;
use crate::community::text::stamp_of;

/// The fields that the model uses, of any type of frame.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct Frame<'a> {
    channel: &'a str,
    id: &'a str,
    nonce: &'a str,
    seq: u64,
    read_seq: u64,
    pos: &'a str,
    era: Option<&'a str>,
    #[serde(borrow)]
    message: Cow<'a, str>,
    agent: Option<&'a str>,
    status: Option<u16>,
    problem: &'a str,
    features: Vec<&'a str>,
}

impl Frame<'_> {
    fn cause(&self) -> String {
        let problem = self.problem.trim_start_matches("/problems/");
        format!("{} {problem}", self.status.unwrap_or(0))
    }
}

/// Returns a frame's type without parsing the frame. Nodes write that field first.
pub fn kind_of(frame: &str) -> &str {
    let kind = frame
        .strip_prefix(r#"{"type":""#)
        .and_then(|rest| rest.split_once('"'));
    kind.map_or("unknown", |(kind, _)| kind)
}

impl User {
    pub fn on_frame(&mut self, now: Duration, text: &str) {
        self.link = Link::Idle;
        self.silent_at = Some(now + PING_AFTER);
        let handle: fn(&mut Self, Duration, &Frame<'_>) = match kind_of(text) {
            "hello" => Self::on_hello,
            "joined" => Self::on_joined,
            "message" => Self::on_message,
            "edited" => Self::on_change,
            "ack" => Self::on_ack,
            "read" => Self::on_read,
            "channel_added" => Self::on_channel_added,
            "channel_removed" => Self::on_channel_removed,
            "left" => Self::on_left,
            "error" => Self::on_error,
            "pong" if text.contains(r#""ready":false"#) => {
                return self.fail(Operation::Readiness, "not ready".to_owned());
            }
            // Most frames only change the screen, so the generator saves the time to parse them.
            _ => return,
        };
        match serde_json::from_str(text) {
            Ok(frame) => handle(self, now, &frame),
            Err(_) => self.fail(Operation::Delivery, "malformed".to_owned()),
        }
    }

    fn index_of(&self, id: &str) -> Option<usize> {
        self.channels
            .iter()
            .position(|channel| channel.place.channel == id)
    }

    fn joined_index_of(&self, id: &str) -> Option<usize> {
        self.index_of(id)
            .filter(|index| self.channels[*index].is_joined())
    }

    fn on_hello(&mut self, now: Duration, frame: &Frame<'_>) {
        let uses = |name| self.client == Client::Current && frame.features.contains(&name);
        self.has_read_frames = uses("read");
        self.knows_name = true;
        // With heartbeats, the node reports its readiness unasked.
        self.readiness_at = (!uses("readiness")).then_some(now + READINESS_EVERY);
        let since = self.starting_since.unwrap_or(now);
        self.outputs.push(Output::Done(Operation::Connect, since));
        for index in 0..self.channels.len() {
            if self.channels[index].phase == Phase::Offline {
                self.join(now, index);
            }
        }
        self.load_list(now);
        self.send_marks(now);
    }

    fn on_joined(&mut self, now: Duration, frame: &Frame<'_>) {
        let Some(index) = self.index_of(frame.channel) else {
            return;
        };
        let channel = &mut self.channels[index];
        let Phase::Joining { since, .. } = channel.phase else {
            return;
        };
        channel.era = frame.era.map(str::to_owned);
        if channel.cursor.is_none() {
            channel.begin_at(frame.pos);
        }
        channel.phase = Phase::Replaying {
            head: frame.seq,
            since,
        };
        self.resend_writes(now, index);
        self.check_replay(index);
        self.mark_shown(now, index);
    }

    fn on_message(&mut self, now: Duration, frame: &Frame<'_>) {
        let Some(index) = self.joined_index_of(frame.channel) else {
            return;
        };
        self.on_change(now, frame);
        let channel = &mut self.channels[index];
        let previous = std::mem::replace(&mut channel.seq, frame.seq);
        if frame.seq != previous + 1 {
            self.fail(Operation::Delivery, "out of order".to_owned());
        } else if frame.agent.is_some() {
            self.on_reply(&frame.message);
        } else if channel.phase == Phase::Live
            && let Some(since) = stamp_of(&frame.message)
        {
            self.outputs.push(Output::Done(Operation::Delivery, since));
        }
        self.check_replay(index);
        self.mark_shown(now, index);
    }

    /// The agent replies with the argument of its command.
    fn on_reply(&mut self, text: &str) {
        if let Some(position) = self
            .commands
            .iter()
            .position(|(argument, _)| argument == text)
        {
            let (_, since) = self.commands.remove(position);
            self.outputs.push(Output::Done(Operation::Agent, since));
        }
    }

    fn on_change(&mut self, _: Duration, frame: &Frame<'_>) {
        if let Some(index) = self.joined_index_of(frame.channel) {
            frame
                .pos
                .clone_into(self.channels[index].cursor.get_or_insert_default());
        }
    }

    fn on_ack(&mut self, now: Duration, frame: &Frame<'_>) {
        let Some(position) = self
            .writes
            .iter()
            .position(|write| write.nonce == frame.nonce)
        else {
            return;
        };
        let write = self.writes.remove(position);
        self.outputs
            .push(Output::Done(write.operation, write.since));
        if write.operation == Operation::Post {
            self.channels[write.channel].last_post = Some(frame.seq);
            self.outputs
                .push(Output::Posted(write.channel, frame.seq, write.since));
            self.mark(now, write.channel, frame.seq);
        }
    }

    fn on_read(&mut self, now: Duration, frame: &Frame<'_>) {
        if let Some(index) = self.index_of(frame.channel)
            && let Some(read_seq) = &mut self.channels[index].read_seq
        {
            *read_seq = frame.seq.max(*read_seq);
        }
        if let Some(since) = self
            .marks
            .on_answer(self.index_of(frame.channel), frame.nonce)
        {
            self.outputs.push(Output::Done(Operation::Mark, since));
            self.send_marks(now);
        }
    }

    fn on_channel_added(&mut self, _: Duration, frame: &Frame<'_>) {
        if let Some(index) = self.index_of(frame.id) {
            let read_seq = &mut self.channels[index].read_seq;
            *read_seq = Some(frame.read_seq).max(*read_seq);
        }
    }

    fn on_channel_removed(&mut self, _: Duration, frame: &Frame<'_>) {
        if let Some(index) = self.index_of(frame.channel) {
            self.channels[index].read_seq = None;
        }
    }

    fn on_left(&mut self, now: Duration, frame: &Frame<'_>) {
        if frame.status.is_some()
            && let Some(index) = self.joined_index_of(frame.channel)
        {
            self.outputs.push(Output::LostSubscription);
            self.retry_join(now, index);
        }
    }

    fn on_error(&mut self, now: Duration, frame: &Frame<'_>) {
        let is_join = |index: &usize| matches!(&self.channels[*index].phase, Phase::Joining { nonce, .. } if nonce == frame.nonce);
        let write = self
            .writes
            .iter()
            .position(|write| write.nonce == frame.nonce);
        let operation = if let Some(index) = self.index_of(frame.channel).filter(is_join) {
            self.retry_join(now, index);
            Operation::Join
        } else if let Some(position) = write {
            let write = self.writes.remove(position);
            // The command was not stored, so no reply will come.
            self.commands.retain(|(_, since)| *since != write.since);
            write.operation
        } else if self
            .marks
            .on_answer(self.index_of(frame.channel), frame.nonce)
            .is_some()
        {
            self.send_marks(now);
            Operation::Mark
        } else {
            Operation::Connect
        };
        self.fail(operation, frame.cause());
    }
}
