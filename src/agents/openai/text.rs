//! Decodes text that may contain lone surrogates. A server that counts in UTF-16 can split an emoji's
//! surrogate pair across two chunks. No I/O.

use std::fmt;

use serde::Deserialize;
use serde::Deserializer;
use serde::de::SeqAccess;
use serde::de::Visitor;

/// A JSON string as WTF-8, which preserves lone surrogates, or the concatenated text of a list of content
/// parts.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Text(Vec<u8>);

/// A content part. The model's reasoning comes in parts of another type than `text`.
#[derive(Debug, Deserialize)]
struct Part {
    r#type: Option<String>,
    text: Option<Text>,
}

impl Text {
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
}

impl<'de> Deserialize<'de> for Text {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Text, D::Error> {
        // serde_json rejects lone surrogates when it deserializes a `String`.
        deserializer.deserialize_bytes(TextVisitor)
    }
}

struct TextVisitor;

impl<'de> Visitor<'de> for TextVisitor {
    type Value = Text;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a string or a list of parts")
    }

    fn visit_bytes<E>(self, bytes: &[u8]) -> Result<Text, E> {
        Ok(Text(bytes.to_vec()))
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut parts: A) -> Result<Text, A::Error> {
        let mut all = Text::default();
        while let Some(part) = parts.next_element::<Part>()? {
            if part.r#type.as_deref() == Some("text") {
                all.0.extend(part.text.unwrap_or_default().0);
            }
        }
        Ok(all)
    }
}

/// Joins surrogate pairs that are split across consecutive chunks.
#[derive(Debug, Default)]
pub struct SurrogateJoiner {
    /// A high surrogate that awaits its low surrogate.
    high_surrogate: Option<u16>,
}

impl SurrogateJoiner {
    /// Returns the characters that are complete so far. An unpaired surrogate becomes U+FFFD.
    pub fn next(&mut self, text: &Text) -> String {
        if text.0.is_empty() {
            return String::new();
        }
        if self.high_surrogate.is_none()
            && let Ok(whole) = std::str::from_utf8(&text.0)
        {
            return whole.to_owned();
        }
        let mut units: Vec<u16> = self.high_surrogate.take().into_iter().collect();
        units.extend(to_utf16(&text.0));
        self.high_surrogate = units.pop_if(|last| (0xd800..0xdc00).contains(last));
        String::from_utf16_lossy(&units)
    }
}

/// Converts WTF-8 to UTF-16 code units.
fn to_utf16(mut bytes: &[u8]) -> Vec<u16> {
    let mut units = Vec::with_capacity(bytes.len());
    loop {
        let (whole, rest) = match std::str::from_utf8(bytes) {
            Ok(whole) => (whole, &[][..]),
            Err(error) => {
                let (whole, rest) = bytes.split_at(error.valid_up_to());
                (std::str::from_utf8(whole).unwrap_or_default(), rest)
            }
        };
        units.extend(whole.encode_utf16());
        // The only invalid UTF-8 in WTF-8 is a three-byte surrogate.
        let [0xed, high, low, after @ ..] = rest else {
            return units;
        };
        units.push(0xd000 | u16::from(high & 0x3f) << 6 | u16::from(low & 0x3f));
        bytes = after;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn joined(pieces: &[&str]) -> String {
        let mut joiner = SurrogateJoiner::default();
        let texts = pieces
            .iter()
            .map(|json| serde_json::from_str(json).unwrap());
        texts.map(|text: Text| joiner.next(&text)).collect()
    }

    #[test]
    fn halves_are_put_together() {
        assert_eq!(joined(&[r#""a\ud83e""#, r#""""#, r#""\udd80b""#]), "a🦀b");
        assert_eq!(joined(&[r#""\ud83e\udd80\ud83e""#, r#""\udd80""#]), "🦀🦀");
        assert_eq!(joined(&[r#""\ud83e""#, r#""é""#]), "\u{fffd}é");
        assert_eq!(joined(&[r#""a\udd80b""#, r#""\ud83e""#]), "a\u{fffd}b");
    }

    #[test]
    fn of_parts_only_the_texts_count() {
        let parts = r#"[{"type":"thinking","thinking":[{"type":"text","text":"hm"}]},
            {"type":"text","text":"one "},{"type":"text","text":"two"},{"type":"reference"}]"#;
        assert_eq!(joined(&[parts, "[]"]), "one two");
        assert!(serde_json::from_str::<Text>("7").is_err());
        assert_eq!(serde_json::from_str::<Option<Text>>("null").unwrap(), None);
    }

    proptest! {
        #[test]
        fn it_does_not_matter_where_a_text_was_cut(text in "[a🦀é\u{ffff}]{0,9}", at in any::<prop::sample::Index>()) {
            let units: Vec<u16> = text.encode_utf16().collect();
            let (one, other) = units.split_at(at.index(units.len() + 1));
            let json = |units: &[u16]| {
                let escapes: String = units.iter().map(|unit| format!("\\u{unit:04x}")).collect();
                format!("\"{escapes}\"")
            };
            prop_assert_eq!(joined(&[&json(one), &json(other)]), text);
        }

        #[test]
        fn no_bytes_panic(bytes in prop::collection::vec(any::<u8>(), 0..50)) {
            let _ = SurrogateJoiner::default().next(&Text(bytes));
        }
    }
}
