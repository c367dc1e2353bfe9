//! A JSON object from an agent, and the cuts that make it fit a part.
//!
//! Values stay unparsed, so they keep their order of keys and their numbers, and a bad one spoils no other.

use std::collections::BTreeMap;

use accord_common::data::parse_value;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::value::{RawValue, to_raw_value};

/// The field that marks an object of which a value was cut.
pub const TRUNCATED: &str = "truncated";
/// The fields that would be wrong, and not just incomplete, after a cut.
const UNCUT: [&str; 6] = ["id", "type", "toolCallId", "approval", "sourceId", "url"];
/// The size up to which a cut gains too little.
const SHORT_VALUE_BYTES: usize = 64;

#[derive(Debug, Default, Deserialize, Serialize)]
pub struct Fields(BTreeMap<String, Box<RawValue>>);

impl Fields {
    /// Returns no fields if `json` is not an object.
    pub fn parse(json: &[u8]) -> Fields {
        serde_json::from_slice(json).unwrap_or_default()
    }

    pub fn of_type(name: &str) -> Fields {
        Fields::default().with("type", name)
    }

    /// Returns `None` if the field is missing or has another type.
    pub fn get<T: DeserializeOwned>(&self, name: &str) -> Option<T> {
        serde_json::from_str(self.0.get(name)?.get()).ok()
    }

    /// Returns a string field, or else an empty string.
    pub fn text(&self, name: &str) -> String {
        let json = self.0.get(name).map_or("", |it| it.get());
        serde_json::from_str(&without_lone_surrogates(json)).unwrap_or_default()
    }

    pub fn is_true(&self, name: &str) -> bool {
        self.get(name) == Some(true)
    }

    #[must_use]
    pub fn with(mut self, name: &str, value: impl Serialize) -> Fields {
        let value = to_raw_value(&value).expect("all keys are strings");
        self.0.insert(name.to_owned(), value);
        self
    }

    /// Adds a value that an agent wrote. One that no message can hold, such as a deeply nested one, becomes a string.
    #[must_use]
    pub fn with_untrusted(self, name: &str, value: &RawValue) -> Fields {
        let json = without_lone_surrogates(value.get());
        // The brackets stand for this object's level of nesting.
        let nested = RawValue::from_string(format!("[{json}]")).ok();
        let compact = nested.and_then(|it| parse_value(&it).ok());
        match compact.and_then(|it| serde_json::from_str::<[Box<RawValue>; 1]>(&it).ok()) {
            Some([value]) => self.with(name, value),
            None => self.with(name, json).with(TRUNCATED, true),
        }
    }

    /// Copies the field `from` of `source`, if it exists.
    #[must_use]
    pub fn with_copy(self, name: &str, source: &Fields, from: &str) -> Fields {
        match source.0.get(from) {
            Some(value) => self.with_untrusted(name, value),
            None => self,
        }
    }

    #[must_use]
    pub fn with_copies(self, source: &Fields, names: &[&str]) -> Fields {
        (names.iter()).fold(self, |fields, name| fields.with_copy(name, source, name))
    }

    #[must_use]
    pub fn without(mut self, names: &[&str]) -> Fields {
        self.0.retain(|name, _| !names.contains(&name.as_str()));
        self
    }

    /// Halves the largest value until the JSON has at most `bytes_max` bytes, or nothing is left to cut.
    pub fn into_json(mut self, bytes_max: usize) -> Box<RawValue> {
        loop {
            let json = to_raw_value(&self).expect("all keys are strings");
            let largest = (self.0.iter())
                .filter(|(name, _)| !UNCUT.contains(&name.as_str()))
                .max_by_key(|(_, value)| value.get().len())
                .filter(|(_, value)| value.get().len() > SHORT_VALUE_BYTES);
            let Some((name, value)) = largest.filter(|_| json.get().len() > bytes_max) else {
                return json;
            };
            let text: String = self.get(name).unwrap_or_else(|| value.get().to_owned());
            let (name, start) = (name.clone(), prefix(&text, text.len().min(bytes_max) / 2));
            self = match name.as_str() {
                // The AI SDK accepts only an object here.
                "toolMetadata" => self.without(&["toolMetadata"]),
                name => self.with(name, start),
            };
            self = self.with(TRUNCATED, true);
        }
    }
}

/// Returns the characters that fit `bytes_max` bytes.
pub fn prefix(text: &str, bytes_max: usize) -> &str {
    let end = (0..=bytes_max.min(text.len())).rfind(|end| text.is_char_boundary(*end));
    &text[..end.unwrap_or(0)]
}

/// Replaces escaped lone surrogates, which JavaScript's `slice` leaves of an emoji, with U+FFFD.
fn without_lone_surrogates(json: &str) -> String {
    let unit = |at: usize| u16::from_str_radix(json.get(at..at + 6)?.strip_prefix("\\u")?, 16).ok();
    let (mut repaired, mut at) = (json.to_owned(), 0);
    while let Some(distance) = json.get(at..).and_then(|rest| rest.find('\\')) {
        at += distance;
        at += match (unit(at), unit(at + 6)) {
            (Some(0xd800..0xdc00), Some(0xdc00..0xe000)) => 12,
            (Some(0xd800..0xe000), _) => {
                repaired.replace_range(at..at + 6, "\\ufffd");
                6
            }
            _ => 2,
        };
    }
    repaired
}

#[cfg(test)]
mod tests {
    use super::*;

    fn copied(value: &str, bytes_max: usize) -> String {
        let source = Fields::parse(format!(r#"{{"a":{value}}}"#).as_bytes());
        let copy = Fields::default().with_copies(&source, &["a", "missing"]);
        copy.into_json(bytes_max).to_string()
    }

    #[test]
    fn a_value_changes_only_if_it_cannot_be_stored() {
        assert_eq!(
            copied(r#"{"z": 1.10, "b": null}"#, 99),
            r#"{"a":{"z":1.10,"b":null}}"#
        );
        assert_eq!(
            copied(r#"["\ud83e\ud83e\udd80\\ud83e\udd80"]"#, 99),
            r#"{"a":["\ufffd\ud83e\udd80\\ud83e\ufffd"]}"#
        );
        let marked = |text: &str| format!(r#"{{"a":"{text}","truncated":true}}"#);
        for bad in ["1e999".to_owned(), "[".repeat(32) + &"]".repeat(32)] {
            assert_eq!(copied(&bad, 99), marked(&bad));
        }
        assert_eq!(
            copied(&format!("{:?}", "é".repeat(99)), 99),
            marked(&"é".repeat(24))
        );
    }
}
