//! Compares a repeated append with the first one of its index.
//!
//! The log holds the text of each append until the message is edited, deleted or trimmed. After an edit, an append can
//! be compared only if it lies in the unchanged start of the text. Of a part that was replaced since, only the id can
//! be compared.
//!
//! Invariant: rows reveal neither a hash nor the length of an append whose text was replaced.

use std::ops::Bound;

use accord_types::{Order, Table};
use bincode::{BorrowDecode, Decode, Encode};

use super::change::or_reject;
use super::{Append, ChangeRejection, Changed, ChannelOp, Checked, State};
use crate::channel::index::{RecordKind, index_up_to};
use crate::channel::message::ChangeKind;
use crate::channel::message_row::{MessageRow, StreamStage};
use crate::channel::parts::{PartRank, PartRow};
use crate::channel::{History, keys};
use crate::directory::CHECKED_LEVEL;
use crate::{ApplyResult, MachineError, Operation, Pos, Text, View, codec};

const PAGE_VERSION: u8 = 1;
const SOCKETS_VERSION: u8 = 1;
/// The page number of a stream's [`Sockets`]. No index reaches it.
const SOCKETS_PAGE: u64 = u64::MAX;
/// The number of rejected sockets that a stream remembers. A stream normally has one writer at a time.
const REJECTED_MAX: usize = 16;
const DAMAGED: MachineError = MachineError::Row("appends");
/// The number of appends that share a row. Each append rewrites its row.
const PAGE_APPENDS: u64 = 16;
/// The number of index rows searched for an unchecked append, which has no recorded position.
const SEARCH_ROWS_MAX: usize = 1_024;
/// The number of index rows and changes after which a batch rejects further repeats, because they delay its posts.
const COMPARED_MAX: usize = 1 << 20;
/// The amount of text whose search costs about as much as reading one change.
const BYTES_PER_CHANGE: usize = 64;

/// A checked append from a socket, whose client need not await one result before it sends the next append.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, BorrowDecode)]
pub struct SocketAppend<'a> {
    pub append: Append<'a>,
    /// A random number that identifies the socket.
    pub socket: u64,
    /// Whether the socket had unanswered writes.
    pub is_pipelined: bool,
}

/// An accepted append in a page.
#[derive(Clone, Copy, Encode, Decode)]
struct Accepted {
    index: u64,
    pos: Pos,
    part: PartRank,
    /// Its byte range in the message's text, unless it was replaced. An empty append has the range `0..0`.
    range: Option<(u64, u64)>,
}

/// The sockets that have written to a stream.
#[derive(Clone, Default, PartialEq, Eq, Encode, Decode)]
struct Sockets {
    /// The last one that added an append.
    last: Option<u64>,
    /// Each socket that sent another text for an index, with that index. The oldest is first.
    rejected: Vec<(u64, u64)>,
}

impl Operation for SocketAppend<'_> {
    const LEVEL: u32 = CHECKED_LEVEL;
    type Output = Changed;
    type Rejection = ChangeRejection;
}

/// Rejects the appends behind a reused index, because they continue a text that was not stored. Only the socket that
/// wrote the stored text may go on, once it has the rejection.
impl ChannelOp for SocketAppend<'_> {
    fn apply(&self, state: &mut State<'_, '_>) -> ApplyResult<Self> {
        let key = keys::appends(self.append.seq, SOCKETS_PAGE);
        let stored: Sockets = match state.rows.get(Table::State, &key)? {
            Some(row) => codec::decode_record(SOCKETS_VERSION, &row).map_err(|_| DAMAGED)?,
            None => Sockets::default(),
        };
        if let Some(&(_, expected)) = stored.rejected.iter().find(|it| it.0 == self.socket)
            && expected < self.append.index
            && (self.is_pipelined || stored.last != Some(self.socket))
        {
            return Ok(Err(ChangeRejection::Skipped { expected }));
        }
        let (mut sockets, before) = (stored.clone(), state.head.pos());
        sockets.rejected.retain(|it| it.0 != self.socket);
        let result = Checked(self.append).apply(state)?;
        match &result {
            Ok(changed) if changed.pos > before => sockets.last = Some(self.socket),
            Ok(_) => {}
            // An overloaded repeat was not compared, so its text may differ too.
            Err(ChangeRejection::IndexReused | ChangeRejection::Overloaded) => {
                if sockets.rejected.len() == REJECTED_MAX {
                    sockets.rejected.remove(0);
                }
                sockets.rejected.push((self.socket, self.append.index));
            }
            Err(_) => return Ok(result),
        }
        if sockets != stored {
            let row = codec::encode_record(SOCKETS_VERSION, &sockets);
            state.rows.put(Table::State, key, row);
        }
        Ok(result)
    }

    fn clear_text(&mut self) {
        self.append.clear_text();
    }

    fn clear_state(&mut self) {
        self.append.clear_state();
    }
}

/// Rejects a repeated index unless the message has that text.
impl ChannelOp for Checked<Append<'_>> {
    fn apply(&self, state: &mut State<'_, '_>) -> ApplyResult<Self> {
        self.0.add_checked(state, Some(self.0.author))
    }

    fn clear_text(&mut self) {
        self.0.clear_text();
    }

    fn clear_state(&mut self) {
        self.0.clear_state();
    }
}

impl State<'_, '_> {
    /// Forgets the ranges of the appends that end after the first `kept_bytes` of a stream's text.
    pub(super) fn forget_appends(
        &mut self,
        seq: u64,
        kept_bytes: usize,
    ) -> Result<(), MachineError> {
        // A restart has forgotten the earlier ones. Reading them again would make restarts quadratic.
        let restart = MessageRow::find(self.rows, seq)?.and_then(|row| row.restart_index());
        let first = restart.unwrap_or(0) / PAGE_APPENDS;
        let [from, to] = [first, SOCKETS_PAGE].map(|page| keys::appends(seq, page));
        let (from, to) = (Bound::Included(&*from), Bound::Excluded(&*to));
        let rows = self
            .rows
            .scan(Table::State, from, to, Order::Ascending, usize::MAX)?;
        for (key, row) in rows {
            self.batch.edited_bytes += row.len();
            let (mut page, mut is_changed) = (decode_page(&row)?, false);
            for accepted in &mut page {
                is_changed |= accepted
                    .range
                    .take_if(|it| it.1 > kept_bytes as u64)
                    .is_some();
            }
            if is_changed {
                self.rows
                    .put(Table::State, key, codec::encode_record(PAGE_VERSION, &page));
            }
        }
        Ok(())
    }
}

impl Append<'_> {
    /// Like [`Append::add`], and compares a repeat.
    pub(super) fn add_checked(
        &self,
        state: &mut State<'_, '_>,
        author: Option<&str>,
    ) -> ApplyResult<Self> {
        let before = state.head.pos();
        let changed = or_reject!(self.add(state, author)?);
        let row = or_reject!(state.target(self.seq)?);
        if changed.pos > before {
            self.record(state, &row, changed.pos)?;
            return Ok(Ok(changed));
        }
        if state.batch.compared >= COMPARED_MAX {
            return Ok(Err(ChangeRejection::Overloaded));
        }
        Ok(match self.is_stored(state, &row)? {
            true => Ok(changed),
            false => Err(ChangeRejection::IndexReused),
        })
    }

    /// Adds this append to its page. `row` and the batch's last change already include it.
    fn record(
        &self,
        state: &mut State<'_, '_>,
        row: &MessageRow,
        pos: Pos,
    ) -> Result<(), MachineError> {
        let end = match &row.stream {
            Some(stream) if !self.text.is_empty() => stream.bytes,
            _ => 0,
        };
        let part = match state.batch.committed.changes.last().map(|it| &it.kind) {
            Some(ChangeKind::Appended { parts, .. }) => parts.first_rank(),
            _ => PartRank::default(),
        };
        let mut page = self.page(state.rows)?;
        page.push(Accepted {
            index: self.index,
            pos,
            part,
            range: Some((end.saturating_sub(self.text.len() as u64), end)),
        });
        let page = codec::encode_record(PAGE_VERSION, &page);
        state.rows.put(Table::State, self.page_key(), page);
        Ok(())
    }

    fn is_stored(&self, state: &mut State<'_, '_>, row: &MessageRow) -> Result<bool, MachineError> {
        let page = self.page(state.rows)?;
        let accepted = page.into_iter().find(|it| it.index == self.index);
        if !self.has_part(state, accepted.and_then(|it| it.part.rank))? {
            return Ok(false);
        }
        if row.edited.is_none()
            && let Some((text, is_end)) = self.find_first(state, row, accepted)?
        {
            return Ok(text == self.text && (is_end || !self.is_end));
        }
        let original = state.original(self.seq)?.message;
        let text = row.body(state.rows, &original)?.text;
        state.batch.compared += text.len() / BYTES_PER_CHANGE;
        let has_text = match accepted {
            Some(accepted) => accepted.range.is_some_and(|(start, end)| {
                text.as_bytes().get(start as usize..end as usize) == Some(self.text.as_bytes())
            }),
            // An append from before the feature level has no known range.
            None => text.contains(self.text),
        };
        let was_end = row.stream.as_ref().is_some_and(|stream| {
            stream.stage == StreamStage::Ended && stream.next_index == self.index + 1
        });
        Ok(has_text && (was_end || !self.is_end))
    }

    /// Compares this append's part with that of the accepted one, which had this rank.
    fn has_part(&self, state: &mut State<'_, '_>, rank: Option<u32>) -> Result<bool, MachineError> {
        let Some(part) = self.fields.part else {
            return Ok(rank.is_none());
        };
        let Some(stored) = PartRow::find(state.rows, self.seq, part.id)? else {
            return Ok(false);
        };
        state.batch.compared += stored.part.json.as_bytes().len() / BYTES_PER_CHANGE;
        let is_replaced = stored.last_index > self.index;
        Ok(rank == Some(stored.part.rank) && (is_replaced || stored.part.json == part.json))
    }

    /// Returns the text of the accepted append with this index, and whether it ended the stream.
    fn find_first(
        &self,
        state: &mut State<'_, '_>,
        row: &MessageRow,
        accepted: Option<Accepted>,
    ) -> Result<Option<(Text, bool)>, MachineError> {
        let (from, limit) = match accepted {
            Some(accepted) => (accepted.pos, 1),
            None => (row.updated.unwrap_or_default(), SEARCH_ROWS_MAX),
        };
        // The running batch has no index row yet.
        let changes = &state.batch.committed.changes;
        if let Ok(at) = changes.binary_search_by_key(&from, |change| change.pos)
            && let ChangeKind::Appended {
                index,
                text,
                is_end,
                ..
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
                if let RecordKind::Appended { index, is_end, .. } = record.kind
                    && index == self.index
                {
                    let text = History::new(state.rows)?.appended_text(&batch, record.slot)?;
                    return Ok(Some((text, is_end)));
                }
            }
        }
        Ok(None)
    }

    /// Returns the appends that share this one's row.
    fn page(&self, view: &dyn View) -> Result<Vec<Accepted>, MachineError> {
        let row = view.get(Table::State, &self.page_key())?;
        row.map_or(Ok(Vec::new()), |row| decode_page(&row))
    }

    fn page_key(&self) -> Vec<u8> {
        keys::appends(self.seq, self.index / PAGE_APPENDS)
    }
}

fn decode_page(row: &[u8]) -> Result<Vec<Accepted>, MachineError> {
    codec::decode_record(PAGE_VERSION, row).map_err(|_| DAMAGED)
}
