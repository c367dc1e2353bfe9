//! Buffers the output of one attempt, splits it into deltas or appends, and produces the final reply.
//!
//! Invariants:
//! - The text never exceeds the message size limit.
//! - Concatenating the deltas yields the text, unless sent text was retracted. No delta follows such a retraction.
//! - A delta's text is at most [`DELTA_BYTES_MAX`] bytes as JSON, so that it fits in one event.
//! - Parts give way to text if both do not fit.

pub mod fields;
pub mod parts;
#[cfg(any(test, feature = "fuzzing"))]
pub mod stored;

use std::sync::Mutex;
use std::sync::MutexGuard;

use accord_common::part::ValidPart;
use accord_raft::machine::channel::{MessagePart, Usage};
use tokio::sync::Notify;

use fields::prefix;
use parts::Parts;

/// The maximum JSON-encoded size of a delta's text. It keeps the whole frame below the size limit for
/// ephemeral events.
pub const DELTA_BYTES_MAX: usize = 2_048;
/// The suffix of a reply that was truncated to the message size limit.
const TOO_LONG_MARK: &str = " …";
/// The suffix of a reply whose generation stopped early. It warns that essential content may be missing.
pub const CUT_OFF_MARK: &str = " … (cut off)";
/// The room that a reply with parts keeps for a suffix, and for the part that says that others are missing.
const MARKS_BYTES: usize = 128;
/// How often a reply is written again before its end. A further retraction waits, which keeps the cost linear.
const LIVE_RESTARTS_MAX: u32 = 8;

/// The output of an attempt so far.
#[derive(Debug)]
pub struct Partial {
    text: Mutex<Output>,
    more: Notify,
    bytes_max: usize,
}

#[derive(Debug, Default)]
struct Output {
    text: String,
    /// The number of bytes already sent to readers. `taken_units` is the deltas' length in UTF-16 code units.
    taken: usize,
    taken_units: u64,
    /// Whether sent text or a sent part was removed.
    is_retracted: bool,
    /// `None` if the reply has only text.
    parts: Option<Box<Parts>>,
    restarts_left: u32,
    /// The text and parts that were stored before a wait, until the output continues them.
    earlier: Option<(String, Vec<MessagePart>)>,
    /// The suffix to append if the text was truncated.
    mark: Option<&'static str>,
    usage: Option<Usage>,
}

/// A chunk of the text and its offset.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Piece {
    /// The offset in UTF-16 code units, to match JavaScript string indices.
    pub offset: u64,
    pub text: String,
}

/// The next write to a streamed reply. Its fields apply in this order.
#[derive(Debug, Default)]
pub struct Append {
    /// Whether to remove the reply's text and parts.
    pub restarts: bool,
    pub text: String,
    pub part: Option<ValidPart>,
}

impl Partial {
    /// Creates a buffer for a reply of at most `bytes_max` bytes.
    pub fn new(bytes_max: usize) -> Partial {
        Partial {
            text: Mutex::default(),
            more: Notify::new(),
            bytes_max,
        }
    }

    /// Creates a buffer for a streamed reply whose text and parts have at most `bytes_max` bytes.
    pub fn with_parts(bytes_max: usize) -> Partial {
        Partial {
            text: Mutex::new(Output {
                parts: Some(Box::default()),
                restarts_left: LIVE_RESTARTS_MAX,
                ..Output::default()
            }),
            ..Partial::new(bytes_max.saturating_sub(MARKS_BYTES))
        }
    }

    /// Records the reply that was stored before a wait.
    pub fn set_earlier(&self, text: String, parts: Vec<MessagePart>) {
        self.output().earlier = Some((text, parts));
    }

    /// Begins the output with that reply, as if it had been sent. Call this before any other output.
    pub fn continue_earlier(&self) {
        let output = &mut *self.output();
        if let Some((text, stored)) = output.earlier.take() {
            if let Some(parts) = &mut output.parts {
                parts.restore(&text, &stored);
            }
            (output.taken, output.text) = (text.len(), text);
        }
    }

    pub fn sent_bytes(&self) -> usize {
        self.output().taken
    }

    pub fn takes_parts(&self) -> bool {
        self.output().parts.is_some()
    }

    /// Runs `change` if the reply takes parts. New ones follow the text so far.
    pub fn change_parts<T>(&self, change: impl FnOnce(&mut Parts) -> T) -> Option<T> {
        let mut output = self.output();
        let place = output.text.len();
        let parts = output.parts.as_deref_mut()?;
        parts.place = place;
        let result = change(parts);
        output.make_room(self.bytes_max);
        self.more.notify_one();
        Some(result)
    }

    /// Completes the parts. Returns true if the reply needs a last [`Partial::take_appends`].
    pub fn end_parts(&self) -> bool {
        self.change_parts(Parts::end_all_reasoning);
        let mut output = self.output();
        output.restarts_left = 1;
        (output.parts.as_ref()).is_some_and(|parts| parts.bytes() > 0 || output.is_retracted)
    }

    /// Returns true if the reply has a tool call or data, and so needs no text.
    pub fn has_result_part(&self) -> bool {
        self.output()
            .parts
            .as_deref()
            .is_some_and(Parts::has_result)
    }

    /// Appends agent output. Text beyond the size limit is discarded.
    pub fn push(&self, text: &str) {
        if text.is_empty() {
            return;
        }
        let mut output = self.output();
        let free_bytes = self
            .bytes_max
            .saturating_sub(TOO_LONG_MARK.len() + output.text.len());
        let end = prefix(text, free_bytes).len();
        if output.mark.is_none() {
            output.text.push_str(&text[..end]);
            output.mark = (end < text.len()).then_some(TOO_LONG_MARK);
        }
        output.make_room(self.bytes_max);
        drop(output);
        self.more.notify_one();
    }

    /// Returns the length of the text.
    pub fn bytes(&self) -> usize {
        self.output().text.len()
    }

    /// Removes the text that was pushed since [`Partial::bytes`] returned `bytes`, and the current step's parts.
    pub fn retract_to(&self, bytes: usize) {
        let mut output = self.output();
        output.text.truncate(bytes);
        let was_part_sent = output.parts.as_deref_mut().is_some_and(Parts::retract_step);
        output.is_retracted |= was_part_sent || bytes < output.taken;
        output.make_room(self.bytes_max);
        self.more.notify_one();
    }

    /// Returns true if the final reply must replace the text that readers have.
    pub fn is_sent_text_retracted(&self) -> bool {
        self.output().is_retracted
    }

    /// Returns true if further output would be discarded.
    pub fn is_full(&self) -> bool {
        self.output().mark.is_some()
    }

    /// Returns true if the text is empty or only white space.
    pub fn is_blank(&self) -> bool {
        self.output().text.trim().is_empty()
    }

    /// Marks the reply as incomplete, because generation stopped early.
    pub fn cut_off(&self) {
        self.output().mark.get_or_insert(CUT_OFF_MARK);
    }

    /// Waits until new text may be available. Wakeups can be spurious.
    pub async fn changed(&self) {
        self.more.notified().await;
    }

    /// Takes the next unsent chunk, if any.
    pub fn take(&self) -> Option<Piece> {
        let mut output = self.output();
        let rest = output.unsent();
        let mut bytes = 0;
        let fits = |(_, character): &(usize, char)| {
            bytes += json_bytes(*character);
            bytes <= DELTA_BYTES_MAX
        };
        let end = rest.char_indices().take_while(fits).last();
        let end = end.map_or(0, |(at, character)| at + character.len_utf8());
        if end == 0 {
            return None;
        }
        let piece = Piece {
            offset: output.taken_units,
            text: rest[..end].to_owned(),
        };
        output.taken += end;
        output.taken_units += utf16_len(&piece.text);
        Some(piece)
    }

    /// Takes all that is unsent, for a reply that has appends instead of deltas.
    pub fn take_appends(&self) -> Vec<Append> {
        let output = &mut *self.output();
        let mut restarts = output.is_retracted;
        if restarts {
            if output.parts.is_none() || output.restarts_left == 0 {
                return Vec::new();
            }
            output.restarts_left -= 1;
            (output.taken, output.is_retracted) = (0, false);
        }
        let parts = output.parts.as_mut().map(|parts| parts.take(restarts));
        let parts = parts
            .into_iter()
            .flatten()
            .map(|(place, part)| (place, Some(part)));
        let mut appends = Vec::new();
        for (place, part) in parts.chain([(output.text.len(), None)]) {
            let text = output.text[output.taken..place.max(output.taken)].to_owned();
            output.taken += text.len();
            if restarts || part.is_some() || !text.is_empty() {
                appends.push(Append {
                    restarts,
                    text,
                    part,
                });
                restarts = false;
            }
        }
        appends
    }

    pub fn set_usage(&self, usage: Usage) {
        self.output().usage = Some(usage);
    }

    pub fn usage(&self) -> Option<Usage> {
        self.output().usage
    }

    /// Returns the final reply, with a suffix if it was truncated.
    pub fn into_text(self) -> String {
        let output = self.text.into_inner();
        let mut output = output.unwrap_or_else(|error| error.into_inner());
        if let Some(mark) = output.mark {
            let fits = output.text.len() + mark.len() <= self.bytes_max;
            output
                .text
                .push_str(if fits { mark } else { TOO_LONG_MARK });
        }
        output.text
    }

    fn output(&self) -> MutexGuard<'_, Output> {
        // Ignore poisoning: no lock holder panics.
        self.text.lock().unwrap_or_else(|error| error.into_inner())
    }
}

impl Output {
    fn make_room(&mut self, bytes_max: usize) {
        if let Some(parts) = &mut self.parts
            && self.text.len() + parts.bytes() > bytes_max
        {
            self.is_retracted |= parts.evict();
        }
    }

    fn unsent(&self) -> &str {
        match self.is_retracted {
            true => "",
            false => &self.text[self.taken..],
        }
    }
}

/// Returns the length of `text` in UTF-16 code units.
pub fn utf16_len(text: &str) -> u64 {
    match text.is_ascii() {
        true => text.len() as u64,
        false => text.encode_utf16().count() as u64,
    }
}

/// Returns the encoded size of a character in a JSON string.
fn json_bytes(character: char) -> usize {
    match character {
        '"' | '\\' | '\n' | '\r' | '\t' | '\u{8}' | '\u{c}' => 2,
        control if u32::from(control) < 0x20 => 6,
        other => other.len_utf8(),
    }
}

#[cfg(test)]
mod tests {
    use super::fields::Fields;
    use super::stored::Stored;
    use super::*;
    use proptest::prelude::*;

    #[tokio::test]
    async fn a_piece_is_waited_for() {
        let partial = Partial::new(100);
        assert_eq!(partial.take(), None);
        partial.push("a🦀");
        partial.changed().await;
        let piece = |offset, text: &str| {
            Some(Piece {
                offset,
                text: text.to_owned(),
            })
        };
        assert_eq!(partial.take(), piece(0, "a🦀"));
        partial.push("b");
        assert_eq!(partial.take(), piece(3, "b"));
        assert_eq!(partial.into_text(), "a🦀b");
    }

    #[test]
    fn what_does_not_fit_is_left_out_and_marked() {
        let partial = Partial::new(10);
        partial.push("123");
        assert!(!partial.is_full());
        partial.push("456é");
        assert!(partial.is_full());
        partial.push("7");
        assert_eq!(partial.into_text(), "123456 …");
        for (bytes_max, text) in [(18, "1234 … (cut off)"), (17, "1234 …")] {
            let partial = Partial::new(bytes_max);
            partial.push("1234");
            partial.cut_off();
            assert_eq!(partial.into_text(), text);
        }
    }

    #[test]
    fn only_a_retraction_of_sent_text_ends_the_deltas() {
        let partial = Partial::new(100);
        partial.push("a");
        assert_eq!(partial.take_appends()[0].text, "a");
        partial.push("unsent");
        partial.retract_to(1);
        partial.push("b");
        assert_eq!(partial.take_appends()[0].text, "b");
        partial.retract_to(1);
        partial.push("🦀");
        assert!(partial.take().is_none() && partial.take_appends().is_empty());
        assert_eq!(partial.into_text(), "a🦀");
    }

    #[test]
    fn long_reasoning_is_live_and_no_append_repeats_much_of_it() {
        let (partial, mut stored) = (Partial::with_parts(1 << 20), Stored::default());
        for _ in 0..1_000 {
            partial.change_parts(|parts| parts.add_reasoning("r", "a thought "));
            assert!((1..1_300).contains(&stored.follow(&partial)));
        }
        let burst = "\u{1}".repeat(20_000);
        partial.change_parts(|parts| parts.add_reasoning("r", &burst));
        assert!(!partial.has_result_part());
        let (story, mut joined) = (stored.finish(partial).story(), String::new());
        for part in story.as_array().unwrap() {
            assert_eq!(part["continues"].is_null(), joined.is_empty());
            assert_eq!(part["state"], "done");
            joined += part["text"].as_str().unwrap();
        }
        assert_eq!(joined, "a thought ".repeat(1_000) + &burst);
    }

    #[test]
    fn parts_never_displace_text() {
        for (count, part_bytes, text_bytes, kept) in [
            (5_000, 1, 1, 1_024..1_025),
            (1_000, 2_000, 200_000, 600..800),
            (3, 60_000, 1_000_000, 0..1),
        ] {
            let (partial, mut stored) = (Partial::with_parts(1 << 20), Stored::default());
            for _ in 0..count {
                let part = Fields::of_type("data-a").with("data", "x".repeat(part_bytes));
                partial.change_parts(|parts| parts.add(None, part));
            }
            stored.follow(&partial);
            partial.push(&"x".repeat(text_bytes));
            let mut stored = stored.finish(partial);
            assert_eq!(stored.text.len(), text_bytes);
            assert!(
                stored
                    .parts
                    .pop()
                    .unwrap()
                    .1
                    .json
                    .contains("data-truncated")
            );
            assert!(kept.contains(&stored.parts.len()), "{}", stored.parts.len());
        }
    }

    #[test]
    fn many_retractions_write_the_reply_a_bounded_number_of_times() {
        let (partial, mut stored) = (Partial::with_parts(1 << 20), Stored::default());
        partial.push("kept");
        let mut writes = 0;
        for _ in 0..50 {
            partial.change_parts(|parts| parts.add_reasoning("r", "wrong"));
            writes += u32::from(stored.follow(&partial) > 0);
            partial.retract_to(4);
        }
        assert_eq!(writes, 1 + LIVE_RESTARTS_MAX);
        assert_eq!(stored.finish(partial).story(), serde_json::json!(["kept"]));
    }

    proptest! {
        #[test]
        fn deltas_are_the_text_and_fit(
            pushed in prop::collection::vec(
                prop_oneof![any::<String>(), "\u{1}{0,900}", "[\"\\\\é🦀]{0,2000}"],
                0..8,
            ),
            bytes_max in 20..20_000_usize,
        ) {
            let partial = Partial::new(bytes_max);
            let mut joined = String::new();
            for (index, text) in pushed.iter().enumerate() {
                partial.push(text);
                // Some wait until more has gathered.
                if index % 3 == 2 {
                    continue;
                }
                while let Some(piece) = partial.take() {
                    prop_assert_eq!(piece.offset, utf16_len(&joined));
                    let json = serde_json::to_string(&piece.text).unwrap();
                    prop_assert!(json.len() <= DELTA_BYTES_MAX + 2);
                    joined.push_str(&piece.text);
                }
            }
            while let Some(piece) = partial.take() {
                joined.push_str(&piece.text);
            }
            let whole: String = pushed.concat();
            let reply = partial.into_text();
            prop_assert!(reply.len() <= bytes_max);
            prop_assert!(whole.starts_with(&joined));
            let marked = joined.clone() + TOO_LONG_MARK;
            prop_assert!(reply == whole || reply == marked);
        }
    }
}
