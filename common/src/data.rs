//! Validates the `data` of a message, channel or server: a JSON object that is stored as the client wrote it,
//! apart from white space. Key order and the precision of numbers are preserved.

use serde_json::value::RawValue;

/// The maximum nesting of objects and arrays. Clients embed `data` in pages and frames, and common JSON parsers
/// stop at a depth of 64 or 128.
pub const DEPTH_MAX: usize = 32;

/// Invalid `data`. The client sees the error message.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{}", self.about("The field \"data\""))]
pub enum DataError {
    NotAnObject,
    TooDeep,
    Invalid(String),
}

impl DataError {
    /// Returns the error as a sentence with this subject.
    pub fn about(&self, subject: &str) -> String {
        match self {
            DataError::NotAnObject => format!("{subject} must be a JSON object."),
            DataError::TooDeep => {
                format!("{subject} must not nest more than {DEPTH_MAX} objects or arrays.")
            }
            DataError::Invalid(cause) => format!("{subject} is not valid JSON: {cause}."),
        }
    }
}

/// Returns the object on one line, without white space between its tokens.
pub fn parse_data(raw: &RawValue) -> Result<String, DataError> {
    let compact = parse_value(raw)?;
    match compact.starts_with('{') {
        true => Ok(compact),
        false => Err(DataError::NotAnObject),
    }
}

/// Like [`parse_data`], for any JSON value.
pub fn parse_value(raw: &RawValue) -> Result<String, DataError> {
    let mut compact = String::with_capacity(raw.get().len());
    let (mut depth, mut is_in_string, mut is_escaped) = (0_usize, false, false);
    for char in raw.get().chars() {
        match char {
            _ if is_escaped => is_escaped = false,
            '\\' => is_escaped = true,
            '"' => is_in_string = !is_in_string,
            _ if is_in_string => {}
            ' ' | '\t' | '\r' | '\n' => continue,
            '{' | '[' if depth == DEPTH_MAX => return Err(DataError::TooDeep),
            '{' | '[' => depth += 1,
            '}' | ']' => depth = depth.saturating_sub(1),
            _ => {}
        }
        compact.push(char);
    }
    // A raw value may hold lone surrogates and infinite numbers, for which a strict reader would reject the
    // whole page.
    match serde_json::from_str::<serde_json::Value>(&compact) {
        Ok(_) => Ok(compact),
        Err(error) => Err(DataError::Invalid(error.to_string())),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(text: &str) -> Result<String, DataError> {
        parse_data(&RawValue::from_string(text.to_owned()).unwrap())
    }

    #[test]
    fn only_white_space_between_tokens_is_removed() {
        let written = "{\r\n\t\"z\": [1.10, 12345678901234567890123],\n \"a \\\" {\": \"\\\\\" }";
        let compact = r#"{"z":[1.10,12345678901234567890123],"a \" {":"\\"}"#;
        assert_eq!(parse(written).as_deref(), Ok(compact));
    }

    #[test]
    fn bad_data_is_rejected() {
        let nested = |depth: usize| {
            format!(
                "{{\"a\":{}{}}}",
                "[".repeat(depth - 1),
                "]".repeat(depth - 1)
            )
        };
        assert!(parse(&nested(DEPTH_MAX)).is_ok());
        assert_eq!(parse(&nested(DEPTH_MAX + 1)), Err(DataError::TooDeep));
        assert_eq!(parse(&nested(20_000)), Err(DataError::TooDeep));
        for text in ["[]", "\"{}\"", "7", "true"] {
            assert_eq!(parse(text), Err(DataError::NotAnObject));
        }
        for text in [r#"{"a":"\ud800"}"#, r#"{"a":1e999}"#] {
            assert!(matches!(parse(text), Err(DataError::Invalid(_))), "{text}");
        }
    }
}
