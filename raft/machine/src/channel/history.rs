//! Reads messages in their current form: each is read from the log, and updated from its row if it has one.
//!
//! Invariants:
//! - All reads of one [`History`] must see the same instant, so its view must be a snapshot.
//! - No read needs an index row or a log entry before the row that covers [`Head::floor`].

use std::collections::VecDeque;
use std::ops::{Bound, ControlFlow, Range};

use accord_types::{Order, Table};
use bytes::Bytes;

use super::index::{IndexRow, index_at, index_from, index_up_to, messages_of};
use super::message::Message;
use super::message_row::{self, MessageRow};
use super::read_ahead::ReadAhead;
use super::{Head, keys, threads};
use crate::{MachineError, Pos, Row, View};

/// The maximum number of index rows or message rows fetched at a time.
const ROWS_PER_SCAN_MAX: usize = 128;

/// The size of a page. A page ends with the item that reaches either limit.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct PageLimit {
    pub items: usize,
    /// The total size of the items' texts.
    pub bytes: usize,
}

impl PageLimit {
    pub const ONE: PageLimit = PageLimit { items: 1, bytes: 0 };

    /// Counts an item of this size. Breaks if the page is then full.
    pub fn take(&mut self, bytes: usize) -> ControlFlow<()> {
        self.items = self.items.saturating_sub(1);
        self.bytes = self.bytes.saturating_sub(bytes);
        match self.is_spent() {
            true => ControlFlow::Break(()),
            false => ControlFlow::Continue(()),
        }
    }

    #[must_use]
    pub fn is_spent(&self) -> bool {
        self.items == 0 || self.bytes == 0
    }
}

/// A channel's history at one instant. Every method fails if the rows or the log cannot be read.
pub struct History<'v> {
    pub(super) view: &'v dyn View,
    pub(super) head: Head,
}

#[allow(
    clippy::missing_errors_doc,
    reason = "the type's comment covers all methods"
)]
impl<'v> History<'v> {
    pub fn new(view: &'v dyn View) -> Result<History<'v>, MachineError> {
        let head = super::head(view)?;
        Ok(History { view, head })
    }

    #[must_use]
    pub fn head(&self) -> &Head {
        &self.head
    }

    /// Returns a message, unless it does not exist or is trimmed.
    pub fn message(&self, seq: u64) -> Result<Option<Message>, MachineError> {
        let mut page = self.page(seq, Order::Descending, PageLimit::ONE)?;
        Ok(page.pop().filter(|message| message.seq == seq))
    }

    /// Returns consecutive messages, starting with `from` or with the nearest one in that direction.
    pub fn page(
        &self,
        from: u64,
        order: Order,
        mut limit: PageLimit,
    ) -> Result<Vec<Message>, MachineError> {
        let mut page = Vec::new();
        self.visit(from, order, limit.items, |message| {
            let flow = limit.take(message.text_bytes());
            page.push(message);
            flow
        })?;
        Ok(page)
    }

    /// Like [`History::page`], but skips the replies in threads, and reads at most `work`. Also returns the last message
    /// that it has read, unless the history ends there.
    pub fn timeline(
        &self,
        from: u64,
        order: Order,
        mut limit: PageLimit,
        mut work: PageLimit,
    ) -> Result<(Vec<Message>, Option<u64>), MachineError> {
        let (mut page, mut last) = (Vec::new(), None);
        self.visit(from, order, limit.items, |message| {
            last = Some(message.seq);
            if message.thread().is_none() {
                page.push(message.detached());
                limit.take(message.text_bytes())?;
            }
            work.take(message.text_bytes())
        })?;
        let end = match order {
            Order::Ascending => self.head.seq,
            Order::Descending => self.head.oldest(),
        };
        Ok((page, last.filter(|seq| *seq != end)))
    }

    /// Returns the replies in the thread of `root` from the seq `from` on, in that order, and whether more follow.
    pub fn replies(
        &self,
        root: u64,
        from: u64,
        order: Order,
        mut limit: PageLimit,
    ) -> Result<(Vec<Message>, bool), MachineError> {
        let count = limit.items.saturating_add(1);
        let seqs = threads::replies(self.view, &self.head, root, (from, order), count)?;
        let mut page = Vec::new();
        // The messages of the last entry read. Many replies can share an entry.
        let mut batch: Vec<Message> = Vec::new();
        for &seq in &seqs {
            let damaged = || MachineError::Row("message index");
            if batch.binary_search_by_key(&seq, |it| it.seq).is_err() {
                let (first, row) = index_at(self.view, Pos::of(seq))?.ok_or_else(damaged)?;
                batch = messages_of(first, &row, &row.payload(self.view)?)?;
            }
            let at = batch.binary_search_by_key(&seq, |message| message.seq);
            let mut message = batch[at.map_err(|_| damaged())?].clone();
            if let Some(row) = MessageRow::find(self.view, seq)? {
                row.update(self.view, &mut message)?;
            }
            let flow = limit.take(message.text_bytes());
            page.push(message);
            if flow.is_break() {
                return Ok((page, seqs.last() != Some(&seq)));
            }
        }
        Ok((page, false))
    }

    /// Marks the reactions that are `reader`'s.
    pub fn mark_own_reactions(
        &self,
        messages: &mut [Message],
        reader: &str,
    ) -> Result<(), MachineError> {
        for message in messages {
            let Some(details) = message
                .details
                .as_mut()
                .filter(|it| !it.reactions.is_empty())
            else {
                continue;
            };
            let own = message_row::reactions_of(self.view, message.seq, reader)?;
            for reaction in &mut details.reactions {
                reaction.is_own = own.contains(&reaction.key);
            }
        }
        Ok(())
    }

    /// Calls `visit` for consecutive messages until it breaks. `expected` estimates how many it will take.
    pub(super) fn visit(
        &self,
        from: u64,
        order: Order,
        expected: usize,
        mut visit: impl FnMut(Message) -> ControlFlow<()>,
    ) -> Result<(), MachineError> {
        let mut rows = MessageRows::new(&self.head, order, expected);
        self.visit_entries(from, order, Expected::messages(expected), |entry| {
            let mut messages = entry.messages()?;
            if order == Order::Descending {
                messages.reverse();
            }
            for mut message in messages {
                if !entry.seqs.contains(&message.seq) {
                    continue;
                }
                if let Some(row) = rows.take(self.view, message.seq)? {
                    row.update(self.view, &mut message)?;
                }
                if visit(message).is_break() {
                    return Ok(ControlFlow::Break(()));
                }
            }
            Ok(ControlFlow::Continue(()))
        })
    }

    /// Calls `visit` for the log entries of consecutive messages until it breaks.
    pub(super) fn visit_entries(
        &self,
        from: u64,
        order: Order,
        expected: Expected,
        mut visit: impl FnMut(&Entry<'_>) -> Result<ControlFlow<()>, MachineError>,
    ) -> Result<(), MachineError> {
        let (oldest, newest) = (self.head.oldest(), self.head.seq);
        let mut next = match order {
            Order::Ascending => from.max(oldest),
            Order::Descending => from.min(newest),
        };
        let begin = next;
        let mut scan_rows = expected.entries.clamp(1, ROWS_PER_SCAN_MAX);
        while (oldest..=newest).contains(&next) {
            let index = match order {
                Order::Ascending => index_from(self.view, Pos::of(next), scan_rows)?,
                Order::Descending => index_up_to(self.view, Pos::of(next), scan_rows)?,
            };
            let (mut used_rows, mut entries) = (0, ReadAhead::new(order));
            for (at, (first, row)) in index.iter().enumerate() {
                let all = row.seqs(*first);
                if !all.contains(&next) {
                    continue;
                }
                used_rows += 1;
                let left = (expected.messages).saturating_sub(next.abs_diff(begin) as usize);
                let entry = Entry {
                    first: *first,
                    row,
                    payload: entries.payload(self.view, &index[at..], left)?,
                    seqs: match order {
                        Order::Ascending => next..all.end.min(newest + 1),
                        Order::Descending => all.start.max(oldest)..next + 1,
                    },
                };
                next = match order {
                    Order::Ascending => entry.seqs.end,
                    Order::Descending => entry.seqs.start - 1,
                };
                if visit(&entry)?.is_break() || !(oldest..=newest).contains(&next) {
                    return Ok(());
                }
            }
            if used_rows == 0 {
                return Err(MachineError::Row("message index"));
            }
            // Thousands of rows of appends can lie between two messages. A short scan seeks past them.
            scan_rows = ROWS_PER_SCAN_MAX.min(2 * used_rows);
        }
        Ok(())
    }
}

/// An estimate of how much a reader will take. It only affects how much is read in advance.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Expected {
    pub(super) messages: usize,
    pub(super) entries: usize,
}

impl Expected {
    /// Assumes an entry per message, as in a quiet channel.
    pub(super) fn messages(messages: usize) -> Expected {
        let entries = messages;
        Expected { messages, entries }
    }

    /// Assumes as many messages per entry as in `self`.
    pub(super) fn scaled_to(self, messages: usize) -> Expected {
        let entries = self.entries * messages / self.messages.max(1) + 2;
        Expected { messages, entries }
    }
}

/// A log entry with messages.
pub(super) struct Entry<'a> {
    pub(super) first: Pos,
    pub(super) row: &'a IndexRow,
    pub(super) payload: Bytes,
    /// The messages that the reader has yet to visit.
    pub(super) seqs: Range<u64>,
}

impl Entry<'_> {
    /// Returns all of its messages, as they were posted.
    pub(super) fn messages(&self) -> Result<Vec<Message>, MachineError> {
        messages_of(self.first, self.row, &self.payload)
    }
}

/// Prefetches message rows for a reader that visits consecutive messages.
pub(super) struct MessageRows {
    fetched: VecDeque<Row>,
    /// The key at which the retained messages end in the reader's direction, or `None` once it is reached.
    end: Option<Vec<u8>>,
    order: Order,
    scan_rows: usize,
}

impl MessageRows {
    pub(super) fn new(head: &Head, order: Order, expected: usize) -> MessageRows {
        let end = match order {
            Order::Ascending => head.seq,
            Order::Descending => head.oldest(),
        };
        MessageRows {
            fetched: VecDeque::new(),
            end: head.extension.has_message_rows.then(|| keys::message(end)),
            order,
            scan_rows: expected.clamp(1, ROWS_PER_SCAN_MAX),
        }
    }

    pub(super) fn take(
        &mut self,
        view: &dyn View,
        seq: u64,
    ) -> Result<Option<MessageRow>, MachineError> {
        if self.fetched.is_empty()
            && let Some(end) = &self.end
        {
            let key = keys::message(seq);
            let (from, to) = match self.order {
                Order::Ascending => (&key, end),
                Order::Descending => (end, &key),
            };
            let (from, to) = (Bound::Included(&**from), Bound::Included(&**to));
            self.fetched = view
                .scan(Table::State, from, to, self.order, self.scan_rows)?
                .into();
            if self.fetched.len() < self.scan_rows {
                self.end = None;
            }
        }
        match self.fetched.front() {
            Some((key, value)) if keys::parse_seq(key) == Some(seq) => {
                let row = MessageRow::decode(value)?;
                self.fetched.pop_front();
                Ok(Some(row))
            }
            _ => Ok(None),
        }
    }
}
