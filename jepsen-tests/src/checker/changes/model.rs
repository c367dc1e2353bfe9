//! The versions that a channel's messages went through, derived from the writes alone.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;

use serde_json::Value;

use crate::history::Nanos;
use crate::history::changes::{Connection, Event, Frame, Message, Op, Outcome, Pos, Read, Write};

/// The cluster interrupts a stream that gets no append for this long.
pub const STREAM_IDLE_MAX: Nanos = 5 * 60 * 1_000_000_000;

pub struct Channel<'h> {
    pub events: Vec<&'h Event>,
    pub id: &'h str,
    pub max_messages: Option<u64>,
    pub max_age_ms: Option<u64>,
    /// When a deletion was requested, and when it was acknowledged.
    pub doomed_at: Option<Nanos>,
    pub deleted_at: Option<Nanos>,
    /// By `seq`.
    pub messages: BTreeMap<u64, Versions<'h>>,
    /// Posts with an unknown outcome, and so with an unknown `seq`. Nobody changes them.
    pub uncertain: Vec<Versions<'h>>,
    /// The highest position that any client had seen, by time. Both rise.
    frontier: Vec<(Nanos, Pos)>,
}

/// Everything that was written to one message.
pub struct Versions<'h> {
    pub author: &'h str,
    pub thread: Option<u64>,
    pub contents: Vec<Step<Content>>,
    /// By key and user. Each list begins with "off".
    pub reactions: BTreeMap<&'h str, BTreeMap<&'h str, Vec<Step<bool>>>>,
    /// The text of each append, by index.
    pub appends: BTreeMap<u64, &'h str>,
    /// The acknowledged replies.
    pub replies: Vec<u64>,
    /// The earliest time at which the cluster may have interrupted this stream.
    interruptible_from: Option<Nanos>,
}

/// A value that a write has set, or may have set.
pub struct Step<T> {
    pub value: T,
    pub invoked: Nanos,
    acknowledged: Option<Nanos>,
    /// The write took effect at or before this position. None if its outcome is unknown.
    pub pos: Option<Pos>,
}

/// The part of a message that its author controls.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Content {
    pub text: String,
    pub data: Option<Value>,
    pub edited: bool,
    pub deleted: bool,
    pub streaming: bool,
    pub interrupted: bool,
}

impl<'h> Channel<'h> {
    /// The cluster may have interrupted any stream that was open during `time_jumps`.
    pub fn new(events: Vec<&'h Event>, time_jumps: Option<&RangeInclusive<Nanos>>) -> Self {
        let mut channel = Self {
            events: events.clone(),
            id: "",
            max_messages: None,
            max_age_ms: None,
            doomed_at: None,
            deleted_at: None,
            messages: BTreeMap::new(),
            uncertain: Vec::new(),
            frontier: Vec::new(),
        };
        for event in events {
            match event {
                Event::Created {
                    id,
                    max_messages,
                    max_age_ms,
                } => {
                    channel.id = id;
                    (channel.max_messages, channel.max_age_ms) = (*max_messages, *max_age_ms);
                }
                Event::Write(write) if write.outcome != Outcome::Fail => channel.add(write),
                Event::Deletion {
                    invoked,
                    acknowledged,
                } => {
                    channel.doomed_at = Some(*invoked);
                    channel.deleted_at = *acknowledged;
                }
                _ => {}
            }
        }
        for versions in channel.messages.values_mut().chain(&mut channel.uncertain) {
            if let Some(period) = time_jumps {
                versions.allow_interruption(period);
            }
            versions.allow_idle_timeout();
        }
        channel.frontier = channel.sightings();
        channel
    }

    /// Whether the cluster may have interrupted this stream by itself, at or before `time`.
    pub fn may_be_interrupted(&self, seq: u64, time: Nanos) -> bool {
        let from = self.messages.get(&seq).and_then(|it| it.interruptible_from);
        from.is_some_and(|from| from <= time)
    }

    pub fn has_retention(&self) -> bool {
        self.max_messages.is_some() || self.max_age_ms.is_some()
    }

    pub fn writes(&self) -> impl Iterator<Item = &'h Write> {
        self.events.iter().filter_map(|event| match event {
            Event::Write(write) => Some(write),
            _ => None,
        })
    }

    /// All reads, including the pages of followers.
    pub fn reads(&self) -> impl Iterator<Item = &'h Read> {
        self.events.iter().filter_map(|event| match event {
            Event::Read(read) => Some(read),
            Event::Reload { page, .. } => page.as_ref(),
            _ => None,
        })
    }

    pub fn connections(&self) -> impl Iterator<Item = &'h Connection> {
        self.events.iter().filter_map(|event| match event {
            Event::Connection(connection) => Some(connection),
            _ => None,
        })
    }

    pub fn frames(&self) -> impl Iterator<Item = &'h Frame> {
        self.connections().flat_map(|connection| &connection.frames)
    }

    /// The highest position that any client had seen before `time`.
    pub fn seen_before(&self, time: Nanos) -> Pos {
        let until = self.frontier.partition_point(|(at, _)| *at < time);
        self.frontier[..until]
            .last()
            .map(|(_, pos)| *pos)
            .unwrap_or_default()
    }

    fn add(&mut self, write: &'h Write) {
        if let Op::Post {
            text,
            data,
            thread,
            streaming,
        } = &write.op
        {
            let content = Content {
                text: text.clone(),
                data: data.clone(),
                streaming: *streaming,
                ..Content::default()
            };
            self.add_post(write, *thread, content);
        } else if let Some(versions) = write
            .op
            .target()
            .and_then(|seq| self.messages.get_mut(&seq))
        {
            versions.add_change(write);
        }
    }

    fn add_post(&mut self, write: &'h Write, thread: Option<u64>, content: Content) {
        let versions = Versions {
            author: &write.user,
            thread,
            contents: vec![Step::new(content, write)],
            reactions: BTreeMap::new(),
            appends: BTreeMap::new(),
            replies: Vec::new(),
            interruptible_from: None,
        };
        let Some(ack) = write.ack() else {
            return self.uncertain.push(versions);
        };
        self.messages.insert(ack.seq, versions);
        if let Some(root) = thread.and_then(|root| self.messages.get_mut(&root)) {
            root.replies.push(ack.seq);
        }
    }

    fn sightings(&self) -> Vec<(Nanos, Pos)> {
        let acks = self
            .writes()
            .filter_map(Write::ack)
            .map(|ack| (ack.received, ack.pos));
        let reads = self
            .reads()
            .filter_map(|read| Some((read.returned, read.pos?)));
        let frames = self.frames().map(|frame| (frame.at, frame.pos));
        let mut all: Vec<_> = acks.chain(reads).chain(frames).collect();
        all.sort_unstable();
        all.dedup_by(|later, kept| later.1 <= kept.1);
        all
    }
}

impl<'h> Versions<'h> {
    pub fn is_stream(&self) -> bool {
        self.contents[0].value.streaming
    }

    /// Whether the deletion is acknowledged, at or before `pos`.
    pub fn is_deleted_at(&self, pos: Pos) -> bool {
        self.contents
            .last()
            .is_some_and(|last| last.value.deleted && last.is_within(pos))
    }

    /// Whether every change that was invoked by `time` lies at or before `pos`.
    pub fn is_settled(&self, pos: Pos, time: Nanos) -> bool {
        let mut reactions = self.reactions.values().flat_map(BTreeMap::values);
        possible(&self.contents, pos, time).len() == 1
            && reactions.all(|steps| possible(steps, pos, time).len() == 1)
    }

    /// Adds a possible interruption after each streaming version that may have been current during `period`.
    fn allow_interruption(&mut self, period: &RangeInclusive<Nanos>) {
        let mut steps = std::mem::take(&mut self.contents).into_iter().peekable();
        while let Some(step) = steps.next() {
            let next = steps.peek();
            let replaced = next.and_then(|it| it.acknowledged);
            let is_exposed = step.value.streaming
                && step.invoked <= *period.end()
                && replaced.is_none_or(|at| at >= *period.start());
            let from = step.invoked.max(*period.start());
            // The steps must stay sorted by this time.
            let invoked = next.map_or(from, |next| from.min(next.invoked));
            let interruption = is_exposed.then(|| step.interrupted_at(invoked));
            if is_exposed {
                self.interruptible_from.get_or_insert(from);
            }
            self.contents.push(step);
            self.contents.extend(interruption);
        }
    }

    /// Adds a possible interruption for each streaming version that may have been current for the whole idle limit.
    fn allow_idle_timeout(&mut self) {
        for index in (0..self.contents.len()).rev() {
            let (step, later) = (&self.contents[index], &self.contents[index + 1..]);
            let deadline = step.invoked + STREAM_IDLE_MAX;
            let replaced = later.iter().find_map(|it| it.acknowledged);
            if !step.value.streaming || replaced.is_some_and(|at| at < deadline) {
                continue;
            }
            // The steps must stay sorted by time, and the timeout must not outlast the next acknowledged write.
            let is_earlier = |it: &&Step<_>| it.acknowledged.is_none() && it.invoked <= deadline;
            let skipped = later.iter().take_while(is_earlier).count();
            let next = later.get(skipped).map_or(deadline, |it| it.invoked);
            let timeout = step.interrupted_at(deadline.min(next));
            self.contents.insert(index + 1 + skipped, timeout);
            let from = self.interruptible_from.get_or_insert(deadline);
            *from = deadline.min(*from);
        }
    }

    fn add_change(&mut self, write: &'h Write) {
        let mut content = self
            .contents
            .last()
            .expect("the post is a version")
            .value
            .clone();
        match &write.op {
            Op::Post { .. } => return,
            Op::React { key, on, .. } => {
                let off = Step {
                    value: false,
                    invoked: 0,
                    acknowledged: Some(0),
                    pos: Some(Pos::default()),
                };
                let steps = self.reactions.entry(key).or_default().entry(&write.user);
                return steps
                    .or_insert_with(|| vec![off])
                    .push(Step::new(*on, write));
            }
            Op::Edit {
                text,
                data,
                keeps_data,
                ..
            } => {
                content.edited = true;
                content.text = text.clone().unwrap_or(content.text);
                if !keeps_data {
                    content.data.clone_from(data);
                }
            }
            Op::Delete { .. } => {
                content = Content {
                    deleted: true,
                    ..Content::default()
                }
            }
            Op::Append {
                index, text, end, ..
            } => {
                self.appends.insert(*index, text);
                content.text.push_str(text);
                content.streaming = !end;
            }
            Op::Stop { .. } => (content.streaming, content.interrupted) = (false, true),
        }
        self.contents.push(Step::new(content, write));
    }
}

impl<T> Step<T> {
    fn new(value: T, write: &Write) -> Self {
        Self {
            value,
            invoked: write.invoked,
            acknowledged: write.ack().map(|ack| ack.received),
            pos: write.ack().map(|ack| ack.pos),
        }
    }

    fn is_within(&self, pos: Pos) -> bool {
        self.pos.is_some_and(|own| own <= pos)
    }
}

impl Step<Content> {
    /// Returns the step by which the cluster may have interrupted this version, from `invoked` on.
    fn interrupted_at(&self, invoked: Nanos) -> Self {
        Self {
            value: Content {
                streaming: false,
                interrupted: true,
                ..self.value.clone()
            },
            invoked,
            acknowledged: None,
            pos: None,
        }
    }
}

impl Content {
    pub fn of(message: &Message) -> Self {
        Self {
            text: message.message.clone(),
            data: message.data.clone(),
            edited: message.edited_at.is_some(),
            deleted: message.deleted,
            streaming: message.streaming,
            interrupted: message.interrupted,
        }
    }
}

/// The steps that a state may show if it includes everything up to `floor` and was seen by `time`.
pub fn possible<T>(steps: &[Step<T>], floor: Pos, time: Nanos) -> &[Step<T>] {
    let invoked = &steps[..steps.partition_point(|step| step.invoked <= time)];
    let oldest = invoked.iter().rposition(|step| step.is_within(floor));
    &invoked[oldest.unwrap_or(0)..]
}
