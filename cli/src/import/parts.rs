//! Converts the parts of an exported message into those that appends take.

use std::collections::{BTreeMap, BTreeSet};

use accord_common::part::ValidPart;
use accord_raft::machine::channel::{MESSAGE_PARTS_MAX, STREAM_BYTES_MAX};
use serde_json::value::RawValue;

use super::record::Location;
use crate::error::Error;

pub type ExportedPart = BTreeMap<String, Box<RawValue>>;

pub struct Part {
    /// The size of the text before the part.
    pub after_bytes: usize,
    pub json: Box<RawValue>,
}

pub fn convert(
    exported: Vec<ExportedPart>,
    text: &str,
    location: Location,
) -> Result<Vec<Part>, Error> {
    let (mut chars, mut units) = (text.chars(), 0);
    let (mut parts, mut ids, mut bytes) = (Vec::new(), BTreeSet::new(), text.len());
    for mut fields in exported {
        let offset: Option<usize> = fields
            .remove("text_offset")
            .and_then(|it| it.get().parse().ok());
        while Some(units) < offset
            && let Some(char) = chars.next()
        {
            units += char.len_utf16();
        }
        if Some(units) != offset {
            return Err(location
                .error("each part needs a \"text_offset\" within the text, in ascending order"));
        }
        let json = RawValue::from_string(unescaped(&serde_json::to_string(&fields)?))?;
        let part = ValidPart::parse(&json).map_err(|cause| location.error(cause))?;
        if !ids.insert(part.id) {
            return Err(location.error("two parts have the same id"));
        }
        bytes += part.json.len();
        if ids.len() > MESSAGE_PARTS_MAX || bytes as u64 > STREAM_BYTES_MAX {
            return Err(location.error(format!(
                "a message holds at most {STREAM_BYTES_MAX} bytes and {MESSAGE_PARTS_MAX} parts"
            )));
        }
        parts.push(Part {
            after_bytes: text.len() - chars.as_str().len(),
            json: RawValue::from_string(part.json)?,
        });
    }
    Ok(parts)
}

/// Removes the escapes that JSON does not need. An export adds some, which could take a part above its size limit.
fn unescaped(mut json: &str) -> String {
    let mut plain = String::with_capacity(json.len());
    while let Some((before, escape)) = json.split_once('\\') {
        plain += before;
        let hex = escape.strip_prefix('u').and_then(|it| it.get(..4));
        let char = hex.and_then(|it| char::from_u32(u32::from_str_radix(it, 16).ok()?));
        if let Some(char) = char.filter(|it| *it > '~') {
            plain.push(char);
            json = &escape[5..];
        } else {
            plain.extend(["\\", &escape[..1]]);
            json = &escape[1..];
        }
    }
    plain + json
}
