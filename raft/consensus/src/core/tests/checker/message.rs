//! What is on its way between two nodes.

use accord_types::Entry;
use accord_types::LogId;
use accord_types::NodeId;
use accord_types::Vote;

use crate::core::FastAppend;
use crate::core::FastVoteRequest;
use crate::core::LearnsOfCommits;
use crate::core::Sent;

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Message {
    pub from: NodeId,
    pub to: NodeId,
    pub body: Body,
}

/// A request without a call is a duplicate, or has timed out: its answer goes nowhere.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Body {
    Append(FastAppend, Option<Call>),
    Vote(FastVoteRequest, Option<Call>),
    Answer(Call, Answer),
    FullRaft(Rpc),
}

/// A caller's wait for an answer. The transport ends each exactly once.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Call {
    pub caller: NodeId,
    /// How often the caller's replica had been opened again.
    pub opening: u8,
    /// None for a vote request.
    pub sent: Option<Sent>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Answer {
    Taken(LearnsOfCommits),
    Granted,
    Refused,
    /// The link broke, and the caller sees the other node down.
    Lost,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Rpc {
    Vote {
        vote: Vote,
        last: LogId,
    },
    Granted,
    Append {
        vote: Vote,
        log: Vec<Entry>,
        commit: u64,
    },
    Matched(LogId),
}

impl Message {
    pub fn answer(from: NodeId, call: Call, answer: Answer) -> Message {
        Message {
            from,
            to: call.caller,
            body: Body::Answer(call, answer),
        }
    }

    /// Messages with the same link keep their order, unless a fault changes it. Answers have a link of their own.
    pub fn link(&self) -> (NodeId, NodeId, bool) {
        (self.from, self.to, matches!(self.body, Body::Answer(..)))
    }

    pub fn call(&self) -> Option<Call> {
        match self.body {
            Body::Append(_, call) | Body::Vote(_, call) => call,
            Body::Answer(call, _) => Some(call),
            Body::FullRaft(_) => None,
        }
    }

    /// What the caller gets if this message is lost.
    pub fn lost(&self) -> Option<Message> {
        let call = self.call()?;
        let called = if call.caller == self.from {
            self.to
        } else {
            self.from
        };
        Some(Message::answer(called, call, Answer::Lost))
    }

    /// The same request without its call; none for an answer.
    pub fn orphaned(&self) -> Option<Message> {
        let body = match &self.body {
            Body::Append(request, _) => Body::Append(request.clone(), None),
            Body::Vote(request, _) => Body::Vote(*request, None),
            Body::Answer(..) | Body::FullRaft(_) => return None,
        };
        Some(Message { body, ..*self })
    }
}
