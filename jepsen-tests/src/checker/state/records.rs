//! The records of one workload, by type.

use std::collections::BTreeMap;

use serde_json::Value;

use crate::history::changes::Pos;
use crate::history::state::{
    Attempt, Connection, Content, Event, Kind, Outcome, RECEIPTS, Read, State, Transaction,
};
use crate::history::{History, Seen};

pub(super) struct Records<'h> {
    pub kind: Kind,
    /// The channel's id.
    pub id: &'h str,
    pub listeners: u32,
    /// By id.
    pub transactions: BTreeMap<u64, Sent<'h>>,
    /// With the final ones.
    pub reads: Vec<&'h Read>,
    pub connections: Vec<&'h Connection>,
    pub end: Option<Pos>,
    pub finals: Vec<(&'h Read, &'h [Seen])>,
    /// The node, log index and hash of each replica.
    pub hashes: Vec<(u64, u64, &'h str)>,
    restored: Vec<&'h State>,
}

pub(super) struct Sent<'h> {
    pub transaction: &'h Transaction,
    /// In order.
    attempts: Vec<&'h Attempt>,
}

impl<'h> Records<'h> {
    pub fn all(history: &'h History) -> impl Iterator<Item = Self> {
        let mut all = BTreeMap::new();
        for entry in &history.state {
            let kind = entry.workload;
            let records = all.entry(kind).or_insert_with(|| Self::new(kind));
            records.take(&entry.event);
        }
        all.into_values().map(|mut records| {
            let restores = history.restores.iter();
            let channels =
                restores.filter_map(|it| it.result.as_ref().ok()?.channels.get(records.id));
            records.restored = channels.filter_map(|it| it.state.as_ref()).collect();
            records
        })
    }

    fn new(kind: Kind) -> Self {
        Self {
            kind,
            id: "",
            listeners: 0,
            transactions: BTreeMap::new(),
            reads: Vec::new(),
            connections: Vec::new(),
            end: None,
            finals: Vec::new(),
            hashes: Vec::new(),
            restored: Vec::new(),
        }
    }

    fn take(&mut self, event: &'h Event) {
        match event {
            Event::Created { id, listeners } => (self.id, self.listeners) = (id, *listeners),
            Event::Transaction(transaction) => {
                let sent = Sent {
                    transaction,
                    attempts: Vec::new(),
                };
                self.transactions.insert(transaction.id, sent);
            }
            Event::Attempt(attempt) => {
                if let Some(sent) = self.transactions.get_mut(&attempt.id) {
                    sent.attempts.push(attempt);
                }
            }
            Event::Read(read) => self.reads.push(read),
            Event::Connection(connection) => self.connections.push(connection),
            Event::End(pos) => self.end = Some(*pos),
            Event::Final { read, messages } => {
                self.reads.push(read);
                self.finals.push((read, messages));
            }
            Event::Hash { node, index, hash } => self.hashes.push((*node, *index, hash)),
        }
    }

    /// Returns why the positions of some commits may be unknown.
    pub fn incompleteness(&self) -> Option<String> {
        if self.finals.is_empty() {
            return Some("the run ended before the final reads".to_owned());
        }
        let mut all = self.transactions.values();
        let open = all.find(|sent| sent.transaction.has_key && sent.is_unknown())?;
        Some(format!("transaction {} has no result", open.transaction.id))
    }

    /// Returns the position of each transaction whose [receipt](RECEIPTS) anybody has seen, by id.
    pub fn receipts(&self) -> BTreeMap<u64, Pos> {
        let mut receipts = BTreeMap::new();
        let mut note = |key: &str, value: &Value, pos: Pos| {
            if let Some(id) = value.as_u64().filter(|_| key.starts_with(RECEIPTS)) {
                receipts.entry(id).or_insert(pos);
            }
        };
        let mut states: Vec<&State> = self.reads.iter().map(|read| &read.state).collect();
        states.extend(&self.restored);
        for frame in self.connections.iter().flat_map(|it| &it.frames) {
            match &frame.content {
                Content::Snapshot(state) => states.push(state),
                Content::Change { set, .. } => {
                    for (key, value) in set {
                        note(key, value, frame.pos);
                    }
                }
                Content::Message(_) | Content::Trim => {}
            }
        }
        for (key, shown) in states.into_iter().flat_map(|state| &state.values) {
            note(key, &shown.value, shown.version);
        }
        receipts
    }

    /// The messages of the first final read.
    pub fn log(&self) -> &'h [Seen] {
        self.finals.first().map_or(&[], |(_, messages)| messages)
    }
}

impl<'h> Sent<'h> {
    /// The attempts that returned a result.
    pub fn results(&self) -> impl Iterator<Item = &'h Attempt> {
        let attempts = self.attempts.iter().copied();
        attempts.filter(|attempt| attempt.outcome.is_result())
    }

    pub fn result(&self) -> Option<&'h Attempt> {
        self.results().next()
    }

    /// Whether it may have committed without an acknowledgement. An attempt in flight has no record, and a
    /// transaction with a key is always in flight until it has a result.
    pub fn is_unknown(&self) -> bool {
        let has_failed = self.attempts.iter().any(|it| it.outcome == Outcome::Fail);
        self.result().is_none() && (self.transaction.has_key || !has_failed)
    }
}
