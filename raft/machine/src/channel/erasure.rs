//! Finds the texts in the log that no read needs any more, and removes them (docs/adr/0038).
//!
//! To *blank* an entry is to encode it again with those texts empty. Every command keeps its slot and its other
//! fields, so index rows stay valid. Transactions and messages' parts are always emptied, because rows hold them.
//!
//! Invariants:
//! - The result depends only on the entry and the rows, and a text that is unneeded stays so. Replicas with the
//!   same rows therefore get the same bytes, however much each has blanked before.
//! - A blanked entry gives every read the same result, but must never be applied again.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::ops::{Bound, Range, RangeInclusive};

use accord_types::{Order, Table};
use bytes::Bytes;

use super::index::{IndexRow, RecordKind, index_at, messages_of};
use super::message::ChangeKind;
use super::message_row::{BodyPlace, MessageRow};
use super::ops::{Action, Command};
use super::{Head, keys};
use crate::batch::Batch;
use crate::{Applied, BatchBuilder, EncodedCommand, MachineError, PartBuilder, Pos, Row, View};

/// The number of index rows fetched at a time, at first and at most.
const ROWS_PER_SCAN: Range<usize> = 2..256;
/// The work of one step of a [`Review`], in bytes read: a few milliseconds.
const STEP_BYTES: usize = 1 << 20;
/// The work of one lookup, in the same unit.
const LOOKUP_BYTES: usize = 2 << 10;

/// Returns whether applying an entry may have left unneeded text in the log or in overwritten rows. It decodes
/// nothing if every command became a message, an append or a reaction.
#[must_use]
pub fn leaves_text(payload: &[u8], applied: &Applied) -> bool {
    if applied.transaction_bytes > 0 {
        return true;
    }
    let committed = applied.committed.as_ref();
    let count = |is: fn(&ChangeKind) -> bool| {
        let changes = committed.iter().flat_map(|it| &it.changes);
        changes.filter(|change| is(&change.kind)).count()
    };
    let messages = committed.map_or(0, |it| it.messages.len());
    let needed = messages + count(|kind| matches!(kind, ChangeKind::Appended { .. }));
    let reactions = count(|kind| matches!(kind, ChangeKind::Reaction { .. }));
    if needed + reactions == applied.responses.len() {
        return false;
    }
    let Ok(batch) = Batch::read(payload) else {
        return false;
    };
    let parts = batch.parts().iter();
    let commands = parts.filter_map(|part| part.commands::<Command<'_>>());
    commands.flatten().filter(holds_or_removes_text).count() > needed
}

/// Returns the first index row that a read can need, with its key. Returns `None` if nothing is trimmed.
///
/// # Errors
/// If the rows cannot be read.
pub fn floor_row(view: &dyn View) -> Result<Option<(Pos, IndexRow)>, MachineError> {
    match super::head(view)? {
        head if head.oldest() > 1 => index_at(view, head.floor()),
        _ => Ok(None),
    }
}

/// Returns the ranges of state keys that trims have emptied.
///
/// # Errors
/// If the rows cannot be read.
pub fn trimmed_rows(view: &dyn View) -> Result<Vec<Range<Vec<u8>>>, MachineError> {
    let extension = super::head(view)?.extension;
    let range = |tag| keys::of_message(tag, 0)..keys::of_message(tag, extension.swept + 1);
    Ok(match extension.has_message_rows {
        true => keys::MESSAGE_TAGS.map(range).into(),
        false => Vec::new(),
    })
}

/// Blanks consecutive entries, and reads their index rows on the way.
#[derive(Debug)]
pub struct Blanker {
    /// A key near the index row of the first entry, until the search for that row has run.
    hint: Option<Vec<u8>>,
    rows: RowCursor,
}

impl Blanker {
    /// Searches for the first entry's index row from the key `hint`, or else from the first row. The hint
    /// affects only the cost.
    #[must_use]
    pub fn new(hint: Option<Vec<u8>>) -> Blanker {
        let rows = RowCursor::new(Bound::Unbounded);
        Blanker { hint, rows }
    }

    /// Returns the blanked payload of an applied entry, or `None` if it has no unneeded text. `log_index` must
    /// not decrease between calls, and must not be below the floor.
    ///
    /// # Errors
    /// If the rows cannot be read.
    pub fn blank(
        &mut self,
        view: &dyn View,
        log_index: u64,
        payload: &[u8],
    ) -> Result<Option<Bytes>, MachineError> {
        blank(view, self.row_of(view, log_index)?, payload)
    }

    fn row_of(
        &mut self,
        view: &dyn View,
        log_index: u64,
    ) -> Result<Option<&(Pos, IndexRow)>, MachineError> {
        // A row that the cursor starts after would be taken for missing, and its messages would be blanked.
        let mut to = self.hint.take().map(Bound::Included);
        while let Some(bound) = to.take() {
            let bound = bound.as_ref().map(Vec::as_slice);
            if let Some(row) = view
                .scan(Table::Index, Bound::Unbounded, bound, Order::Descending, 1)?
                .pop()
            {
                match decode_row(&row)?.1.log_index < log_index {
                    true => self.rows.from = Bound::Excluded(row.0),
                    false => to = Some(Bound::Excluded(row.0)),
                }
            }
        }
        while self
            .rows
            .peek(view)?
            .is_some_and(|(_, row)| row.log_index < log_index)
        {
            self.rows.fetched.pop_front();
        }
        Ok(self
            .rows
            .fetched
            .front()
            .filter(|(_, row)| row.log_index == log_index))
    }
}

/// Examines some applied entries, and the older entries whose texts they made unneeded. Each step does bounded
/// work, and may use a newer view than the last. The caller must then delete everything below the floor, which a
/// review skips.
#[derive(Debug, Default)]
pub struct Review {
    spans: VecDeque<Span>,
    /// The messages that the spans edit or delete.
    targets: BTreeSet<u64>,
    searches: Vec<AppendSearch>,
    has_reached_floor: bool,
}

#[derive(Debug)]
struct Span {
    entries: RangeInclusive<u64>,
    blanker: Blanker,
    /// The first message of the span's entries. The span includes all later ones that it changes.
    first_seq: Option<u64>,
}

/// A search for the appends to some messages, in the index rows up to `until`.
#[derive(Debug)]
struct AppendSearch {
    seqs: Range<u64>,
    rows: RowCursor,
    until: Pos,
}

/// The state of one step of a [`Review`].
struct Step<'v> {
    view: &'v dyn View,
    floor: Option<(Pos, IndexRow)>,
    blanked: BTreeMap<u64, Bytes>,
    bytes: usize,
}

impl Review {
    /// Adds applied entries. `hint` is as for [`Blanker::new`].
    pub fn add(&mut self, entries: RangeInclusive<u64>, hint: Option<Vec<u8>>) {
        self.spans.push_back(Span {
            entries,
            blanker: Blanker::new(hint),
            first_seq: None,
        });
    }

    #[must_use]
    pub fn is_done(&self) -> bool {
        self.has_reached_floor && self.searches.is_empty()
    }

    /// Continues the review, and returns blanked payloads by log index. `view` must be a snapshot.
    ///
    /// # Errors
    /// If the rows or the log cannot be read.
    pub fn step(&mut self, view: &dyn View) -> Result<BTreeMap<u64, Bytes>, MachineError> {
        let mut step = Step {
            view,
            floor: floor_row(view)?,
            blanked: BTreeMap::new(),
            bytes: 0,
        };
        while step.bytes < STEP_BYTES && !self.is_done() {
            step.bytes += LOOKUP_BYTES;
            if let Some(mut search) = self.searches.pop() {
                if search.advance(&mut step)? {
                    self.searches.push(search);
                }
            } else if let Some(mut span) = self.spans.pop_front() {
                if span.advance(&mut step, &mut self.targets)? {
                    self.spans.push_front(span);
                }
            } else if let Some(seq) = self.targets.pop_first() {
                self.visit_target(&mut step, seq)?;
            } else {
                self.visit_floor(&mut step)?;
            }
        }
        Ok(step.blanked)
    }

    /// Blanks the entry that added the message `seq`, and looks for the appends to the targets in that entry.
    fn visit_target(&mut self, step: &mut Step<'_>, seq: u64) -> Result<(), MachineError> {
        if seq < super::head(step.view)?.oldest() {
            return Ok(());
        }
        let found = index_at(step.view, Pos::of(seq))?.ok_or(MachineError::Row("message index"))?;
        let payload = step.blank(&found)?;
        for message in messages_of(found.0, &found.1, &payload)? {
            let is_target = self.targets.remove(&message.seq) || message.seq == seq;
            if is_target
                && message.details.is_some_and(|details| details.is_streaming)
                && let Some(until) =
                    MessageRow::find(step.view, message.seq)?.and_then(|row| row.text_updated)
            {
                self.searches.push(AppendSearch::new(
                    message.seq..message.seq + 1,
                    found.0,
                    until,
                ));
            }
        }
        Ok(())
    }

    /// Blanks the trimmed messages that share an entry with retained ones, and looks for appends to trimmed
    /// messages.
    fn visit_floor(&mut self, step: &mut Step<'_>) -> Result<(), MachineError> {
        self.has_reached_floor = true;
        let Some(floor) = step.floor.clone() else {
            return Ok(());
        };
        step.blank(&floor)?;
        let head = super::head(step.view)?;
        if head.extension.has_message_rows {
            self.searches.push(AppendSearch::new(
                0..head.oldest(),
                floor.0,
                head.extension.trimmed_at,
            ));
        }
        Ok(())
    }
}

impl Span {
    /// Examines the next entry. Returns false if there is none.
    fn advance(
        &mut self,
        step: &mut Step<'_>,
        targets: &mut BTreeSet<u64>,
    ) -> Result<bool, MachineError> {
        if let Some((first, floor)) = &step.floor
            && *self.entries.start() < floor.log_index
        {
            self.entries = floor.log_index..=*self.entries.end();
            self.blanker = Blanker::new(Some(keys::index(*first)));
        }
        let Some(log_index) = self.entries.next() else {
            return Ok(false);
        };
        let found = self.blanker.row_of(step.view, log_index)?;
        step.blank_entry(log_index, found)?;
        if let Some((first, row)) = found {
            let first_seq = *self.first_seq.get_or_insert(row.seqs(*first).start);
            let replaces = |kind| {
                matches!(
                    kind,
                    RecordKind::Edited | RecordKind::Restarted | RecordKind::Deleted
                )
            };
            let older = row
                .changes
                .iter()
                .filter(|it| replaces(it.kind) && it.seq < first_seq);
            targets.extend(older.map(|change| change.seq));
        }
        Ok(!self.entries.is_empty())
    }
}

impl AppendSearch {
    fn new(seqs: Range<u64>, after: Pos, until: Pos) -> AppendSearch {
        let rows = RowCursor::new(Bound::Excluded(keys::index(after)));
        AppendSearch { seqs, rows, until }
    }

    /// Examines the next index row. Returns false if the search has ended.
    fn advance(&mut self, step: &mut Step<'_>) -> Result<bool, MachineError> {
        self.rows.peek(step.view)?;
        let Some(found) = self
            .rows
            .fetched
            .pop_front()
            .filter(|(first, _)| *first <= self.until)
        else {
            return Ok(false);
        };
        let (mut has_append, mut has_end) = (false, false);
        for change in found
            .1
            .changes
            .iter()
            .filter(|it| self.seqs.contains(&it.seq))
        {
            has_append |= matches!(change.kind, RecordKind::Appended { .. });
            has_end |= matches!(
                change.kind,
                RecordKind::Appended { is_end: true, .. } | RecordKind::Interrupted { .. }
            );
        }
        if has_append
            && step
                .floor
                .as_ref()
                .is_none_or(|(first, _)| *first <= found.0)
        {
            step.blank(&found)?;
        }
        Ok(!has_end || self.seqs.end - self.seqs.start > 1)
    }
}

impl Step<'_> {
    /// Blanks the entry of an index row, and returns its stored payload.
    fn blank(&mut self, found: &(Pos, IndexRow)) -> Result<Bytes, MachineError> {
        self.blank_entry(found.1.log_index, Some(found))
    }

    fn blank_entry(
        &mut self,
        log_index: u64,
        found: Option<&(Pos, IndexRow)>,
    ) -> Result<Bytes, MachineError> {
        let payload = self
            .view
            .entry(log_index)?
            .ok_or(MachineError::Entry { log_index })?;
        self.bytes += payload.len();
        if let Some(blanked) = blank(self.view, found, &payload)? {
            self.blanked.insert(log_index, blanked);
        }
        Ok(payload)
    }
}

/// Reads index rows in ascending order.
#[derive(Debug)]
struct RowCursor {
    fetched: VecDeque<(Pos, IndexRow)>,
    from: Bound<Vec<u8>>,
    scan_rows: usize,
}

impl RowCursor {
    fn new(from: Bound<Vec<u8>>) -> RowCursor {
        RowCursor {
            fetched: VecDeque::new(),
            from,
            scan_rows: ROWS_PER_SCAN.start,
        }
    }

    fn peek(&mut self, view: &dyn View) -> Result<Option<&(Pos, IndexRow)>, MachineError> {
        if self.fetched.is_empty() {
            let from = self.from.as_ref().map(Vec::as_slice);
            for row in view.scan(
                Table::Index,
                from,
                Bound::Unbounded,
                Order::Ascending,
                self.scan_rows,
            )? {
                self.fetched.push_back(decode_row(&row)?);
                self.from = Bound::Excluded(row.0);
            }
            self.scan_rows = ROWS_PER_SCAN.end.min(2 * self.scan_rows);
        }
        Ok(self.fetched.front())
    }
}

fn decode_row((key, value): &Row) -> Result<(Pos, IndexRow), MachineError> {
    let decoded = keys::parse_index(key).zip(IndexRow::decode(value).ok());
    decoded.ok_or(MachineError::Row("message index"))
}

/// Blanks an entry, given its index row if it has one. Returns `None` if nothing changes.
fn blank(
    view: &dyn View,
    found: Option<&(Pos, IndexRow)>,
    payload: &[u8],
) -> Result<Option<Bytes>, MachineError> {
    // Raft's own entries are no batches.
    let Ok(batch) = Batch::read(payload) else {
        return Ok(None);
    };
    let is_needed = needed_slots(view, found, batch.slots())?;
    // A command whose message is needed may also hold a transaction or a checkpoint.
    let has_state = || {
        let head = super::head(view)?;
        Ok::<_, MachineError>(
            head.state.changed_at > Pos::default() || head.extension.has_message_rows,
        )
    };
    if is_needed.iter().all(|is_needed| *is_needed) && !has_state()? {
        return Ok(None);
    }
    Ok(encode_blanked(&batch, &is_needed).filter(|blanked| blanked != payload))
}

/// Returns for each slot of a batch whether a read can need its text.
fn needed_slots(
    view: &dyn View,
    found: Option<&(Pos, IndexRow)>,
    slots: usize,
) -> Result<Vec<bool>, MachineError> {
    let mut is_needed = vec![false; slots];
    let Some((first, row)) = found else {
        return Ok(is_needed);
    };
    let head = super::head(view)?;
    let messages = (0..slots).filter(|slot| row.accepted.has(*slot));
    for (slot, seq) in messages.zip(row.seqs(*first)) {
        is_needed[slot] =
            retained_row(view, &head, seq)?.is_some_and(|row| row.body == BodyPlace::Log);
    }
    // The command that ends a job's reply makes an append without text. Rows hold the rest of its content.
    let edits = row
        .changes
        .iter()
        .filter(|it| it.kind == RecordKind::Edited);
    let edit_slots: BTreeSet<usize> = edits.map(|it| it.slot).collect();
    for change in &row.changes {
        if matches!(change.kind, RecordKind::Appended { .. }) && !edit_slots.contains(&change.slot)
        {
            let target = retained_row(view, &head, change.seq)?;
            let slot = is_needed.get_mut(change.slot).ok_or(row.damaged_entry())?;
            *slot = target.is_some_and(|row| row.keeps_append_at(change.pos));
        }
    }
    Ok(is_needed)
}

/// Returns the row of a message, a default row if it has none, or `None` if the message is trimmed.
fn retained_row(
    view: &dyn View,
    head: &Head,
    seq: u64,
) -> Result<Option<MessageRow>, MachineError> {
    Ok(match head.extension.has_message_rows {
        _ if seq < head.oldest() => None,
        true => Some(MessageRow::find(view, seq)?.unwrap_or_default()),
        false => Some(MessageRow::default()),
    })
}

/// Returns `None` for a batch with a malformed part, which no node sends.
fn encode_blanked(batch: &Batch<'_>, is_needed: &[bool]) -> Option<Bytes> {
    let mut blanked = BatchBuilder::new();
    let mut is_needed = is_needed.iter();
    for part in batch.parts() {
        let header = part.header()?;
        let mut builder = PartBuilder::new(header.session, header.first).keeping(header.kept_parts);
        for mut command in part.commands::<Command<'_>>()? {
            if !*is_needed.next()? {
                command.clear_text();
            }
            command.clear_state();
            builder.push(&EncodedCommand::new(&command)).ok()?;
        }
        blanked.push(builder.finish().ok()?).ok()?;
    }
    blanked.finish(batch.timestamp_ms()).ok()
}

fn holds_or_removes_text(command: &Command<'_>) -> bool {
    if let Command::Act(act) = command {
        return !matches!(
            *act.action,
            Action::Heartbeat { .. }
                | Action::Wait { question: None, .. }
                | Action::Retry { .. }
                | Action::Release { .. }
        );
    }
    !matches!(
        command,
        Command::Claim(_)
            | Command::ClaimWithInput(_)
            | Command::ClaimLease(_)
            | Command::Retry(_)
            | Command::Cancel(_)
            | Command::Ban(_)
            | Command::CopyBans(_)
            | Command::Acknowledge(_)
            | Command::PinBatch(_)
            | Command::React(_)
            | Command::RemoveReaction(_)
            | Command::Stop(_)
            | Command::ExpireStream(_)
    )
}

#[cfg(test)]
mod tests;
