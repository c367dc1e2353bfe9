//! The fields of writes that REST bodies and socket frames share.

use serde::Deserialize;
use serde::Deserializer;
use serde_json::value::RawValue;

use accord_common::data::DataError;
use accord_common::data::parse_data;
use accord_common::data::parse_value;
use accord_common::part::PartError;
use accord_common::part::ValidPart;

/// The optional fields of a post.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct PostExtras {
    pub data: Option<String>,
    pub thread: Option<u64>,
    pub is_streaming: bool,
    pub timestamp_ms: Option<u64>,
    pub follows: Option<String>,
    pub supersedes: Option<u64>,
    pub mentions: Vec<String>,
}

impl PostExtras {
    /// Returns `None` if no field is set, so that a plain post needs no allocation and no feature level.
    pub fn boxed(self) -> Option<Box<PostExtras>> {
        (self != PostExtras::default()).then(|| Box::new(self))
    }

    pub fn text_bytes(&self) -> usize {
        let texts = self.data.iter().chain(&self.follows).chain(&self.mentions);
        texts.map(String::len).sum()
    }

    pub fn allows_no_text(&self) -> bool {
        self.data.is_some() || self.is_streaming
    }
}

/// A change of the message `seq`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ChangeRequest {
    pub seq: u64,
    pub action: Action,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Action {
    /// `None` keeps a field, and `Some(None)` removes the data.
    Edit {
        text: Option<String>,
        data: Option<Option<String>>,
    },
    Delete,
    React {
        key: String,
        is_on: bool,
    },
    Append {
        index: u64,
        text: String,
        part: Option<ValidPart>,
        is_end: bool,
    },
}

impl Action {
    pub fn text_bytes(&self) -> usize {
        match self {
            Action::Edit { text, data } => text
                .iter()
                .chain(data.iter().flatten())
                .map(String::len)
                .sum(),
            Action::Delete => 0,
            Action::React { key, .. } => key.len(),
            Action::Append { text, part, .. } => {
                text.len() + part.as_ref().map_or(0, |it| it.json.len())
            }
        }
    }
}

#[derive(Debug, Deserialize)]
pub struct EditFields {
    message: Option<String>,
    #[serde(default, deserialize_with = "present")]
    data: Option<Option<Box<RawValue>>>,
}

impl EditFields {
    pub fn into_action(self) -> Result<Action, DataError> {
        Ok(Action::Edit {
            text: self.message,
            data: self
                .data
                .map(|data| optional_data(data.as_deref()))
                .transpose()?,
        })
    }
}

#[derive(Debug, Deserialize)]
pub struct AppendFields {
    index: u64,
    /// May be missing from an append that has a part or ends the stream.
    text: Option<String>,
    part: Option<Box<RawValue>>,
    end: Option<bool>,
}

impl AppendFields {
    /// Returns `None` if the text is missing.
    pub fn into_action(self) -> Result<Option<Action>, PartError> {
        let is_end = self.end.unwrap_or(false);
        let part = self.part.as_deref().map(ValidPart::parse).transpose()?;
        let empty = (is_end || part.is_some()).then(String::new);
        Ok(self.text.or(empty).map(|text| Action::Append {
            index: self.index,
            text,
            part,
            is_end,
        }))
    }
}

#[derive(Debug, Deserialize)]
pub struct SignalFields {
    data: Box<RawValue>,
    /// Only REST uses this, as another place for the `username` parameter.
    pub username: Option<String>,
}

impl SignalFields {
    /// Returns the data on one line. The error is a message for the client.
    pub fn data(&self) -> Result<String, String> {
        parse_value(&self.data).map_err(|error| error.to_string())
    }
}

pub fn optional_data(raw: Option<&RawValue>) -> Result<Option<String>, DataError> {
    raw.map(parse_data).transpose()
}

/// Distinguishes a field that is `null` from one that is missing. Use it with `#[serde(default)]`.
pub fn present<'de, T: Deserialize<'de>, D: Deserializer<'de>>(
    deserializer: D,
) -> Result<Option<T>, D::Error> {
    T::deserialize(deserializer).map(Some)
}
