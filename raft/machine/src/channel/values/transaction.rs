//! Checks a transaction against the state, and then writes it. A rejection rolls nothing back, so these are two
//! steps, and the second cannot be rejected.

use accord_types::Table;
use bincode::{Decode, Encode};

use super::{
    Place, ROW_VERSION, STATE_BYTES_MAX, STATE_KEY_BYTES_MAX, STATE_KEYS_MAX,
    TRANSACTION_BYTES_MAX, TRANSACTION_KEYS_MAX, Totals, VersionRow,
};
use crate::channel::message::ChangeKind;
use crate::channel::{State, keys};
use crate::{MachineError, Pos, Text, View, codec};

/// Conditions and writes that apply as one step. Both lists are sorted by key.
#[derive(Debug, Clone, Default, PartialEq, Eq, Encode, Decode)]
pub struct Transaction {
    /// The version that each key must have, or `None` if it must not exist.
    pub conditions: Vec<(Text, Option<Pos>)>,
    pub writes: Vec<(Text, StateWrite)>,
}

#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub enum StateWrite {
    /// Holds a JSON value on one line.
    Set(Text),
    /// A missing key counts as 0.
    Add(i64),
    Delete,
}

/// The reason why a transaction can never be applied.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, Decode, thiserror::Error)]
pub enum InvalidTransaction {
    #[error("a key must have 1 to {STATE_KEY_BYTES_MAX} bytes")]
    KeySize,
    #[error("a transaction can name at most {TRANSACTION_KEYS_MAX} different keys")]
    TooManyKeys,
    #[error("a key can be in only one of \"set\", \"add\" and \"delete\"")]
    RepeatedKey,
    #[error("the values of a transaction can have at most {TRANSACTION_BYTES_MAX} bytes")]
    TooLarge,
}

/// The reason why the state rejected a transaction. It names keys by index, to stay small and free of text.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub enum StateRejection {
    Invalid(InvalidTransaction),
    /// Holds the current version of the key of each condition.
    Mismatch(Vec<Option<Pos>>),
    NotAnInteger {
        write: usize,
    },
    Overflow {
        write: usize,
    },
    /// The state would have too many keys or bytes.
    Full,
}

/// The effect of a transaction that has passed its checks.
pub(in crate::channel) struct Plan {
    /// The keys that change, with their new values. `None` deletes a key.
    writes: Vec<(Text, Option<Text>)>,
    /// The keys whose value rows are no longer needed.
    shrunk: Vec<Text>,
    /// The result of each [`StateWrite::Add`], in order.
    sums: Vec<i64>,
    totals: Totals,
}

impl Transaction {
    /// Checks the limits that do not depend on the state.
    ///
    /// # Errors
    /// The first limit that the transaction exceeds.
    pub fn validate(&self) -> Result<(), InvalidTransaction> {
        let (conditions, writes) = (&self.conditions, &self.writes);
        if !conditions.is_sorted_by(|a, b| a.0 < b.0) || !writes.is_sorted_by(|a, b| a.0 < b.0) {
            return Err(InvalidTransaction::RepeatedKey);
        }
        let is_written = |key: &Text| writes.binary_search_by(|it| it.0.cmp(key)).is_ok();
        let only_read = conditions.iter().filter(|(key, _)| !is_written(key));
        if writes.len() + only_read.count() > TRANSACTION_KEYS_MAX {
            return Err(InvalidTransaction::TooManyKeys);
        }
        let is_valid = |key: &Text| (1..=STATE_KEY_BYTES_MAX).contains(&key.as_bytes().len());
        if !self.keys().all(is_valid) {
            return Err(InvalidTransaction::KeySize);
        }
        match self.value_bytes() <= TRANSACTION_BYTES_MAX {
            true => Ok(()),
            false => Err(InvalidTransaction::TooLarge),
        }
    }

    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.conditions.is_empty() && self.writes.is_empty()
    }

    /// Returns the size of the keys and values.
    #[must_use]
    pub fn text_bytes(&self) -> usize {
        self.value_bytes() + self.keys().map(|key| key.as_bytes().len()).sum::<usize>()
    }

    /// Returns the keys that have a sum in the result, in order.
    pub fn added_keys(&self) -> impl Iterator<Item = &Text> {
        let writes = self.writes.iter();
        writes.filter_map(|(key, write)| matches!(write, StateWrite::Add(_)).then_some(key))
    }

    fn keys(&self) -> impl Iterator<Item = &Text> {
        let read = self.conditions.iter().map(|(key, _)| key);
        read.chain(self.writes.iter().map(|(key, _)| key))
    }

    fn value_bytes(&self) -> usize {
        let sizes = self.writes.iter().map(|(_, write)| match write {
            StateWrite::Set(value) => value.as_bytes().len(),
            StateWrite::Add(_) | StateWrite::Delete => 0,
        });
        sizes.sum()
    }

    /// Checks the transaction against the state, and writes nothing.
    pub(in crate::channel) fn plan(
        &self,
        state: &State<'_, '_>,
    ) -> Result<Result<Plan, StateRejection>, MachineError> {
        if let Err(invalid) = self.validate() {
            return Ok(Err(StateRejection::Invalid(invalid)));
        }
        let view: &dyn View = state.rows;
        let mut found = Vec::with_capacity(self.conditions.len());
        for (key, _) in &self.conditions {
            found.push(VersionRow::find(view, key)?);
        }
        let versions = || found.iter().map(|row| live_version(row.as_ref()));
        let expected = self.conditions.iter().map(|(_, expected)| *expected);
        if !expected.zip(versions()).all(is_met) {
            return Ok(Err(StateRejection::Mismatch(versions().collect())));
        }
        let mut plan = Plan {
            writes: Vec::with_capacity(self.writes.len()),
            shrunk: Vec::new(),
            sums: Vec::new(),
            totals: state.head.state,
        };
        for (index, (key, write)) in self.writes.iter().enumerate() {
            let old = match self.conditions.binary_search_by(|it| it.0.cmp(key)) {
                Ok(at) => found[at].take(),
                Err(_) => VersionRow::find(view, key)?,
            };
            let old = old.map(|row| row.value);
            let value = match write {
                StateWrite::Set(value) => Some(value.clone()),
                StateWrite::Delete if matches!(old, None | Some(Place::Deleted)) => continue,
                StateWrite::Delete => None,
                StateWrite::Add(amount) => {
                    let Some(number) = integer(old.as_ref()) else {
                        return Ok(Err(StateRejection::NotAnInteger { write: index }));
                    };
                    let Some(sum) = number.checked_add(*amount) else {
                        return Ok(Err(StateRejection::Overflow { write: index }));
                    };
                    plan.sums.push(sum);
                    Some(sum.to_string().into())
                }
            };
            let new = Place::of(value.as_ref());
            if matches!(old, Some(Place::Separate(_))) && !matches!(new, Place::Separate(_)) {
                plan.shrunk.push(key.clone());
            }
            plan.totals.replace(key, old.as_ref(), &new);
            plan.writes.push((key.clone(), value));
        }
        let fits = plan.totals.keys <= STATE_KEYS_MAX && plan.totals.bytes <= STATE_BYTES_MAX;
        Ok(fits.then_some(plan).ok_or(StateRejection::Full))
    }
}

impl Plan {
    /// Writes the rows and publishes the change, if there is one. Returns the sums.
    pub(in crate::channel) fn commit(
        mut self,
        state: &mut State<'_, '_>,
    ) -> Result<Vec<i64>, MachineError> {
        if self.writes.is_empty() {
            return Ok(self.sums);
        }
        let version = state.head.pos().next_change();
        for (key, value) in &self.writes {
            let row = VersionRow {
                version,
                value: Place::of(value.as_ref()),
            };
            if let (Place::Separate(_), Some(value)) = (&row.value, value) {
                let row = codec::encode_record(ROW_VERSION, value);
                state.rows.put(Table::State, keys::state_value(key), row);
            }
            let row = codec::encode_record(ROW_VERSION, &row);
            state.rows.put(Table::State, keys::state_version(key), row);
        }
        for key in &self.shrunk {
            state.rows.delete(Table::State, keys::state_value(key));
        }
        self.totals.changed_at = version;
        super::drop_tombstones(state.rows, &mut self.totals)?;
        state.head.state = self.totals;
        let (writes, is_partial) = (self.writes, false);
        state.publish(0, ChangeKind::State { writes, is_partial });
        Ok(self.sums)
    }
}

impl Totals {
    /// Counts the replacement of a key's row by a value, or by a tombstone.
    fn replace(&mut self, key: &Text, old: Option<&Place>, new: &Place) {
        let key_bytes = key.as_bytes().len() as u64;
        match old.map(Place::bytes) {
            Some(Some(value_bytes)) => {
                self.keys = self.keys.saturating_sub(1);
                self.bytes = self.bytes.saturating_sub(key_bytes + value_bytes);
            }
            Some(None) => self.tombstones = self.tombstones.saturating_sub(1),
            None => {}
        }
        match new.bytes() {
            Some(value_bytes) => {
                self.keys += 1;
                self.bytes += key_bytes + value_bytes;
            }
            None => self.tombstones += 1,
        }
    }
}

fn live_version(row: Option<&VersionRow>) -> Option<Pos> {
    row.filter(|row| row.value != Place::Deleted)
        .map(|row| row.version)
}

fn is_met((expected, current): (Option<Pos>, Option<Pos>)) -> bool {
    #[cfg(feature = "planted-bugs")]
    if crate::channel::planted::is_losing_updates() {
        return expected.is_some() == current.is_some();
    }
    expected == current
}

/// Returns a key's value as an integer, 0 if the key is missing, or `None` if it has another value.
fn integer(value: Option<&Place>) -> Option<i64> {
    match value {
        None | Some(Place::Deleted) => Some(0),
        Some(Place::Inline(value)) => value.parse().ok(),
        Some(Place::Separate(_)) => None,
    }
}
