//! The users whom messages mention (docs/adr/0056).
//!
//! A message's list is in its log entry, and in a row that outlasts the erasure of an edited text. Each mentioned user
//! except the author also has an index row, from which an inbox counts the unread mentions. An index row holds
//! no name, so erasure need not find it.
//!
//! Invariant: a message has all of these rows until it is deleted or swept, and none afterwards.

use std::ops::Bound;

use accord_types::{Order, Table};
use bincode::{Decode, Encode};

use super::history::History;
use super::keys;
use super::window::hash_of;
use crate::{MachineError, Overlay, Text, View, codec};

/// The maximum number of users whom one message mentions. It bounds the rows that a post writes.
pub const MENTIONS_MAX: usize = 50;
/// The number of a user's newest mentions in a channel that an inbox examines.
pub const COUNTED_MAX: usize = 100;

const VERSION: u8 = 1;
const DAMAGED: MachineError = MachineError::Row("mentions");

#[derive(Encode, Decode)]
struct ListRow {
    author: String,
    list: Text,
}

/// Encodes names as one text, which a command can borrow. A name can contain any character, so each follows its size.
#[must_use]
pub fn join<'a>(names: impl IntoIterator<Item = &'a str>) -> String {
    let sized = names
        .into_iter()
        .map(|name| format!("{}:{name}", name.len()));
    sized.collect::<Vec<_>>().concat()
}

/// Returns the names in a result of [`join`].
pub fn split(mut list: &str) -> impl Iterator<Item = &str> {
    let names = std::iter::from_fn(move || {
        let (size, rest) = list.split_once(':')?;
        let (name, rest) = rest.split_at_checked(size.parse().ok()?)?;
        list = rest;
        Some(name)
    });
    names.take(MENTIONS_MAX)
}

impl History<'_> {
    /// Returns the newest [`COUNTED_MAX`] messages above `after` that mention `user`.
    ///
    /// # Errors
    /// If the rows cannot be read.
    pub fn mentioning(&self, user: &str, after: u64) -> Result<Vec<u64>, MachineError> {
        let first = after.saturating_add(1).max(self.head.oldest());
        if first > self.head.seq || !self.head.extension.has_message_rows {
            return Ok(Vec::new());
        }
        let [from, to] = [first, self.head.seq].map(|seq| index_key(user, seq));
        let (from, to) = (Bound::Included(&*from), Bound::Included(&*to));
        let rows = (self.view).scan(Table::State, from, to, Order::Descending, COUNTED_MAX)?;
        let seq = |key: &[u8]| key.last_chunk().map(|bytes| u64::from_be_bytes(*bytes));
        rows.iter()
            .map(|(key, _)| seq(key).ok_or(DAMAGED))
            .collect()
    }

    /// Returns the author of a message that mentions users, without reading the log.
    ///
    /// # Errors
    /// If the rows cannot be read, or the message mentions nobody.
    pub fn mention_author(&self, seq: u64) -> Result<String, MachineError> {
        Ok(find(self.view, seq)?.ok_or(DAMAGED)?.author)
    }
}

pub(super) fn add(rows: &mut Overlay<'_>, seq: u64, author: &str, list: &str) {
    let row = ListRow {
        author: author.to_owned(),
        list: list.into(),
    };
    rows.put(
        Table::State,
        keys::mentions(seq),
        codec::encode_record(VERSION, &row),
    );
    for user in split(list).filter(|user| *user != author) {
        rows.put(Table::State, index_key(user, seq), vec![VERSION]);
    }
}

pub(super) fn of(view: &dyn View, seq: u64) -> Result<Option<Text>, MachineError> {
    Ok(find(view, seq)?.map(|row| row.list))
}

pub(super) fn remove(rows: &mut Overlay<'_>, seq: u64) -> Result<(), MachineError> {
    if let Some(list) = of(rows, seq)? {
        for user in split(&list) {
            rows.delete(Table::State, index_key(user, seq));
        }
        rows.delete(Table::State, keys::mentions(seq));
    }
    Ok(())
}

/// Returns the number of index rows that can belong to the row of a list.
pub(super) fn index_rows(row: &[u8]) -> usize {
    decode(row).map_or(0, |row| split(&row.list).count())
}

fn index_key(user: &str, seq: u64) -> Vec<u8> {
    keys::mentioned(&hash_of(user.as_bytes()), seq)
}

fn find(view: &dyn View, seq: u64) -> Result<Option<ListRow>, MachineError> {
    let row = view.get(Table::State, &keys::mentions(seq))?;
    row.as_deref().map(decode).transpose()
}

fn decode(row: &[u8]) -> Result<ListRow, MachineError> {
    codec::decode_record(VERSION, row).map_err(|_| DAMAGED)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn golden() {
        assert_eq!(join(["ada", "2:é"]), "3:ada4:2:é");
        assert_eq!(keys::mentions(7), [0x1f, 0, 0, 0, 0, 0, 0, 0, 7]);
        let key = [&[0x20][..], &[9; 16], &7_u64.to_be_bytes()].concat();
        assert_eq!(keys::mentioned(&[9; 16], 7), key);
    }

    proptest! {
        #[test]
        fn names_round_trip_and_any_text_splits(names in prop::collection::vec("[0-9:é\n]{0,5}", 0..6)) {
            let list = join(names.iter().map(String::as_str));
            prop_assert_eq!(split(&list).collect::<Vec<_>>(), names.clone());
            prop_assert!(split(&names.concat()).count() <= MENTIONS_MAX);
        }
    }
}
