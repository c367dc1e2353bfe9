//! Searches a channel by scanning its messages, newest first. One call does a bounded amount of work.

use std::ops::ControlFlow;

use accord_types::Order;

use super::history::{History, PageLimit};
use super::message::Message;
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
    /// Returns the messages below `before` whose text contains every word of `query`, in any letter case. Also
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
        let mut folded = String::new();
        fold_case(query, &mut folded);
        let words: Vec<String> = folded.split_whitespace().map(str::to_owned).collect();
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
                fold_case(&message.body, &mut folded);
                if words.iter().all(|word| folded.contains(word)) {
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

/// Replaces `out` by a form of `text` that is equal for all letter cases. The detour through upper case unifies
/// letters such as "ß" and "ss", or the two forms of sigma.
fn fold_case(text: &str, out: &mut String) {
    out.clear();
    if text.is_ascii() {
        out.push_str(text);
        out.make_ascii_lowercase();
        return;
    }
    for char in text.chars() {
        match char {
            _ if char.is_ascii() => out.push(char.to_ascii_lowercase()),
            // Its lower case has a combining dot, which users do not type.
            'İ' => out.push('i'),
            _ => {
                let upper = char.to_lowercase().flat_map(char::to_uppercase);
                out.extend(upper.flat_map(char::to_lowercase));
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn letter_case_makes_no_difference() {
        let fold = |text| {
            let mut out = String::new();
            fold_case(text, &mut out);
            out
        };
        for (one, other) in [
            ("Hello", "hELLO"),
            ("Straße", "STRASSE"),
            ("GROẞ", "groß"),
            ("ΟΔΟΣ", "οδος"),
            ("İstanbul", "istanbul"),
            ("Привет", "пРИВЕТ"),
        ] {
            assert_eq!(fold(one), fold(other));
        }
        assert_ne!(fold("café"), fold("cafe"));
    }
}
