//! Searches a channel by scanning its messages, newest first. One call does a bounded amount of work.

use std::ops::ControlFlow;

use accord_types::Order;

use super::history::{Expected, History, MessageRows, PageLimit};
use super::index::map_contents;
use super::message::Message;
use super::words::Words;
use crate::MachineError;

/// The maximum work of one search: about a tenth of a second.
pub const SEARCH_SCAN_MAX: PageLimit = PageLimit {
    items: 50_000,
    bytes: 16 << 20,
};

/// The work between two reports of progress.
const PROGRESS_STEP: PageLimit = PageLimit {
    items: 16,
    bytes: 8 << 10,
};

/// A message that a search has passed.
pub(super) struct Scanned {
    pub(super) seq: u64,
    pub(super) timestamp_ms: u64,
    pub(super) text_bytes: usize,
    /// Whether the next message is in another log entry.
    pub(super) ends_entry: bool,
}

impl History<'_> {
    /// Returns the messages below `before` whose text contains every one of the words in `query`. Also
    /// returns the `before` with which the search continues, unless it has reached the oldest message. Calls
    /// `on_progress` after every few kilobytes.
    ///
    /// # Errors
    /// If the rows or the log cannot be read.
    pub fn search(
        &self,
        query: &str,
        before: u64,
        mut limit: PageLimit,
        mut work: PageLimit,
        mut on_progress: impl FnMut(),
    ) -> Result<(Vec<Message>, Option<u64>), MachineError> {
        let mut words = Words::new(query);
        let (mut found, mut last) = (Vec::new(), 0);
        let mut step = PROGRESS_STEP;
        let is_match = |_: &str, body: &str| {
            if step.take(body.len()).is_break() {
                step = PROGRESS_STEP;
                on_progress();
            }
            words.are_in(body)
        };
        let (from, expected) = (before.saturating_sub(1), Expected::messages(work.items));
        self.scan(from, expected, is_match, |scanned, message| {
            last = scanned.seq;
            if let Some(message) = message {
                found.push(message.detached());
                limit.take(scanned.text_bytes)?;
            }
            work.take(scanned.text_bytes)
        })?;
        Ok((found, (last > self.head.oldest()).then_some(last)))
    }

    /// Calls `visit` for the messages from `from` back, until it breaks. It also gets the message if that is not deleted,
    /// and `is_match` holds for its author and its current text.
    pub(super) fn scan(
        &self,
        from: u64,
        expected: Expected,
        mut is_match: impl FnMut(&str, &str) -> bool,
        mut visit: impl FnMut(&Scanned, Option<&Message>) -> ControlFlow<()>,
    ) -> Result<(), MachineError> {
        let mut rows = MessageRows::new(&self.head, Order::Descending, expected.messages);
        self.visit_entries(from, Order::Descending, expected, |entry| {
            let posted = map_contents(entry.first, entry.row, &entry.payload, |seq, content| {
                let scanned = Scanned {
                    seq,
                    timestamp_ms: content.timestamp_ms(entry.row.timestamp_ms),
                    text_bytes: content.text_bytes(),
                    ends_entry: seq == entry.seqs.start,
                };
                let is_wanted = entry.seqs.contains(&seq);
                is_wanted.then(|| (scanned, is_match(content.username, content.body)))
            })?;
            // Only an entry with a match or with a changed message is decoded a second time.
            let mut messages = Vec::new();
            for (at, posted) in posted.into_iter().enumerate().rev() {
                let Some((mut scanned, mut matches)) = posted else {
                    continue;
                };
                let row = rows.take(self.view, scanned.seq)?;
                if messages.is_empty() && (matches || row.is_some()) {
                    messages = entry.messages()?;
                }
                if let Some(row) = row {
                    let message = &mut messages[at];
                    row.update(self.view, message)?;
                    scanned.text_bytes = message.text_bytes();
                    matches = is_match(&message.username, &message.body) && !message.is_deleted();
                }
                if visit(&scanned, messages.get(at).filter(|_| matches)).is_break() {
                    return Ok(ControlFlow::Break(()));
                }
            }
            Ok(ControlFlow::Continue(()))
        })
    }
}
