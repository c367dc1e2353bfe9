//! An in-memory channel for the benchmarks and the allocation test.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::ops::Bound;

use accord_machine::channel::{Command, Extended, Extras, Post};
use accord_machine::{
    Applied, BatchBuilder, EncodedCommand, KEPT_PARTS_MAX, Kind, Machine, Overlay, PartBuilder,
    Row, SessionId, View, ViewError,
};
use accord_types::{Order, Table, Write};
use bytes::Bytes;

/// The typical number of posts that one node sends to one channel in a part under load.
pub const POSTS: u64 = 64;
pub const BODY_BYTES: usize = 128;

#[derive(Debug, Default)]
pub struct Rows {
    pub state: BTreeMap<Vec<u8>, Vec<u8>>,
    index: BTreeMap<Vec<u8>, Vec<u8>>,
    /// The number of lookups and scans.
    pub reads: Cell<u64>,
}

impl Rows {
    fn table(&self, table: Table) -> &BTreeMap<Vec<u8>, Vec<u8>> {
        match table {
            Table::State => &self.state,
            Table::Index => &self.index,
        }
    }

    fn write(&mut self, write: Write) {
        let (Write::Put { table, .. } | Write::Delete { table, .. }) = &write;
        let rows = match table {
            Table::State => &mut self.state,
            Table::Index => &mut self.index,
        };
        match write {
            Write::Put { key, value, .. } => rows.insert(key, value),
            Write::Delete { key, .. } => rows.remove(&key),
        };
    }
}

impl View for Rows {
    fn get(&self, table: Table, key: &[u8]) -> Result<Option<Vec<u8>>, ViewError> {
        self.reads.update(|reads| reads + 1);
        Ok(self.table(table).get(key).cloned())
    }

    fn scan(
        &self,
        table: Table,
        from: Bound<&[u8]>,
        to: Bound<&[u8]>,
        order: Order,
        limit: usize,
    ) -> Result<Vec<Row>, ViewError> {
        self.reads.update(|reads| reads + 1);
        let rows = self.table(table).range::<[u8], _>((from, to));
        let owned = |(key, value): (&Vec<u8>, &Vec<u8>)| (key.clone(), value.clone());
        Ok(match order {
            Order::Ascending => rows.take(limit).map(owned).collect(),
            Order::Descending => rows.rev().take(limit).map(owned).collect(),
        })
    }
}

/// A channel that receives consecutive batches from one session.
pub struct Channel {
    pub machine: Machine,
    pub rows: Rows,
    body: String,
    /// The key of the last post, and those of the next batch. Empty if the posts have no keys.
    keys: Vec<String>,
    posted: u64,
    log_index: u64,
}

impl Channel {
    pub fn new() -> Channel {
        let rows = Rows::default();
        Channel {
            machine: Machine::load(Kind::Channel, &rows).expect("no rows can be read"),
            rows,
            body: "x".repeat(BODY_BYTES),
            keys: Vec::new(),
            posted: 0,
            log_index: 0,
        }
    }

    /// Returns a channel whose posts each have a key, and follow the one before.
    pub fn keyed() -> Channel {
        Channel {
            keys: keys_after(0),
            ..Channel::new()
        }
    }

    pub fn commands(&self) -> Vec<Command<'_>> {
        let post = |number: u64| Post {
            id: u128::from(self.posted + number).to_be_bytes(),
            username: "user",
            body: &self.body,
            key: None,
            expected_head: None,
            reply_to: None,
        };
        if self.keys.is_empty() {
            return (0..POSTS).map(post).map(Command::Post).collect();
        }
        let keyed = self
            .keys
            .windows(2)
            .zip(0..)
            .map(|(keys, number)| Extended {
                base: Post {
                    key: Some(&keys[1]),
                    ..post(number)
                },
                extras: Extras {
                    follows: (self.posted + number > 0).then_some(&keys[0]),
                    ..Extras::default()
                },
            });
        keyed.map(Command::ExtendedPost).collect()
    }

    /// Encodes the commands as a part, and the part as a batch.
    pub fn encode(&self, commands: &[Command<'_>]) -> Bytes {
        let session = SessionId {
            node: 1,
            sequence: 1,
        };
        let mut part = PartBuilder::new(session, self.posted + 1).keeping(KEPT_PARTS_MAX);
        for command in commands {
            part.push(&EncodedCommand::new(command))
                .expect("it is within bounds");
        }
        let mut batch = BatchBuilder::new();
        batch
            .push(part.finish().expect("it is not empty"))
            .expect("it is within bounds");
        batch.finish(1_700_000_000_000).expect("it is not empty")
    }

    /// Applies a batch. Pass the returned writes to [`Channel::keep`].
    pub fn apply(&mut self, payload: &Bytes) -> (Applied, Vec<Write>) {
        self.log_index += 1;
        let mut overlay = Overlay::new(&self.rows);
        let applied = self.machine.apply(&mut overlay, self.log_index, payload);
        let applied = applied.expect("rows in memory can be read");
        (applied, overlay.into_writes())
    }

    pub fn keep(&mut self, applied: &Applied, writes: Vec<Write>) {
        let committed = applied.committed.as_ref();
        let messages = committed.map_or(0, |committed| committed.messages.len());
        assert_eq!(messages as u64, POSTS, "every post became a message");
        self.posted += POSTS;
        if !self.keys.is_empty() {
            self.keys = keys_after(self.posted);
        }
        for write in writes {
            self.rows.write(write);
        }
    }
}

fn keys_after(posted: u64) -> Vec<String> {
    let numbers = posted..=posted + POSTS;
    numbers.map(|number| format!("{number:030}")).collect()
}
