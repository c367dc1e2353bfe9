//! Writes JSON into a buffer, for responses, frames and requests that embed stored JSON unchanged.

use std::io::Write as _;

use accord_raft::machine::Text;
use accord_raft::machine::channel::StateEntry;

/// Appends a value as JSON.
pub fn write_json<T: serde::Serialize + ?Sized>(out: &mut Vec<u8>, value: &T) {
    serde_json::to_writer(out, value)
        .expect("serializing strings and numbers to a Vec cannot fail");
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
