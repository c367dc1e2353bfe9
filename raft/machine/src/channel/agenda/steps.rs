//! The saved steps of a job: named values that its leases add one at a time.
//!
//! A step has two rows, its text and a small header, so that replacing or deleting it reads no text. Keys hold a hash of
//! the name, which may quote a message.
//!
//! Invariant: a job's [`StepTotals`] equal the sum of its headers.

use std::collections::BTreeMap;
use std::ops::Bound;

use accord_types::{Order, Table};
use bincode::{Decode, Encode};
use sha2::{Digest as _, Sha256};

use super::super::keys::{self, KeyHash, STEP_HEADER_TAG, STEP_TEXT_TAG};
use super::Work;
use crate::{MachineError, Overlay, Row, View, codec};

/// The maximum number of steps of a job. One command deletes them all.
pub const STEPS_MAX: usize = 10_000;
/// The maximum size of a job's steps, with their names. A claim returns them all.
pub const STEPS_BYTES_MAX: usize = 4 << 20;
const VERSION: u8 = 1;
const DAMAGED: MachineError = MachineError::Row("job step");

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Encode, Decode)]
pub struct StepTotals {
    pub count: usize,
    pub bytes: usize,
}

#[derive(Debug, Clone, Copy, Encode, Decode)]
struct Header {
    bytes: usize,
    /// The number of the lease that saved the step, and the highest revision under that lease.
    version: (u32, u64),
}

/// Steps that fit a job's limits, and are not written yet.
pub(in super::super) struct StepWrites<'a> {
    seq: u64,
    writes: Vec<(KeyHash, Header, (&'a str, &'a str))>,
    totals: StepTotals,
}

impl<'a> StepWrites<'a> {
    /// Returns `None` if the job would exceed a limit. Skips each step that the lease has saved with a higher revision,
    /// unless `revision` is 0.
    pub(in super::super) fn plan(
        view: &dyn View,
        seq: u64,
        work: &Work,
        steps: &BTreeMap<&'a str, &'a str>,
        revision: u64,
    ) -> Result<Option<Self>, MachineError> {
        let (mut writes, mut totals) = (Vec::new(), work.fields.steps);
        for (&name, &value) in steps {
            let (hash, mut version) = (hash_name(name), (work.claims, revision));
            match view.get(Table::State, &keys::step(STEP_HEADER_TAG, seq, &hash))? {
                None => totals.count += 1,
                Some(row) => {
                    let old: Header = decode(&row)?;
                    if revision > 0 && old.version > version {
                        continue;
                    }
                    version = version.max(old.version);
                    totals.bytes = totals.bytes.checked_sub(old.bytes).ok_or(DAMAGED)?;
                }
            }
            let bytes = name.len() + value.len();
            totals.bytes += bytes;
            writes.push((hash, Header { bytes, version }, (name, value)));
        }
        let fits = totals.count <= STEPS_MAX && totals.bytes <= STEPS_BYTES_MAX;
        Ok(fits.then_some(StepWrites {
            seq,
            writes,
            totals,
        }))
    }

    pub(in super::super) fn commit(self, rows: &mut Overlay<'_>, work: &mut Work) {
        for (hash, header, text) in self.writes {
            let mut put =
                |tag, row: Vec<u8>| rows.put(Table::State, keys::step(tag, self.seq, &hash), row);
            put(STEP_HEADER_TAG, codec::encode_record(VERSION, &header));
            put(STEP_TEXT_TAG, codec::encode_record(VERSION, &text));
        }
        work.fields.steps = self.totals;
    }
}

impl Work {
    /// Deletes the steps of the job `seq`. Returns their size.
    pub(in super::super) fn clear_steps(
        &mut self,
        rows: &mut Overlay<'_>,
        seq: u64,
    ) -> Result<usize, MachineError> {
        let totals = std::mem::take(&mut self.fields.steps);
        if totals.count > 0 {
            for (key, _) in scan(rows, STEP_HEADER_TAG, seq)? {
                let hash = key.last_chunk().ok_or(DAMAGED)?;
                rows.delete(Table::State, keys::step(STEP_TEXT_TAG, seq, hash));
                rows.delete(Table::State, key);
            }
        }
        Ok(totals.bytes)
    }
}

/// Returns the name and the value of each step of the job `seq`.
///
/// # Errors
/// If the rows cannot be read.
pub fn job_steps(view: &dyn View, seq: u64) -> Result<Vec<(String, String)>, MachineError> {
    let rows = scan(view, STEP_TEXT_TAG, seq)?;
    rows.into_iter().map(|(_, row)| decode(&row)).collect()
}

fn scan(view: &dyn View, tag: u8, seq: u64) -> Result<Vec<Row>, MachineError> {
    let [from, to] = [0, u8::MAX].map(|byte| keys::step(tag, seq, &[byte; 16]));
    let (from, to) = (Bound::Included(&*from), Bound::Included(&*to));
    Ok(view.scan(Table::State, from, to, Order::Ascending, STEPS_MAX)?)
}

fn hash_name(name: &str) -> KeyHash {
    let hash: [u8; 32] = Sha256::digest(name).into();
    *hash
        .first_chunk()
        .expect("a SHA-256 hash has at least 16 bytes")
}

fn decode<T: Decode<()>>(row: &[u8]) -> Result<T, MachineError> {
    codec::decode_record(VERSION, row).map_err(|_| DAMAGED)
}
