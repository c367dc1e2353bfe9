//! Writes JSON into a buffer, for responses, frames and requests that embed stored JSON unchanged.

use std::io::Write as _;

use accord_raft::machine::Text;
use accord_raft::machine::channel::StateEntry;
use uuid::Uuid;

/// Appends a value as JSON.
pub fn write_json<T: serde::Serialize + ?Sized>(out: &mut Vec<u8>, value: &T) {
    serde_json::to_writer(out, value)
        .expect("serializing strings and numbers to a Vec cannot fail");
}

/// Like [`write_json`], but faster for a string that needs no escapes. serde_json tests one byte at a time.
pub fn write_string(out: &mut Vec<u8>, text: &str) {
    let needs_escape = |byte: u8| (byte < b' ') | (byte == b'"') | (byte == b'\\');
    // Without an early exit, the compiler vectorizes this loop.
    if text
        .bytes()
        .fold(false, |any, byte| any | needs_escape(byte))
    {
        return write_json(out, text);
    }
    write_quoted(out, text);
}

/// Like [`write_json`], for an id.
pub fn write_id(out: &mut Vec<u8>, id: Uuid) {
    write_quoted(
        out,
        id.hyphenated().encode_lower(&mut Uuid::encode_buffer()),
    );
}

fn write_quoted(out: &mut Vec<u8>, text: &str) {
    out.push(b'"');
    out.extend_from_slice(text.as_bytes());
    out.push(b'"');
}

pub fn write_text(out: &mut Vec<u8>, text: std::fmt::Arguments<'_>) {
    out.write_fmt(text).expect("writing to a Vec cannot fail");
}

/// Writes a JSON object.
pub fn write_map<'a, V>(
    out: &mut Vec<u8>,
    entries: impl Iterator<Item = (&'a Text, V)>,
    write_value: impl Fn(&mut Vec<u8>, V),
) {
    out.push(b'{');
    for (index, (key, value)) in entries.enumerate() {
        if index > 0 {
            out.push(b',');
        }
        write_json(out, key.as_str());
        out.push(b':');
        write_value(out, value);
    }
    out.push(b'}');
}

/// Writes a value of the state unchanged. It was validated when it was set.
pub fn write_raw(out: &mut Vec<u8>, json: &Text) {
    out.extend_from_slice(json.as_bytes());
}

/// Writes `{KEY:{"value":…,"version":…},…}`.
pub fn write_values(out: &mut Vec<u8>, entries: &[StateEntry]) {
    write_map(out, entries.iter().map(|it| (&it.key, it)), |out, entry| {
        out.extend_from_slice(br#"{"value":"#);
        write_raw(out, &entry.value);
        write_text(out, format_args!(r#","version":"{}"}}"#, entry.version));
    });
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn written(write: impl FnOnce(&mut Vec<u8>)) -> String {
        let mut out = Vec::new();
        write(&mut out);
        String::from_utf8(out).unwrap()
    }

    #[test]
    fn each_character_is_escaped_as_serde_json_does_at_any_offset() {
        for character in ('\0'..='\u{100}').chain(['\u{2028}', '😀']) {
            for offset in 0..70 {
                let text = format!(
                    "{}{character}{}",
                    "a".repeat(offset),
                    "b".repeat(70 - offset)
                );
                let expected = serde_json::to_string(&text).unwrap();
                assert_eq!(written(|out| write_string(out, &text)), expected);
            }
        }
    }

    proptest! {
        #[test]
        fn strings_and_ids_equal_those_of_serde_json(text: String, id: u128) {
            let id = Uuid::from_u128(id);
            prop_assert_eq!(written(|out| write_string(out, &text)), serde_json::to_string(&text)?);
            prop_assert_eq!(written(|out| write_id(out, id)), serde_json::to_string(&id)?);
        }
    }
}
