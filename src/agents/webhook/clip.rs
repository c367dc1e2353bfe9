//! Shortens the oversized values in a stream of JSON events, without holding them in memory. No I/O.
//!
//! A tool's output may have megabytes, and the fields that identify it may follow it.

use accord_raft::machine::channel::{MESSAGE_PART_BYTES_MAX, STREAM_BYTES_MAX};
use serde_json::value::RawValue;

use crate::agents::partial::fields::TRUNCATED;

/// The maximum size of a value. One that fits a part may be larger here, because of white space.
const VALUE_BYTES_MAX: usize = 2 * MESSAGE_PART_BYTES_MAX;
/// The name of the one field that may hold the whole reply.
const DELTA: [u8; 7] = *b"\"delta\"";
/// The length of the longest escape in JSON.
const ESCAPE_BYTES_MAX: usize = 6;

/// The state within the current line.
#[derive(Debug, Default)]
pub struct Clipper {
    depth: usize,
    is_in_string: bool,
    is_escaped: bool,
    /// The end of the last field name of the outermost object.
    name: [u8; DELTA.len()],
    /// The start of the current value of the outermost object.
    value: Option<Vec<u8>>,
}

impl Clipper {
    /// Returns the bytes to parse. An oversized value becomes a string, and its event is marked as [`TRUNCATED`].
    pub fn feed(&mut self, chunk: &[u8]) -> Vec<u8> {
        let mut out = Vec::with_capacity(chunk.len());
        for &byte in chunk {
            let is_outermost = self.depth == 1 && !self.is_in_string;
            let ends_line = matches!(byte, b'\r' | b'\n');
            let bytes_max = if self.name == DELTA {
                STREAM_BYTES_MAX as usize
            } else {
                VALUE_BYTES_MAX
            };
            if ends_line || is_outermost && matches!(byte, b',' | b'}') {
                let value = self.value.take().unwrap_or_default();
                out.extend(if value.len() < bytes_max {
                    value
                } else {
                    close(&value)
                });
            }
            match &mut self.value {
                Some(value) if value.len() == bytes_max => {}
                Some(value) => value.push(byte),
                None => out.push(byte),
            }
            if self.value.is_none() && (self.is_in_string || byte == b'"') {
                self.name.rotate_left(1);
                self.name[DELTA.len() - 1] = byte;
            }
            match byte {
                _ if ends_line => *self = Clipper::default(),
                _ if self.is_escaped => self.is_escaped = false,
                b'\\' => self.is_escaped = true,
                b'"' => self.is_in_string = !self.is_in_string,
                _ if self.is_in_string => {}
                b'{' | b'[' => self.depth += 1,
                b'}' | b']' => self.depth = self.depth.saturating_sub(1),
                b':' if is_outermost && self.value.is_none() => self.value = Some(Vec::new()),
                _ => {}
            }
        }
        out
    }
}

/// Turns the start of a value into a string, and adds the mark.
fn close(start: &[u8]) -> Vec<u8> {
    let quote =
        |end: usize| serde_json::from_slice::<Box<RawValue>>(&[&start[..end], b"\""].concat()).ok();
    let string = match (start.len() - ESCAPE_BYTES_MAX..start.len()).find_map(quote) {
        Some(string) => string.to_string(),
        None => serde_json::Value::from(String::from_utf8_lossy(start)).to_string(),
    };
    format!("{string},\"{TRUNCATED}\":true").into_bytes()
}
