//! Test support: in-memory rows, and a set of replicas that are checked for equality.

use std::collections::BTreeMap;
use std::ops::Bound;

use accord_types::{Order, Table, Write};
use bytes::Bytes;
use sha2::{Digest as _, Sha256};

#[cfg(test)]
use super::AgendaSummary;
use super::overlay::is_empty_range;
use super::{
    Applied, Batch, BatchBuilder, BatchError, EncodedCommand, Kind, Machine, MachineError, Overlay,
    PartBuilder, Row, SessionId, View, ViewError,
};

/// The number of rows that [`digest`] reads in one scan.
const DIGEST_PAGE_ROWS: usize = 1024;

/// The two tables of a group, in memory.
#[derive(Debug, Clone, Default)]
pub struct Rows {
    pub state: BTreeMap<Vec<u8>, Vec<u8>>,
    pub index: BTreeMap<Vec<u8>, Vec<u8>>,
    /// The payloads of the log entries, by index.
    pub log: BTreeMap<u64, Bytes>,
}

/// Compares only the rows, because a command without an effect still extends the log.
impl PartialEq for Rows {
    fn eq(&self, other: &Self) -> bool {
        self.state == other.state && self.index == other.index
    }
}

impl Rows {
    pub fn apply(&mut self, writes: Vec<Write>) {
        for write in writes {
            match write {
                Write::Put { table, key, value } => {
                    self.table_mut(table).insert(key, value);
                }
                Write::Delete { table, key } => {
                    self.table_mut(table).remove(&key);
                }
            }
        }
    }

    fn table(&self, table: Table) -> &BTreeMap<Vec<u8>, Vec<u8>> {
        match table {
            Table::State => &self.state,
            Table::Index => &self.index,
        }
    }

    fn table_mut(&mut self, table: Table) -> &mut BTreeMap<Vec<u8>, Vec<u8>> {
        match table {
            Table::State => &mut self.state,
            Table::Index => &mut self.index,
        }
    }
}

impl View for Rows {
    fn entry(&self, log_index: u64) -> Result<Option<Bytes>, ViewError> {
        Ok(self.log.get(&log_index).cloned())
    }

    /// Stops early, as storage does at its size limit.
    fn entries(&self, indexes: std::ops::Range<u64>, order: Order) -> Vec<(u64, Bytes)> {
        let entries = (self.log.range(indexes)).map(|(index, payload)| (*index, payload.clone()));
        match order {
            Order::Ascending => entries.take(5).collect(),
            Order::Descending => entries.rev().take(5).collect(),
        }
    }

    fn get(&self, table: Table, key: &[u8]) -> Result<Option<Vec<u8>>, ViewError> {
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
        if is_empty_range(from, to) {
            return Ok(Vec::new());
        }
        let rows = self.table(table).range::<[u8], _>((from, to));
        let owned = |(key, value): (&Vec<u8>, &Vec<u8>)| (key.clone(), value.clone());
        Ok(match order {
            Order::Ascending => rows.take(limit).map(owned).collect(),
            Order::Descending => rows.rev().take(limit).map(owned).collect(),
        })
    }
}

/// Replicas of one group that restart and write on different schedules. All must produce the same rows and
/// responses for each batch.
pub struct Replicas {
    kind: Kind,
    applied: u64,
    /// Never restarts, and writes after each batch.
    continuous: (Machine, Rows),
    /// Restarts after each batch.
    forgetful: Rows,
    /// Starts from a snapshot taken during the test.
    joined: Option<(Machine, Rows)>,
    /// Applies several batches before it writes.
    lazy: (Machine, Rows),
    waiting: Vec<(u64, Bytes, Applied)>,
}

/// The number of batches that the lazy replica applies before it writes.
const LAZY_BATCHES: usize = 3;

impl Replicas {
    pub fn new(kind: Kind) -> Self {
        let fresh = || {
            let rows = Rows::default();
            (Machine::load(kind, &rows).unwrap(), rows)
        };
        Self {
            kind,
            applied: 0,
            continuous: fresh(),
            forgetful: Rows::default(),
            joined: None,
            lazy: fresh(),
            waiting: Vec::new(),
        }
    }

    #[cfg(test)]
    pub fn rows(&self) -> &Rows {
        &self.continuous.1
    }

    /// Returns the log index of the last batch.
    #[cfg(test)]
    pub fn applied(&self) -> u64 {
        self.applied
    }

    #[cfg(test)]
    pub fn agenda_summary(&self) -> AgendaSummary {
        self.continuous.0.agenda_summary()
    }

    /// Starts a replica from a snapshot of the current rows.
    pub fn join(&mut self) {
        let rows = self.continuous.1.clone();
        self.joined = Some((Machine::load(self.kind, &rows).unwrap(), rows));
    }

    pub fn apply(&mut self, payload: &Bytes) -> Applied {
        // Skip some log indexes, as membership changes would.
        self.applied += 1 + self.applied % 2;
        let index = self.applied;
        let applied = apply(&mut self.continuous, index, payload);

        let mut loaded = (
            Machine::load(self.kind, &self.forgetful).unwrap(),
            std::mem::take(&mut self.forgetful),
        );
        assert_eq!(apply(&mut loaded, index, payload), applied);
        let seen = |machine: &Machine| {
            (
                machine.agenda_summary().due_ms,
                machine.agenda_summary().runs,
            )
        };
        assert_eq!(seen(&loaded.0), seen(&self.continuous.0));
        self.forgetful = loaded.1;
        assert_eq!(self.forgetful, self.continuous.1);

        if let Some(joined) = &mut self.joined {
            assert_eq!(apply(joined, index, payload), applied);
            assert_eq!(joined.1, self.continuous.1);
            assert_eq!(
                digest(&joined.1).unwrap(),
                digest(&self.continuous.1).unwrap()
            );
        }

        self.waiting.push((index, payload.clone(), applied.clone()));
        if self.waiting.len() == LAZY_BATCHES {
            self.catch_up();
        }
        applied
    }

    /// Applies the lazy replica's pending batches and writes the result.
    pub fn catch_up(&mut self) {
        let (machine, rows) = &mut self.lazy;
        let waiting = self.waiting.iter();
        rows.log
            .extend(waiting.map(|(index, payload, _)| (*index, payload.clone())));
        let below = rows.clone();
        let mut overlay = Overlay::new(&below);
        for (index, payload, applied) in self.waiting.drain(..) {
            assert_eq!(
                machine.apply(&mut overlay, index, &payload).unwrap(),
                applied
            );
        }
        rows.apply(overlay.into_writes());
        assert_eq!(*rows, self.continuous.1);
    }
}

fn apply((machine, rows): &mut (Machine, Rows), index: u64, payload: &Bytes) -> Applied {
    rows.log.insert(index, payload.clone());
    let mut overlay = Overlay::new(rows);
    let applied = machine.apply(&mut overlay, index, payload).unwrap();
    let writes = overlay.into_writes();
    rows.apply(writes);
    check_split(&applied);
    applied
}

/// Asserts that the parts' ranges cover all responses without gaps.
fn check_split(applied: &Applied) {
    let mut next = 0;
    for part in &applied.parts {
        assert_eq!(part.slots.start, next);
        assert!(!part.slots.is_empty());
        next = part.slots.end;
    }
    assert_eq!(next, applied.responses.len());
    assert_eq!(applied.by_part().count(), applied.parts.len());
}

/// Encodes commands as one part. Use [`PartBuilder`] to add them one at a time.
///
/// # Errors
/// The errors of [`PartBuilder::push`] and [`PartBuilder::finish`].
pub fn encode_part<C: bincode::Encode>(
    session: SessionId,
    first: u64,
    commands: &[C],
) -> Result<Bytes, BatchError> {
    encode_part_keeping(session, first, 0, commands)
}

/// Like [`encode_part`], for a part that asks the group to store results.
///
/// # Errors
/// As for [`encode_part`].
pub fn encode_part_keeping<C: bincode::Encode>(
    session: SessionId,
    first: u64,
    kept_parts: u8,
    commands: &[C],
) -> Result<Bytes, BatchError> {
    let mut part = PartBuilder::new(session, first).keeping(kept_parts);
    for command in commands {
        part.push(&EncodedCommand::new(command))?;
    }
    part.finish()
}

impl Batch<'_> {
    /// Joins encoded parts into the payload of a log entry.
    ///
    /// # Errors
    /// [`BatchError::Empty`] if `parts` is empty, [`BatchError::Full`] if the parts exceed a limit, or the
    /// error from `Part::peek`.
    pub fn concat(timestamp_ms: u64, parts: &[Bytes]) -> Result<Bytes, BatchError> {
        let mut batch = BatchBuilder::new();
        for part in parts {
            batch.push(part.clone())?;
        }
        batch.finish(timestamp_ms)
    }
}

/// Computes a SHA-256 hash of all rows of a group. Replicas that have applied the same entries have the same
/// hash. This reads every row, so use it only in tests and operator checks.
///
/// # Errors
/// If the rows cannot be read.
pub fn digest(view: &dyn View) -> Result<[u8; 32], MachineError> {
    let mut hash = Sha256::new();
    for (tag, table) in [(0_u8, Table::State), (1, Table::Index)] {
        let mut last: Option<Vec<u8>> = None;
        loop {
            let from = last.as_deref().map_or(Bound::Unbounded, Bound::Excluded);
            let to = Bound::Unbounded;
            let mut rows = view.scan(table, from, to, Order::Ascending, DIGEST_PAGE_ROWS)?;
            for (key, value) in &rows {
                // Length prefixes keep the boundary between key and value unambiguous.
                hash.update([tag]);
                for bytes in [key, value] {
                    hash.update((bytes.len() as u64).to_le_bytes());
                    hash.update(bytes);
                }
            }
            match rows.pop() {
                Some((key, _)) => last = Some(key),
                None => break,
            }
        }
    }
    Ok(hash.finalize().into())
}
