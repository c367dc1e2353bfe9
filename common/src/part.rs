//! Validates a part of a message. Like `data`, it is stored as the client wrote it, apart from white space.

use std::collections::BTreeMap;

use accord_raft::machine::channel::{MESSAGE_PART_BYTES_MAX, NewPart};
use serde_json::value::RawValue;

use crate::data::{DataError, parse_data};

/// The maximum size of a part's `id`, and of its `type`.
pub const PART_NAME_BYTES_MAX: usize = 256;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ValidPart {
    pub id: String,
    pub json: String,
}

/// An invalid part. The client sees the error message.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum PartError {
    #[error("{}", .0.about("A part"))]
    Json(DataError),
    #[error("A part needs the field \"{0}\": a string of 1 to {PART_NAME_BYTES_MAX} bytes.")]
    Name(&'static str),
    #[error("A part must not have the field \"text_offset\", which the node sets.")]
    HasOffset,
    #[error("A part must have at most {MESSAGE_PART_BYTES_MAX} bytes; nothing was written.")]
    TooLarge,
}

impl ValidPart {
    pub fn parse(raw: &RawValue) -> Result<ValidPart, PartError> {
        let json = parse_data(raw).map_err(PartError::Json)?;
        if json.len() > MESSAGE_PART_BYTES_MAX {
            return Err(PartError::TooLarge);
        }
        // Of a repeated key the last value counts, as it does in readers.
        let fields: BTreeMap<String, &RawValue> = serde_json::from_str(&json)
            .map_err(|error| PartError::Json(DataError::Invalid(error.to_string())))?;
        let name = |field: &'static str| {
            let text = fields
                .get(field)
                .and_then(|it| serde_json::from_str::<String>(it.get()).ok());
            text.filter(|it| (1..=PART_NAME_BYTES_MAX).contains(&it.len()))
                .ok_or(PartError::Name(field))
        };
        let id = name("id")?;
        name("type")?;
        match fields.contains_key("text_offset") {
            true => Err(PartError::HasOffset),
            false => Ok(ValidPart { id, json }),
        }
    }

    pub fn borrowed(&self) -> NewPart<'_> {
        NewPart {
            id: &self.id,
            json: &self.json,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_part_has_the_id_that_readers_see() {
        for (text, expected) in [
            (r#"{"id":"x", "type":"t", "id":"\u0061"}"#, Ok("a")),
            (r#"["a","t"]"#, Err(PartError::Json(DataError::NotAnObject))),
            (r#"{"id":1,"type":"t"}"#, Err(PartError::Name("id"))),
            (r#"{"id":"","type":"t"}"#, Err(PartError::Name("id"))),
            (r#"{"id":"a"}"#, Err(PartError::Name("type"))),
            (
                r#"{"id":"a","type":"t","text_offset":null}"#,
                Err(PartError::HasOffset),
            ),
        ] {
            let parsed = ValidPart::parse(serde_json::from_str(text).unwrap());
            assert_eq!(
                parsed.map(|it| it.id),
                expected.map(str::to_owned),
                "{text}"
            );
        }
    }
}
