//! Parses the ids and JSON objects in requests, frames and tokens.

pub mod fields;
pub mod query;
pub mod restriction;
pub mod transaction;
pub mod unused;

use serde::de::DeserializeOwned;
use uuid::Uuid;

const BYTE_ORDER_MARK: &[u8] = "\u{feff}".as_bytes();

/// Parses a UUID. Accepts only the hyphenated form, which is the form that the API returns.
pub fn parse_id(text: &str) -> Option<Uuid> {
    let hyphenated = text.len() == uuid::fmt::Hyphenated::LENGTH;
    hyphenated.then(|| Uuid::try_parse(text).ok()).flatten()
}

/// Whether the bytes begin like a JSON object.
pub fn is_object(bytes: &[u8]) -> bool {
    let bytes = bytes.strip_prefix(BYTE_ORDER_MARK).unwrap_or(bytes);
    bytes.trim_ascii_start().starts_with(b"{")
}

/// Parses a JSON object. The error is a message for the client that gives the problem and its position.
pub fn object<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, String> {
    // Some editors and PowerShell write a byte order mark, which parsers may ignore (RFC 8259, section 8.1).
    let bytes = bytes.strip_prefix(BYTE_ORDER_MARK).unwrap_or(bytes);
    // Serde would also accept an array of the fields in order, which is not part of the API.
    let first = bytes.iter().find(|byte| !byte.is_ascii_whitespace());
    if first.is_some_and(|byte| *byte != b'{')
        && serde_json::from_slice::<serde::de::IgnoredAny>(bytes).is_ok()
    {
        return Err("Expected a JSON object.".to_owned());
    }
    if std::str::from_utf8(bytes).is_err() {
        return Err("The JSON is not valid UTF-8.".to_owned());
    }
    serde_json::from_slice(bytes).map_err(|error| {
        use serde_json::error::Category;
        match error.classify() {
            Category::Data => match invalid_field::<T>(bytes) {
                Some(field) => {
                    format!("The JSON object is invalid: {error}, in the field \"{field:.80}\".")
                }
                None => format!("The JSON object is invalid: {error}."),
            },
            Category::Syntax | Category::Eof | Category::Io => {
                format!("This is not valid JSON: {error}.")
            }
        }
    })
}

/// Parses an invalid object again, to find the field that caused the error. Valid input does not pay for that.
fn invalid_field<T: DeserializeOwned>(bytes: &[u8]) -> Option<String> {
    let mut parser = serde_json::Deserializer::from_slice(bytes);
    let error = serde_path_to_error::deserialize::<_, T>(&mut parser).err()?;
    let path = error.path();
    path.iter().next().map(|_| path.to_string())
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;
    use serde::Deserialize;

    #[derive(Debug, Deserialize, PartialEq)]
    struct Named {
        name: String,
    }

    #[track_caller]
    fn refused(text: &[u8], part: &str) {
        let error = object::<Named>(text).expect_err("it should be refused");
        assert!(error.contains(part), "{error:?} does not say {part:?}");
    }

    #[test]
    fn objects_are_strict_about_types_and_lax_about_the_rest() {
        let named = object::<Named>(br#" {"name":"a","more":{"x":[1,null]}} "#).unwrap();
        assert_eq!(named.name, "a");
        let marked = object::<Named>("\u{feff}{\"name\":\"a\"}".as_bytes());
        assert_eq!(marked, Ok(named));
        refused(br#"{"name":1}"#, "in the field \"name\"");
        refused(b"", "not valid JSON");
        refused(b"{\"name\":\"a\"", "not valid JSON");
        refused(b"{\"name\":\"a\"} x", "not valid JSON");
        refused(b"[\"a\"]", "Expected a JSON object");
        refused(b"\"a\"", "Expected a JSON object");
        refused(b"{\"name\":3}", "invalid type");
        refused(b"{\"name\":null}", "invalid type");
        refused(b"{}", "missing field `name`");
        refused(b"{\"name\":\"a\",\"name\":\"b\"}", "duplicate field `name`");
        refused(b"{\"name\":\"\xff\"}", "UTF-8");
        refused(b"{\"name\":\"\\ud800\"}", "not valid JSON");
    }

    #[test]
    fn ids_have_one_form() {
        let id = "01900000-0000-7000-8000-00000000ABCD";
        assert!(parse_id(id).is_some());
        assert_eq!(parse_id(&id.replace('-', "")), None);
        assert_eq!(parse_id(&format!("{{{id}}}")), None);
        assert_eq!(parse_id(""), None);
        assert_eq!(parse_id("zzzzzzzz-0000-7000-8000-000000000000"), None);
    }

    proptest! {
        #[test]
        fn no_bytes_panic(bytes in prop::collection::vec(any::<u8>(), 0..64)) {
            let _ = object::<Named>(&bytes);
        }
    }
}
