//! Queries about a channel's messages, and their results. Nodes exchange them, so add variants at the end.

use accord_machine::Committed;
use accord_machine::Extent;
use accord_machine::Message;
use accord_machine::Pos;
use accord_machine::channel::Change;
use accord_machine::channel::Included;
use accord_machine::channel::{ChangeKind, StateSnapshot};
use bincode::Decode;
use bincode::Encode;

/// A range of messages to read.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub enum Range {
    /// The newest messages, newest first.
    Latest { limit: usize },
    /// The messages below `seq`, newest first.
    Before { seq: u64, limit: usize },
    /// The messages above `seq`, oldest first.
    After { seq: u64, limit: usize },
}

#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub enum Query {
    /// No messages, only [`Messages::extent`].
    Extent,
    Range(Range),
    /// The replies above `after` in the thread of `root`, oldest first.
    Replies {
        root: u64,
        after: u64,
        limit: usize,
    },
    /// The messages below `before` that contain all the words, newest first.
    Search {
        words: String,
        before: u64,
        limit: usize,
    },
    Replay(Replay),
    /// The state's keys that start with `prefix`, as a snapshot at the position `at`.
    State {
        prefix: String,
        at: Pos,
    },
    /// A replay for a subscriber that has received a snapshot of the state at `state_at`.
    ReplayAfterSnapshot {
        replay: Replay,
        state_at: Pos,
    },
    /// The replies below `before` in the thread of `root`, newest first. Only a channel's leader asks for them.
    RepliesBefore {
        root: u64,
        before: u64,
        limit: usize,
    },
    /// The reactions with `key` to the message `seq`, as changes, of the users whose names sort after `after`.
    Reactions {
        seq: u64,
        key: String,
        after: String,
        limit: usize,
    },
    /// A range without the replies in threads. A deep read skips far more of them, and waits for a turn as a search does.
    Timeline {
        range: Range,
        is_deep: bool,
    },
}

/// A request for the page that follows a subscriber's cursor.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub struct Replay {
    pub after: Pos,
    /// Whether the subscriber gets changes as well as messages.
    pub has_changes: bool,
    pub included: Option<Included>,
    /// The maximum number of messages and changes.
    pub limit: usize,
    /// The page ends with the event that brings its texts to this size.
    pub bytes_max: usize,
}

impl Query {
    /// Returns the position after which the query must find every message.
    pub fn cursor(&self) -> Option<Pos> {
        match self {
            Query::Range(Range::After { seq, .. })
            | Query::Timeline {
                range: Range::After { seq, .. },
                ..
            } => Some(Pos::of(*seq)),
            Query::Replay(replay) | Query::ReplayAfterSnapshot { replay, .. } => Some(replay.after),
            Query::Extent
            | Query::Range(_)
            | Query::Replies { .. }
            | Query::RepliesBefore { .. }
            | Query::Search { .. }
            | Query::Reactions { .. }
            | Query::Timeline { .. }
            | Query::State { .. } => None,
        }
    }
}

/// The result of a query.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct Messages {
    /// The messages in their current form, in the order that the query specifies.
    pub messages: Vec<Message>,
    /// The changes in a replay, or the snapshot of the state.
    pub changes: Vec<Change>,
    /// The `seq` of the last message on the replica that served the read.
    pub head: u64,
    /// The bounds of that replica's history.
    pub extent: Extent,
    /// The position that a replay has reached, or at which a search, a thread or a timeline continues.
    pub next: Option<Pos>,
}

impl Messages {
    pub fn empty(extent: Extent) -> Messages {
        Messages {
            messages: Vec::new(),
            changes: Vec::new(),
            head: extent.pos.seq,
            extent,
            next: None,
        }
    }

    /// Returns the result from a replica whose version has no changes.
    pub fn of_posts(messages: Vec<Message>, head: u64) -> Messages {
        Messages {
            messages,
            ..Messages::empty(Extent::of_posts(head))
        }
    }

    /// Returns the snapshot of the state, if the result is one.
    pub fn snapshot(&self) -> Option<&StateSnapshot> {
        match &self.changes.first()?.kind {
            ChangeKind::Snapshot(snapshot) => Some(snapshot),
            _ => None,
        }
    }

    /// Converts the result of a replay that started at `after`.
    pub fn into_replayed(self, after: Pos) -> Committed {
        Committed {
            after,
            through: self.next.unwrap_or(after),
            messages: self.messages,
            changes: self.changes,
        }
    }
}
