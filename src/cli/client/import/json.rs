//! Parses a sequence of JSON values. Each is a message, an array of messages, or an object with a `messages`
//! array.

use serde_json::Deserializer;
use serde_json::Map;
use serde_json::Value;

use super::record::Contents;
use super::record::Location;
use super::record::TIME_NAMES;
use super::record::is_same_name;
use super::record::line_breaks;
use crate::cli::client::error::Error;

/// The fields that hold the value when an export represents an author or a reference as an object.
const INNER_NAMES: &[&str] = &["username", "name", "message_id"];

pub fn parse(mut text: &str, contents: &mut Contents<'_>) -> Result<(), Error> {
    let mut line = 1;
    loop {
        // Concatenated files have byte order marks between their values.
        let rest = text.trim_start_matches(|char: char| char.is_whitespace() || char == '\u{feff}');
        line += line_breaks(&text[..text.len() - rest.len()]);
        let mut values = Deserializer::from_str(rest).into_iter::<Value>();
        let Some(value) = values.next() else {
            return Ok(());
        };
        let value = value.map_err(|error| syntax_error(line, &error))?;
        match value.get("messages").unwrap_or(&value) {
            Value::Array(items) => {
                for (item, value) in (1..).zip(items) {
                    add(value, Location::Item { line, item }, contents)?;
                }
            }
            _ => add(&value, Location::Line(line), contents)?,
        }
        let (parsed, unparsed) = rest.split_at(values.byte_offset());
        line += line_breaks(parsed);
        text = unparsed;
    }
}

fn add(value: &Value, location: Location, contents: &mut Contents<'_>) -> Result<(), Error> {
    let expected = r#"expected an object such as {"username":"ada","message":"Hello"}"#;
    let object = value.as_object().ok_or_else(|| location.error(expected))?;
    // Only Accord's exports have `seq`. In other files, `data` has another meaning.
    let data = object.get("data");
    let data = data.filter(|data| data.is_object() && object.contains_key("seq"));
    contents.add(location, data, |names| field(object, names))
}

fn field(object: &Map<String, Value>, names: &[&str]) -> Result<Option<String>, String> {
    let find = |name: &&str| {
        object
            .get_key_value(*name)
            .or_else(|| object.iter().find(|(key, _)| is_same_name(key, name)))
    };
    // Prefer the first field that is not null.
    let Some((key, value)) = names
        .iter()
        .filter_map(find)
        .min_by_key(|(_, value)| value.is_null())
    else {
        return Ok(None);
    };
    let text = match value {
        Value::Null => Some(String::new()),
        Value::String(text) => Some(text.clone()),
        Value::Number(number) if !number.is_f64() || names == TIME_NAMES => {
            Some(number.to_string())
        }
        Value::Object(inner) => field(inner, INNER_NAMES)?,
        Value::Number(_) | Value::Bool(_) | Value::Array(_) => None,
    };
    text.map(Some)
        .ok_or_else(|| format!("the field \"{key}\" must be a string"))
}

/// Converts a parser error, whose line number is relative to the start of the value.
fn syntax_error(first_line: usize, error: &serde_json::Error) -> Error {
    let text = error.to_string();
    let cause = text
        .rsplit_once(" at line ")
        .map_or(text.as_str(), |(cause, _)| cause);
    let line = first_line + error.line().saturating_sub(1);
    let origin = match line == first_line {
        true => String::new(),
        false => format!(", in the value that begins on line {first_line}"),
    };
    Location::Line(line).error(format!(
        "invalid JSON at column {}: {cause}{origin}",
        error.column()
    ))
}
