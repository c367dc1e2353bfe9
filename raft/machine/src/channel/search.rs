//! Searches a channel by scanning its messages, newest first. One call does a bounded amount of work.

use std::ops::ControlFlow;

use accord_types::Order;

use super::history::{History, PageLimit};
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
        self.visit(
            before.saturating_sub(1),
            Order::Descending,
            work.items,
            |message| {
                last = message.seq;
                let worked = work.take(message.text_bytes());
                if step.take(message.text_bytes()).is_break() {
                    step = PROGRESS_STEP;
                    on_progress();
                }
                if words.are_in(&message.body) {
                    let flow = limit.take(message.text_bytes());
                    found.push(message);
                    flow?;
                }
                worked?;
                ControlFlow::Continue(())
            },
        )?;
        Ok((found, (last > self.head.oldest()).then_some(last)))
    }
}
