//! Compares a repeated append with the first one of its index.
//!
//! The log holds the text of each append until the message is edited, deleted or trimmed. Rows record only the
//! positions of the appends, so they reveal neither a hash nor the length of an erased text.

use accord_types::Table;

use super::change::or_reject;
use super::{Append, ChangeRejection, ChannelOp, Checked, State};
use crate::channel::index::{RecordKind, index_up_to};
use crate::channel::message::ChangeKind;
use crate::channel::message_row::MessageRow;
use crate::channel::{History, keys};
use crate::{ApplyResult, MachineError, Pos, Text, View, codec};

const POSITIONS_VERSION: u8 = 1;
/// The number of appends that share a row. Each append rewrites its row.
const PAGE_APPENDS: u64 = 16;
/// The number of index rows searched for an unchecked append, which has no recorded position.
const SEARCH_ROWS_MAX: usize = 1_024;
/// The number of index rows and changes after which a batch rejects further repeats, because they delay its posts.
const COMPARED_MAX: usize = 1 << 20;
/// The amount of text whose search costs about as much as reading one change.
const BYTES_PER_CHANGE: usize = 64;

/// Rejects a repeated index unless the message has that text.
impl ChannelOp for Checked<Append<'_>> {
    fn apply(&self, state: &mut State<'_, '_>) -> ApplyResult<Self> {
        let (append, before) = (&self.0, state.head.pos());
        let changed = or_reject!(append.apply(state)?);
        if changed.pos > before {
            let mut positions = append.positions(state.rows)?;
            positions.push((append.index, changed.pos));
            let row = codec::encode_record(POSITIONS_VERSION, &positions);
            state.rows.put(Table::State, append.positions_key(), row);
            return Ok(Ok(changed));
        }
        if state.batch.compared >= COMPARED_MAX {
            return Ok(Err(ChangeRejection::Overloaded));
        }
        let row = or_reject!(state.target(append.seq)?);
        Ok(match append.is_stored(state, &row)? {
            true => Ok(changed),
            false => Err(ChangeRejection::IndexReused),
        })
    }

    fn clear_text(&mut self) {
        self.0.clear_text();
    }
}

impl Append<'_> {
    fn is_stored(&self, state: &mut State<'_, '_>, row: &MessageRow) -> Result<bool, MachineError> {
        if row.edited.is_none()
            && let Some((text, is_end)) = self.find_first(state, row)?
        {
            return Ok(text == self.text && (is_end || !self.is_end));
        }
        // The boundaries between the appends are unknown, so any part of the current text may match.
        let original = state.original(self.seq)?.message;
        let text = row.body(state.rows, &original)?.text;
        state.batch.compared += text.len() / BYTES_PER_CHANGE;
        Ok(text.contains(self.text) && (row.open_stream().is_none() || !self.is_end))
    }

    /// Returns the text of the accepted append with this index, and whether it ended the stream.
    fn find_first(
        &self,
        state: &mut State<'_, '_>,
        row: &MessageRow,
    ) -> Result<Option<(Text, bool)>, MachineError> {
        let positions = self.positions(state.rows)?;
        let (from, limit) = match positions.iter().find(|(index, _)| *index == self.index) {
            Some((_, pos)) => (*pos, 1),
            None => (row.updated.unwrap_or_default(), SEARCH_ROWS_MAX),
        };
        // The running batch has no index row yet.
        let changes = &state.batch.committed.changes;
        if let Ok(at) = changes.binary_search_by_key(&from, |change| change.pos)
            && let ChangeKind::Appended {
                index,
                text,
                is_end,
            } = &changes[at].kind
            && *index == self.index
        {
            return Ok(Some((text.clone(), *is_end)));
        }
        state.batch.compared += limit;
        for (first, batch) in index_up_to(state.rows, from, limit)? {
            // Rows before the message must not count, because some replicas may have deleted them.
            if batch.last(first).seq < self.seq {
                break;
            }
            state.batch.compared += batch.changes.len() + batch.count as usize;
            for record in batch.changes.iter().filter(|it| it.seq == self.seq) {
                if let RecordKind::Appended { index, is_end } = record.kind
                    && index == self.index
                {
                    let text = History::new(state.rows)?.appended_text(&batch, record.slot)?;
                    return Ok(Some((text, is_end)));
                }
            }
        }
        Ok(None)
    }

    /// Returns the index and the position of each append that shares this one's row.
    fn positions(&self, view: &dyn View) -> Result<Vec<(u64, Pos)>, MachineError> {
        let Some(row) = view.get(Table::State, &self.positions_key())? else {
            return Ok(Vec::new());
        };
        codec::decode_record(POSITIONS_VERSION, &row).map_err(|_| MachineError::Row("appends"))
    }

    fn positions_key(&self) -> Vec<u8> {
        keys::appends(self.seq, self.index / PAGE_APPENDS)
    }
}
