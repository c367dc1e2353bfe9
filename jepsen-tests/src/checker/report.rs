//! What a check found.

use std::collections::BTreeMap;
use std::fmt;

use serde::{Deserialize, Serialize};

use super::figures::Figures;
use crate::history::{ChannelIx, Nanos, Operation};

/// How many anomalies of one property a report describes. A broken run breaks a promise thousands of times over; the
/// first ones show what happened, and all are counted.
pub const ANOMALIES_KEPT_MAX: usize = 20;

/// How many operations or streams an anomaly names.
pub const WITNESSES_MAX: usize = 10;

/// What a check found in a history.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Report {
    /// At most [`ANOMALIES_KEPT_MAX`] of each property, as they were found.
    pub anomalies: Vec<Anomaly>,
    /// How often each property was broken, those left out of `anomalies` included. A property that
    /// held is absent.
    pub counts: BTreeMap<Property, u64>,
    /// Properties that the history says too little about to be checked in full, and why. A run
    /// with any of these has not passed: it is unknown.
    pub unchecked: Vec<(Property, String)>,
    pub figures: Figures,
}

impl Report {
    /// Whether every property held, as far as it could be checked.
    pub fn is_clean(&self) -> bool {
        self.counts.is_empty()
    }

    pub(crate) fn add(&mut self, anomaly: Anomaly) {
        let count = self.counts.entry(anomaly.property).or_default();
        *count += 1;
        if *count <= ANOMALIES_KEPT_MAX as u64 {
            self.anomalies.push(anomaly);
        }
    }
}

/// One broken promise.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Anomaly {
    pub property: Property,
    /// One sentence for a reader, with the ids, seqs and nodes that matter.
    pub what: String,
    /// The stretch of the run in which it shows. Beginning and end are the same for what is seen
    /// at one moment, and both zero where only the final logs show it.
    pub at: (Nanos, Nanos),
    /// The channel of the messages; none for what concerns the directory or a whole node.
    pub channel: Option<ChannelIx>,
    /// Operations that prove it, by [`crate::history::Operation::id`]; at most [`WITNESSES_MAX`].
    pub operations: Vec<u64>,
    /// Streams that prove it, by [`crate::history::Stream::id`]; at most [`WITNESSES_MAX`].
    pub streams: Vec<u64>,
}

impl Anomaly {
    pub(crate) fn new(property: Property, what: String) -> Anomaly {
        Anomaly {
            property,
            what,
            at: (0, 0),
            channel: None,
            operations: Vec::new(),
            streams: Vec::new(),
        }
    }

    pub(super) fn channel(mut self, channel: ChannelIx) -> Anomaly {
        self.channel = Some(channel);
        self
    }

    pub(super) fn at(mut self, from: Nanos, to: Nanos) -> Anomaly {
        self.at = (from.min(to), from.max(to));
        self
    }

    /// While the operation ran; one that never returned counts by its beginning.
    pub(super) fn during(self, operation: &Operation) -> Anomaly {
        let returned = operation.returned.unwrap_or(operation.invoked);
        self.at(operation.invoked, returned)
    }

    pub(super) fn operations(mut self, ids: impl IntoIterator<Item = u64>) -> Anomaly {
        self.operations.extend(ids);
        self.operations.truncate(WITNESSES_MAX);
        self
    }

    pub(super) fn streams(mut self, ids: impl IntoIterator<Item = u64>) -> Anomaly {
        self.streams.extend(ids);
        self.streams.truncate(WITNESSES_MAX);
        self
    }
}

impl fmt::Display for Anomaly {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "{}: {}", self.property, self.what)
    }
}

/// The promises that are checked. F stands for the final log of a channel, as read from every node
/// after healing.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum Property {
    P1,
    P2,
    P3,
    P4,
    P5,
    P6,
    P7,
    P8,
    P9,
    P10,
    P11,
    P12,
    P13,
    P14,
    P15,
    P16,
    P17,
    P18,
    P19,
    P20,
    P21,
    P22,
    P23,
    P24,
    P25,
    P26,
    P27,
    P28,
    P29,
    P30,
    P31,
    P32,
    P33,
    P34,
    P35,
    P36,
    P37,
    P38,
    P39,
    P40,
    P41,
    P42,
    P43,
    P44,
    P45,
    P46,
    P47,
    P48,
    P49,
    P50,
    P51,
    P52,
    P53,
    P54,
    P55,
}

impl Property {
    pub const ALL: [Property; 55] = [
        Property::P1,
        Property::P2,
        Property::P3,
        Property::P4,
        Property::P5,
        Property::P6,
        Property::P7,
        Property::P8,
        Property::P9,
        Property::P10,
        Property::P11,
        Property::P12,
        Property::P13,
        Property::P14,
        Property::P15,
        Property::P16,
        Property::P17,
        Property::P18,
        Property::P19,
        Property::P20,
        Property::P21,
        Property::P22,
        Property::P23,
        Property::P24,
        Property::P25,
        Property::P26,
        Property::P27,
        Property::P28,
        Property::P29,
        Property::P30,
        Property::P31,
        Property::P32,
        Property::P33,
        Property::P34,
        Property::P35,
        Property::P36,
        Property::P37,
        Property::P38,
        Property::P39,
        Property::P40,
        Property::P41,
        Property::P42,
        Property::P43,
        Property::P44,
        Property::P45,
        Property::P46,
        Property::P47,
        Property::P48,
        Property::P49,
        Property::P50,
        Property::P51,
        Property::P52,
        Property::P53,
        Property::P54,
        Property::P55,
    ];

    /// The promise in words.
    pub fn statement(self) -> &'static str {
        match self {
            Property::P1 => "every acknowledged append is in F on every node",
            Property::P2 => "an acknowledged seq is the place in F, and all nodes hold the same F",
            Property::P3 => "F holds nothing twice",
            Property::P4 => "F holds nothing that nobody sent and nothing that failed",
            Property::P5 => "what was sent after something was seen comes after it",
            Property::P6 => "every read is the contiguous stretch of F that it asked for",
            Property::P7 => "a linearizable read sees all that was seen before it began",
            Property::P8 => "what one session sees on one node never goes back",
            Property::P9 => "a linearizable read on any node sees the reader's own writes",
            Property::P10 => "a stream is gapless, ordered, without repeats, and all in F",
            Property::P11 => "a resumed stream goes on at the next seq",
            Property::P12 => "after healing every stream reaches the head",
            Property::P13 => "one key is one message and one answer",
            Property::P14 => {
                "after healing every node is ready, every channel writable within 30 s, and all \
                 replicas agree"
            }
            Property::P15 => {
                "every command in F has one reply, after it, by the agent that it calls"
            }
            Property::P16 => "every reply in F answers a command in F",
            Property::P17 => {
                "a channel with a healthy majority is never 15 s without an append that is \
                 acknowledged within 3 s"
            }
            Property::P18 => "a follower that applies every frame to its page equals a fresh read",
            Property::P19 => "positions strictly increase, and one position is one change",
            Property::P20 => "an acknowledged write is never lost or undone, and no other is shown",
            Property::P21 => "deleted text is never read or replayed",
            Property::P22 => "a streamed message is exactly its appends, once each and in order",
            Property::P23 => "retention removes the oldest messages for good, and no others",
            Property::P24 => "deletions and renames of channels and servers are final",
            Property::P25 => {
                "a restored channel is a prefix that includes all earlier acknowledgements"
            }
            Property::P26 => "restored replicas are equal, and the last backup equals the original",
            Property::P27 => {
                "backups verify and restore, and a restored channel takes writes in a new era"
            }
            Property::P28 => {
                "a private channel admits no outsider, and no removed or blocked user after 5 s"
            }
            Property::P29 => "a member is admitted, and linearizable lists show the members",
            Property::P30 => "a read mark is never lost, moved back or invented",
            Property::P31 => "after healing all nodes and `me` sockets show the same lists",
            Property::P32 => "a transaction commits only if its conditions hold",
            Property::P33 => "a transaction applies at most once, and has one correct result",
            Property::P34 => "transactions and reads of the state follow real time",
            Property::P35 => "a read returns the whole state at its position, on every node",
            Property::P36 => "a rejection is true of the state at some time during its request",
            Property::P37 => "a transaction's message and its state commit together",
            Property::P38 => "a listener misses no write, and ends with the state",
            Property::P39 => {
                "a serial agent answers in log order, and its count equals its replies"
            }
            Property::P40 => {
                "a server with a quota stores each acknowledged write, and no refused one"
            }
            Property::P41 => "a full server does not refuse the retry of a stored post",
            Property::P42 => {
                "after healing usage equals the content, and all nodes follow the quota"
            }
            Property::P43 => "a worker's job ends as its requests say, with one answer",
            Property::P44 => "an answer is one attempt's text, with every acknowledged append",
            Property::P45 => "only the current lease acts, until its time is up or a restore",
            Property::P46 => "a claim has the job's last checkpoint, input and command",
            Property::P47 => "a follower of streamed answers ends with what a fresh read returns",
            Property::P48 => "a subscription's mirror ends with what a fresh read returns",
            Property::P49 => "a channel's batches arrive in order, and without holes",
            Property::P50 => {
                "a subscription delivers every write, although nobody wakes its channel"
            }
            Property::P51 => "a pull that begins after a deletion does not get the text",
            Property::P52 => "after healing a subscription's lag falls to 0",
            Property::P53 => {
                "a server admits exactly its members, and an invitation keeps its limit"
            }
            Property::P54 => "an external id names one server or channel",
            Property::P55 => "after healing the inbox and a search of the server equal fresh reads",
        }
    }
}

impl fmt::Display for Property {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Debug::fmt(self, out)
    }
}
