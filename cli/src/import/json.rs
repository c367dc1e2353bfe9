//! Parses a sequence of JSON values. Each is a message, an array of messages, or an object with a `messages`
//! array. The export of a Telegram account has a list of such objects.
//!
//! Values stay unparsed until they are needed, so that numbers keep all their digits.

use std::collections::BTreeMap;

use serde_json::Deserializer;
use serde_json::Value;
use serde_json::value::RawValue;

use super::apps;
use super::builder::Builder;
use super::fields::Fields;
use super::fields::MESSAGE_NAMES;
use super::fields::REPLY_NAMES;
use super::fields::is_same_name;
use super::record::Location;
use super::record::line_breaks;
use crate::error::Error;

/// The fields that hold the value when an export represents an author as an object.
const INNER_NAMES: &[&str] = &["username", "name"];
/// The same for a reference.
const INNER_ID_NAMES: &[&str] = &["message_id", "id"];

/// The number of chats that an error names.
const LISTED_CHATS_MAX: usize = 20;

struct Object<'a>(BTreeMap<String, &'a RawValue>);

type Item<'a> = (Location, &'a RawValue);

pub fn parse(text: &str, builder: &mut Builder<'_>) -> Result<(), Error> {
    add_all(items(text, builder.settings.chat)?, builder)
}

/// Adds all messages of a channel.
pub fn add_all(items: Vec<Item<'_>>, builder: &mut Builder<'_>) -> Result<(), Error> {
    let mut apps = apps::Reader::default();
    // A change becomes a message only if the file lacks the original.
    let (changes, messages): (Vec<_>, Vec<_>) = items
        .into_iter()
        .partition(|(_, value)| apps.note_change(value.get()));
    for (location, value) in messages.into_iter().chain(changes) {
        let object = add((location, value), &mut apps, builder)?;
        for reply in object.list("slackdump_thread_replies").unwrap_or_default() {
            add((location, reply), &mut apps, builder)?;
        }
    }
    Ok(())
}

fn items<'a>(mut text: &'a str, chat: Option<&str>) -> Result<Vec<Item<'a>>, Error> {
    let (mut line, mut items) = (1, Vec::new());
    loop {
        // Concatenated files have byte order marks between their values.
        let rest = text.trim_start_matches(|char: char| char.is_whitespace() || char == '\u{feff}');
        line += line_breaks(&text[..text.len() - rest.len()]);
        let mut values = Deserializer::from_str(rest).into_iter::<&RawValue>();
        let Some(value) = values.next() else {
            return Ok(items);
        };
        let value = value.map_err(|error| {
            // The parser for whole values names the cause more exactly.
            let exact = Deserializer::from_str(rest).into_iter::<Value>().next();
            syntax_error(line, &exact.and_then(Result::err).unwrap_or(error))
        })?;
        let list = match Object::of(value) {
            Some(object) => select_chat(object, chat)?.list("messages"),
            None => serde_json::from_str(value.get()).ok(),
        };
        match list {
            Some(list) => items.extend((1..).map(|item| Location::item(line, item)).zip(list)),
            None => items.push((Location::line(line), value)),
        }
        let (parsed, unparsed) = rest.split_at(values.byte_offset());
        line += line_breaks(parsed);
        text = unparsed;
    }
}

/// Returns one chat of a Telegram account, or any other object unchanged.
fn select_chat<'a>(object: Object<'a>, wanted: Option<&str>) -> Result<Object<'a>, Error> {
    let list = |name| Object::of(object.0.get(name)?)?.list("list");
    let chats = ["chats", "left_chats"]
        .into_iter()
        .filter_map(list)
        .flatten();
    let mut chats: Vec<_> = chats.filter_map(Object::of).collect();
    if chats.is_empty() {
        return Ok(object);
    }
    let labels =
        |chat: &Object<'_>| ["name", "id"].map(|name| chat.optional(&[name]).unwrap_or_default());
    let listed = chats.iter().map(labels).take(LISTED_CHATS_MAX);
    let listed: Vec<_> = listed
        .map(|[name, id]| format!("\"{name:.40}\" ({id:.40})"))
        .collect();
    chats.retain(|chat| wanted.is_none_or(|wanted| labels(chat).iter().any(|it| it == wanted)));
    chats.pop().filter(|_| chats.is_empty()).ok_or_else(|| {
        Error::Input(format!(
            "--chat must select one of the file's chats by its name or id, such as {}",
            listed.join(", ")
        ))
    })
}

fn add<'a>(
    (location, value): Item<'a>,
    apps: &mut apps::Reader,
    builder: &mut Builder<'_>,
) -> Result<Object<'a>, Error> {
    let expected = r#"expected an object such as {"username":"ada","message":"Hello"}"#;
    let object = Object::of(value).ok_or_else(|| location.error(expected))?;
    match object.optional(&["type"]).as_deref() {
        Some("export") => Err(location
            .error("an export must begin with this object, and have one object on each line")),
        Some(kind) if kind != "message" && object.has(&["pos"]) && object.has(&["seq"]) => {
            Err(location
                .error("this is a change, not a message; import a whole file from `accord export`"))
        }
        None if builder.slack.add_user(&object) => Ok(()),
        Some(_) if apps::is_known(&object) => match serde_json::from_str(value.get()) {
            Ok(record) => apps.add(location, &object, &record, builder),
            Err(_) => builder.add(location, &object),
        },
        _ => builder.add(location, &object),
    }?;
    Ok(object)
}

impl<'a> Object<'a> {
    fn of(value: &'a RawValue) -> Option<Object<'a>> {
        serde_json::from_str(value.get()).ok().map(Object)
    }

    fn list(&self, name: &str) -> Option<Vec<&'a RawValue>> {
        match self.0.get(name)?.get() {
            // slackdump writes an empty list as null.
            "null" if !self.has(MESSAGE_NAMES) => Some(Vec::new()),
            json => serde_json::from_str(json).ok(),
        }
    }

    fn named(&self, names: &[&str]) -> impl Iterator<Item = (&String, &str)> {
        let find = |name: &&str| {
            let similar = || self.0.iter().find(|(key, _)| is_same_name(key, name));
            self.0.get_key_value(*name).or_else(similar)
        };
        let found = names.iter().filter_map(find);
        found.map(|(key, value)| (key, value.get()))
    }

    fn preferred(&self, names: &[&str]) -> Option<(&String, &str)> {
        let is_absent = |json| json == "null" || json == "\"\"" && names != MESSAGE_NAMES;
        self.named(names).min_by_key(|(_, json)| is_absent(*json))
    }
}

impl Fields for Object<'_> {
    fn text(&self, names: &[&str]) -> Result<Option<String>, String> {
        let Some((key, json)) = self.preferred(names) else {
            return Ok(None);
        };
        let inner_names = match names == REPLY_NAMES {
            true => INNER_ID_NAMES,
            false => INNER_NAMES,
        };
        let object = json
            .starts_with('{')
            .then(|| serde_json::from_str(json).ok());
        let object = object.flatten().map(Object);
        let inner = object.as_ref().and_then(|it| it.preferred(inner_names));
        let json = inner.map_or(json, |(_, json)| json);
        match json.bytes().next() {
            Some(b'n') => Ok(Some(String::new())),
            Some(b'-' | b'0'..=b'9') => Ok(Some(json.to_owned())),
            Some(b'"') => serde_json::from_str(json)
                .map_err(|_| format!("the field \"{key}\" has half of a surrogate pair")),
            _ => Err(format!("the field \"{key}\" must be a string")),
        }
    }

    fn has(&self, names: &[&str]) -> bool {
        let is_empty =
            |json: &str| json == "null" || json.trim_matches(['[', ']', '"']).trim().is_empty();
        self.named(names).any(|(_, json)| !is_empty(json))
    }

    fn data(&self) -> Option<&RawValue> {
        // Only Accord's messages have `seq`. In other files, `data` has another meaning.
        let data = self.0.get("data").copied();
        data.filter(|data| data.get().starts_with('{') && self.0.contains_key("seq"))
    }
}

/// Converts a parser error, whose line number is relative to the start of the value.
pub fn syntax_error(first_line: usize, error: &serde_json::Error) -> Error {
    let text = error.to_string();
    let cause = text
        .rsplit_once(" at line ")
        .map_or(text.as_str(), |(cause, _)| cause);
    let line = first_line + error.line().saturating_sub(1);
    let origin = match line == first_line {
        true => String::new(),
        false => format!(", in the value that begins on line {first_line}"),
    };
    let problem = match error.is_data() {
        true => "unexpected content",
        false => "invalid JSON",
    };
    Location::line(line).error(format!(
        "{problem} at column {}: {cause}{origin}",
        error.column()
    ))
}
