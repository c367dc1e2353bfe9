//! Lists the users who have reacted to a message.

use std::ops::Bound;

use accord_types::{Order, Table};

use super::history::History;
use super::keys;
use super::message::{Change, ChangeKind};
use super::message_row::decode_reactions;
use crate::{MachineError, Text};

/// The number of users whose reactions are fetched at a time.
const ROWS_PER_SCAN: usize = 1_024;

impl History<'_> {
    /// Returns up to `limit` reactions with `key`, of the users whose names sort after `after`. It reads at most
    /// [`REACTIONS_MAX`](super::REACTIONS_MAX) rows. The changes have no count.
    ///
    /// # Errors
    /// If the rows cannot be read.
    pub fn reactions(
        &self,
        seq: u64,
        key: &str,
        after: &str,
        limit: usize,
    ) -> Result<Vec<Change>, MachineError> {
        let prefix = keys::user_reactions(seq, "");
        // 0xff never occurs in UTF-8, so this key sorts after every name.
        let end = [&prefix[..], &[0xff]].concat();
        let (mut last, mut found) = (keys::user_reactions(seq, after), Vec::new());
        while found.len() < limit {
            let (from, to) = (Bound::Excluded(&last[..]), Bound::Excluded(&end[..]));
            let mut rows =
                self.view
                    .scan(Table::State, from, to, Order::Ascending, ROWS_PER_SCAN)?;
            for (row_key, row) in &rows {
                if decode_reactions(row)?.iter().any(|it| it == key) {
                    let user = str::from_utf8(&row_key[prefix.len()..]);
                    let kind = ChangeKind::Reaction {
                        key: Text::from(key),
                        username: Text::from(user.map_err(|_| MachineError::Row("reactions"))?),
                        is_on: true,
                        count: 0,
                    };
                    let pos = self.head.pos();
                    found.push(Change { pos, seq, kind });
                }
            }
            match rows.pop() {
                Some((row_key, _)) => last = row_key,
                None => break,
            }
        }
        found.truncate(limit);
        Ok(found)
    }
}
