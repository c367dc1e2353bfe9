//! The JSON form of a transaction, which REST bodies, socket frames and webhook replies share.

use std::collections::{BTreeMap, BTreeSet};

use accord_raft::machine::Pos;
use accord_raft::machine::channel::{StateWrite, Transaction};
use serde::Deserialize;
use serde_json::value::RawValue;
use uuid::Uuid;

use super::fields::{PostExtras, optional_data};
use super::unused::WithUnused;
use crate::parse::parse_id;
use accord_common::data::parse_value;

#[derive(Debug, Deserialize)]
pub struct TransactionFields {
    r#if: Option<BTreeMap<String, Option<String>>>,
    set: Option<BTreeMap<String, Box<RawValue>>>,
    add: Option<BTreeMap<String, i64>>,
    delete: Option<BTreeSet<String>>,
    message: Option<WithUnused<MessageFields>>,
    /// Another place for the `username` parameter. A frame may only repeat the name of its socket.
    username: Option<String>,
}

#[derive(Debug, Deserialize)]
struct MessageFields {
    username: Option<String>,
    message: Option<String>,
    reply_to: Option<String>,
    data: Option<Box<RawValue>>,
    thread: Option<u64>,
    streaming: Option<bool>,
    timestamp: Option<u64>,
    follows: Option<String>,
    supersedes: Option<u64>,
    mentions: Option<Vec<String>>,
    deliver_at: Option<u64>,
}

/// A client's transaction, within the limits that do not depend on the state.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TransactionRequest {
    pub transaction: Transaction,
    pub message: Option<AttachedMessage>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AttachedMessage {
    pub text: String,
    pub reply_to: Option<Uuid>,
    pub extras: Option<Box<PostExtras>>,
}

impl TransactionFields {
    /// Returns the user that the body names.
    pub fn username(&self) -> Option<&str> {
        let of_message = self
            .message
            .as_ref()
            .and_then(|it| it.0.username.as_deref());
        of_message.or(self.username.as_deref())
    }

    /// Returns the paths of the unknown fields inside `message`.
    pub fn ignored(&self) -> impl Iterator<Item = String> {
        let names = self.message.iter().flat_map(|it| it.1.ignored.iter());
        names.map(|name| format!("message.{name}"))
    }

    /// Like [`TransactionFields::parse`], but also rejects a request that contains nothing.
    pub fn into_request(self) -> Result<TransactionRequest, String> {
        let request = self.parse()?;
        match request.transaction.is_empty() && request.message.is_none() {
            true => Err(
                r#"A transaction needs a key in "if", "set", "add" or "delete", or a "message"."#
                    .to_owned(),
            ),
            false => Ok(request),
        }
    }

    /// Parses the transaction of an agent's reply. Returns `None` if it is empty.
    pub fn parse_in_reply(
        WithUnused(fields, unused): WithUnused<Self>,
    ) -> Result<Option<Transaction>, String> {
        unused.require_neutral()?;
        let request = fields.parse()?;
        match request.message {
            Some(_) => {
                Err("The message of \"state\" is the reply, so it cannot have another.".to_owned())
            }
            None => Ok(Some(request.transaction).filter(|it| !it.is_empty())),
        }
    }

    /// Validates the fields. The error is a message for the client, and contains no key or value.
    pub fn parse(self) -> Result<TransactionRequest, String> {
        if self.username.is_some() && self.username.as_deref() != self.username() {
            return Err(
                r#"The fields "username" and "message.username" name different users."#.to_owned(),
            );
        }
        if let Some(WithUnused(_, unused)) = &self.message {
            unused.require_neutral()?;
        }
        let mut transaction = Transaction::default();
        for (key, version) in self.r#if.into_iter().flatten() {
            let version = version.as_deref().map(str::parse::<Pos>).transpose();
            let version = version.map_err(
                |_| r#"A version in "if" must be a position in a string, such as "7.3", or null."#,
            )?;
            transaction.conditions.push((key.into(), version));
        }
        let writes = &mut transaction.writes;
        for (key, value) in self.set.into_iter().flatten() {
            let value = parse_value(&value).map_err(|error| error.about(r#"A value in "set""#))?;
            writes.push((key.into(), StateWrite::Set(value.into())));
        }
        let added = self.add.into_iter().flatten();
        writes.extend(added.map(|(key, amount)| (key.into(), StateWrite::Add(amount))));
        let deleted = self.delete.into_iter().flatten();
        writes.extend(deleted.map(|key| (key.into(), StateWrite::Delete)));
        writes.sort_by(|a, b| a.0.cmp(&b.0));
        transaction
            .validate()
            .map_err(|error| format!("The transaction is invalid: {error}."))?;
        Ok(TransactionRequest {
            transaction,
            message: self.message.map(|it| it.0.parse()).transpose()?,
        })
    }
}

impl MessageFields {
    fn parse(self) -> Result<AttachedMessage, String> {
        if self.deliver_at.is_some() {
            return Err("The message of a transaction cannot be scheduled.".to_owned());
        }
        let extras = PostExtras {
            data: optional_data(self.data.as_deref()).map_err(|error| error.to_string())?,
            thread: self.thread,
            is_streaming: self.streaming.unwrap_or(false),
            timestamp_ms: self.timestamp,
            follows: self.follows,
            supersedes: self.supersedes,
            mentions: self.mentions.unwrap_or_default(),
        };
        let reply_to = self
            .reply_to
            .map(|id| parse_id(&id).ok_or(r#"The field "reply_to" must be the id of a message."#));
        let text = self
            .message
            .or_else(|| extras.allows_no_text().then(String::new));
        Ok(AttachedMessage {
            text: text
                .ok_or(r#"The message of a transaction needs the field "message" or "data"."#)?,
            reply_to: reply_to.transpose()?,
            extras: extras.boxed(),
        })
    }
}

impl TransactionRequest {
    pub fn text_bytes(&self) -> usize {
        let of_message = self.message.as_ref().map_or(0, |message| {
            message.text.len() + message.extras.as_ref().map_or(0, |it| it.text_bytes())
        });
        self.transaction.text_bytes() + of_message
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::parse::object;

    fn parse(json: &str) -> Result<TransactionRequest, String> {
        object::<TransactionFields>(json.as_bytes())?.into_request()
    }

    #[test]
    fn writes_are_sorted_and_values_keep_their_precision() {
        let json = r#"{"delete":["b","b"],"add":{"c":-1},"if":{"z":null,"a":"3.10"},
            "set":{"d": null, "a": [1.10, {"y": 1, "x": "a b"}]}}"#;
        let Transaction { conditions, writes } = parse(json).unwrap().transaction;
        let version = Some(Pos { seq: 3, change: 10 });
        assert_eq!(conditions, [("a".into(), version), ("z".into(), None)]);
        let expected = [
            (
                "a".into(),
                StateWrite::Set(r#"[1.10,{"y":1,"x":"a b"}]"#.into()),
            ),
            ("b".into(), StateWrite::Delete),
            ("c".into(), StateWrite::Add(-1)),
            ("d".into(), StateWrite::Set("null".into())),
        ];
        assert_eq!(writes, expected);
    }

    #[test]
    fn an_error_names_the_mistake() {
        let keys =
            |count| serde_json::json!((0..count).map(|n: u32| n.to_string()).collect::<Vec<_>>());
        assert!(parse(&format!(r#"{{"if":{{"0":null}},"delete":{}}}"#, keys(128))).is_ok());
        for (json, cause) in [
            (r#"{"set":{}}"#.to_owned(), "needs a key"),
            (r#"{"set":{"":1}}"#.to_owned(), "1 to 256 bytes"),
            (
                format!(r#"{{"if":{{"{}":null}}}}"#, "é".repeat(129)),
                "1 to 256 bytes",
            ),
            (
                format!(r#"{{"if":{{"x":null}},"delete":{}}}"#, keys(128)),
                "128 different keys",
            ),
            (
                r#"{"set":{"a":1},"delete":["a"]}"#.to_owned(),
                "only one of",
            ),
            (r#"{"if":{"a":"new"}}"#.to_owned(), "must be a position"),
            (r#"{"if":{"a":7.3}}"#.to_owned(), "expected a string"),
            (r#"{"add":{"a":0.5}}"#.to_owned(), "expected i64"),
            (
                r#"{"add":{"a":9223372036854775808}}"#.to_owned(),
                "expected i64",
            ),
            (r#"{"set":{"a":"\ud800"}}"#.to_owned(), "is not valid JSON"),
            (
                format!(r#"{{"set":{{"a":{}{}}}}}"#, "[".repeat(33), "]".repeat(33)),
                "must not nest",
            ),
            (r#"{"message":{}}"#.to_owned(), "needs the field"),
            (
                r#"{"message":{"message":"a","deliver_at":1}}"#.to_owned(),
                "cannot be scheduled",
            ),
        ] {
            let error = parse(&json).unwrap_err();
            assert!(error.contains(cause), "{json}: {error}");
        }
    }
}
