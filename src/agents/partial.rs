//! Buffers the output of one attempt, splits it into deltas, and produces the final reply.
//!
//! Invariants:
//! - The text never exceeds the message size limit.
//! - Concatenating the deltas yields the text, unless sent text was retracted. No delta follows such a retraction.
//! - A delta's text is at most [`DELTA_BYTES_MAX`] bytes as JSON, so that it fits in one event.

use std::sync::Mutex;
use std::sync::MutexGuard;

use accord_raft::machine::channel::Usage;
use tokio::sync::Notify;

/// The maximum JSON-encoded size of a delta's text. It keeps the whole frame below the size limit for
/// ephemeral events.
pub const DELTA_BYTES_MAX: usize = 2_048;
/// The suffix of a reply that was truncated to the message size limit.
const TOO_LONG_MARK: &str = " …";
/// The suffix of a reply whose generation stopped early. It warns that essential content may be missing.
pub const CUT_OFF_MARK: &str = " … (cut off)";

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
    is_sent_text_retracted: bool,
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

impl Partial {
    /// Creates a buffer for a reply of at most `bytes_max` bytes.
    pub fn new(bytes_max: usize) -> Partial {
        Partial {
            text: Mutex::default(),
            more: Notify::new(),
            bytes_max,
        }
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
        let end = floor_char_boundary(text, free_bytes);
        if output.mark.is_none() {
            output.text.push_str(&text[..end]);
            output.mark = (end < text.len()).then_some(TOO_LONG_MARK);
        }
        drop(output);
        self.more.notify_one();
    }

    /// Returns the length of the text.
    pub fn bytes(&self) -> usize {
        self.output().text.len()
    }

    /// Removes the text that was pushed since [`Partial::bytes`] returned `bytes`.
    pub fn retract_to(&self, bytes: usize) {
        let mut output = self.output();
        output.text.truncate(bytes);
        output.is_sent_text_retracted |= bytes < output.taken;
    }

    /// Returns true if the final reply must replace the text that readers have.
    pub fn is_sent_text_retracted(&self) -> bool {
        self.output().is_sent_text_retracted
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

    /// Takes all unsent text, for a reply that has appends instead of deltas.
    pub fn take_all(&self) -> String {
        let mut output = self.output();
        let text = output.unsent().to_owned();
        output.taken += text.len();
        text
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
    fn unsent(&self) -> &str {
        match self.is_sent_text_retracted {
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

fn floor_char_boundary(text: &str, most: usize) -> usize {
    let mut end = most.min(text.len());
    while !text.is_char_boundary(end) {
        end -= 1;
    }
    end
}

#[cfg(test)]
mod tests {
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
        assert_eq!(partial.take_all(), "a");
        partial.push("unsent");
        partial.retract_to(1);
        partial.push("b");
        assert_eq!(partial.take_all(), "b");
        partial.retract_to(1);
        partial.push("🦀");
        assert_eq!((partial.take(), partial.take_all()), (None, String::new()));
        assert_eq!(partial.into_text(), "a🦀");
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
