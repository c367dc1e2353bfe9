//! Parses the frames that clients send in the `accord.v1` subprotocol.

use accord_raft::machine::Pos;
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde::de::IgnoredAny;
use serde_json::Value;
use serde_json::value::RawValue;
use uuid::Uuid;

use super::resume::Resume;
use crate::parse::fields::Action;
use crate::parse::fields::AppendFields;
use crate::parse::fields::ChangeRequest;
use crate::parse::fields::EditFields;
use crate::parse::fields::PostExtras;
use crate::parse::fields::SignalFields;
use crate::parse::fields::optional_data;
use crate::parse::object;
use crate::parse::parse_id;
use crate::parse::restriction::{Misplaced, Place, Restriction};
use crate::parse::transaction::{TransactionFields, TransactionRequest};
use crate::parse::unused::{Unused, WithUnused};
use accord_common::data::DataError;
use accord_common::part::PartError;

/// The maximum length of an era, which a pending join or mark keeps in memory. Valid eras are much shorter.
const ERA_BYTES_MAX: usize = 128;
const BAD_ERA: &str = "The field \"era\" must be a string from a \"joined\" frame.";

/// The request in a client's frame.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Request {
    Send {
        message: String,
        reply_to: Option<Uuid>,
        extras: Option<Box<PostExtras>>,
    },
    Change(Box<ChangeRequest>),
    Transact(Box<TransactionRequest>),
    /// Holds the data as JSON on one line.
    Signal(String),
    Typing,
    Ping,
    /// A `ping` that asks whether the node is ready.
    Readiness,
    Auth {
        token: String,
    },
    /// `Join`, `Leave` and `Read` are valid only on a multiplexed socket.
    Join {
        server: Uuid,
        resume: Box<Resume>,
    },
    Leave,
    Read {
        seq: u64,
    },
    /// A write that names a user or an era. The socket must compare them with its own.
    Conditional(Box<Request>, Vec<Misplaced>),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OwnLimit {
    Append,
    Signal,
}

impl Request {
    /// Returns the rate limit of an append or a signal. These count against no other limit.
    pub fn own_limit(&self) -> Option<OwnLimit> {
        match self {
            Request::Change(change) if matches!(change.action, Action::Append { .. }) => {
                Some(OwnLimit::Append)
            }
            Request::Signal(_) => Some(OwnLimit::Signal),
            Request::Conditional(request, _) => request.own_limit(),
            _ => None,
        }
    }

    pub fn text_bytes(&self) -> usize {
        match self {
            Request::Send {
                message, extras, ..
            } => message.len() + extras.as_ref().map_or(0, |extras| extras.text_bytes()),
            Request::Transact(request) => request.text_bytes(),
            Request::Signal(data) => data.len(),
            Request::Conditional(request, conditions) => {
                let values = conditions.iter().filter_map(|it| it.value.as_str());
                request.text_bytes() + values.map(str::len).sum::<usize>()
            }
            Request::Change(change) => change.action.text_bytes(),
            Request::Typing
            | Request::Ping
            | Request::Readiness
            | Request::Read { .. }
            | Request::Auth { .. }
            | Request::Join { .. }
            | Request::Leave => 0,
        }
    }
}

/// An invalid frame. The client sees the error message.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum FrameError {
    #[error("{0}")]
    Malformed(String),
    #[error("The field \"reply_to\" must be the id of a message.")]
    BadReplyTo,
    #[error(
        "The field \"type\" must be \"send\", \"edit\", \"delete\", \"react\", \"append\", \"transact\", \"signal\", \"typing\", \"ping\" or \"auth\"."
    )]
    UnknownType,
    #[error(
        "The field \"type\" must be \"join\", \"leave\", \"read\", \"send\", \"edit\", \"delete\", \"react\", \"append\", \"transact\", \"signal\", \"typing\", \"ping\" or \"auth\"."
    )]
    UnknownMultiplexType,
    #[error("The field \"{0}\" must be the id of a {0}.")]
    BadId(&'static str),
    #[error("Binary frames are not supported; send text.")]
    Binary,
    #[error(transparent)]
    Part(#[from] PartError),
}

impl From<DataError> for FrameError {
    fn from(error: DataError) -> FrameError {
        FrameError::Malformed(error.to_string())
    }
}

/// A parsed frame, and the nonce to echo in its response.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Parsed {
    pub nonce: Option<String>,
    /// The frame's channel. Set only on a multiplexed socket, and only if the field is a valid id.
    pub channel: Option<Uuid>,
    pub request: Result<Request, FrameError>,
}

#[derive(Debug, Deserialize)]
struct ClientFrame {
    r#type: String,
    nonce: Option<String>,
    /// Text in a `send`, and an object in a `transact`.
    message: Option<Value>,
    reply_to: Option<String>,
    /// Accepts any JSON type, because frames other than `auth` must ignore this field.
    token: Option<Value>,
    /// Likewise, for `ping`.
    readiness: Option<Value>,
    /// These show only whether a `send` needs a second pass for its [`ExtrasFields`].
    data: Option<IgnoredAny>,
    thread: Option<IgnoredAny>,
    streaming: Option<IgnoredAny>,
    timestamp: Option<IgnoredAny>,
    follows: Option<IgnoredAny>,
    supersedes: Option<IgnoredAny>,
    mentions: Option<IgnoredAny>,
    /// Declared so that the first pass does not copy the conditions of a `transact`.
    r#if: Option<IgnoredAny>,
}

#[derive(Debug, Deserialize)]
struct ExtrasFields {
    data: Option<Box<RawValue>>,
    thread: Option<u64>,
    streaming: Option<bool>,
    timestamp: Option<u64>,
    follows: Option<String>,
    supersedes: Option<u64>,
    mentions: Option<Vec<String>>,
}

#[derive(Debug, Deserialize)]
struct SeqField {
    seq: Option<Value>,
}

#[derive(Debug, Deserialize)]
struct ReactFields {
    key: String,
    on: Option<bool>,
}

#[derive(Debug, Deserialize)]
struct OnlyNonce {
    nonce: Option<String>,
}

/// Parses a frame of the `accord.v1` subprotocol. Unknown fields are ignored, unless they restrict a write.
pub fn parse(text: &str) -> Parsed {
    match object::<WithUnused<ClientFrame, true>>(text.as_bytes()) {
        Ok(WithUnused(mut frame, unused)) => Parsed {
            nonce: frame.nonce.take(),
            channel: None,
            request: restricted_request(frame, unused, text),
        },
        Err(reason) => Parsed {
            // Recover the nonce if possible, so that the client can match the error to its frame.
            nonce: object::<OnlyNonce>(text.as_bytes())
                .ok()
                .and_then(|only| only.nonce),
            channel: None,
            request: Err(FrameError::Malformed(reason)),
        },
    }
}

/// The additional fields of a frame on a multiplexed socket. They accept any JSON type, so that the error for
/// an invalid frame can still name its channel.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct MultiplexFields {
    r#type: Value,
    server: Value,
    channel: Value,
    after: Value,
    era: Value,
    changes: Value,
    state: Value,
}

/// Parses a frame on a multiplexed socket.
pub fn parse_multiplexed(text: &str) -> Parsed {
    let parsed = parse(text);
    let address = object::<MultiplexFields>(text.as_bytes()).unwrap_or_default();
    let request = parsed
        .request
        .or_else(|error| match (error, address.r#type.as_str()) {
            (FrameError::UnknownType, Some("join")) => join(&address),
            (FrameError::UnknownType, Some("leave")) => Ok(Request::Leave),
            (FrameError::UnknownType, _) => Err(FrameError::UnknownMultiplexType),
            (error, _) => Err(error),
        });
    Parsed {
        nonce: parsed.nonce,
        channel: address.channel.as_str().and_then(parse_id),
        request,
    }
}

fn join(address: &MultiplexFields) -> Result<Request, FrameError> {
    let malformed = |reason: &str| FrameError::Malformed(reason.to_owned());
    let server = address.server.as_str().and_then(parse_id);
    let flag = |name: &str, value: &Value| match value {
        Value::Null => Ok(false),
        Value::Bool(is_set) => Ok(*is_set),
        _ => Err(malformed(&format!(
            "The field \"{name}\" must be true or false."
        ))),
    };
    let wants_state = flag("state", &address.state)?;
    let has_changes = flag("changes", &address.changes)? || wants_state;
    let position = address
        .after
        .as_str()
        .filter(|_| has_changes)
        .and_then(|text| text.parse().ok());
    let after = position.or(address.after.as_u64().map(Pos::of));
    if after.is_none() && !address.after.is_null() {
        return Err(malformed(match has_changes {
            true => {
                "The field \"after\" must be a position in a string, such as \"7.3\", or the seq of a message."
            }
            false => "The field \"after\" must be a number: the seq of a message, or 0.",
        }));
    }
    if !address.era.is_null() && !may_be_era(&address.era) {
        return Err(malformed(BAD_ERA));
    }
    Ok(Request::Join {
        server: server.ok_or(FrameError::BadId("server"))?,
        resume: Box::new(Resume {
            after,
            era: address.era.as_str().map(str::to_owned),
            has_changes,
            wants_state,
        }),
    })
}

/// Returns whether a frame is an append with a part, which may exceed the size limit of other frames.
pub fn appends_part(text: &str) -> bool {
    #[derive(Deserialize)]
    struct Frame {
        r#type: String,
        part: Option<IgnoredAny>,
    }
    fields::<Frame>(text).is_ok_and(|it| it.r#type == "append" && it.part.is_some())
}

/// Like [`request`], but refuses a write with a restriction that its type of frame does not apply.
fn restricted_request(
    frame: ClientFrame,
    mut unused: Unused,
    text: &str,
) -> Result<Request, FrameError> {
    for (name, is_misplaced) in [
        ("follows", frame.follows.is_some() && frame.r#type != "send"),
        (
            "supersedes",
            frame.supersedes.is_some() && frame.r#type != "send",
        ),
        ("if", frame.r#if.is_some() && frame.r#type != "transact"),
    ] {
        if is_misplaced {
            unused.add(Place::Field, name, "");
        }
    }
    if let Some(author) = frame
        .message
        .as_ref()
        .and_then(|it| it["username"].as_str())
    {
        unused.add(Place::Field, "username", author);
    }
    let (request, mut conditions) = (request(frame, text)?, unused.restrictions);
    conditions.retain(|given| !given.is_neutral());
    if conditions.is_empty()
        || matches!(
            request,
            Request::Ping | Request::Readiness | Request::Auth { .. }
        )
    {
        return Ok(request);
    }
    let is_bad_era = |it: &Misplaced| it.restriction == Restriction::Era && !may_be_era(&it.value);
    if matches!(request, Request::Read { .. }) && conditions.iter().any(is_bad_era) {
        return Err(FrameError::Malformed(BAD_ERA.to_owned()));
    }
    let is_comparable = |given: &Misplaced| {
        matches!(given.restriction, Restriction::Username | Restriction::Era)
            && given.value.is_string()
    };
    match conditions.iter().find(|given| !is_comparable(given)) {
        Some(given) => Err(FrameError::Malformed(given.refusal())),
        None => Ok(Request::Conditional(Box::new(request), conditions)),
    }
}

fn request(frame: ClientFrame, text: &str) -> Result<Request, FrameError> {
    let change = |action| {
        let seq = seq(text)?;
        Ok(Request::Change(Box::new(ChangeRequest { seq, action })))
    };
    match frame.r#type.as_str() {
        "send" => send(frame, text),
        "edit" => change(fields::<EditFields>(text)?.into_action()?),
        "delete" => change(Action::Delete),
        "react" => {
            let ReactFields { key, on } = fields(text)?;
            change(Action::React {
                key,
                is_on: on.unwrap_or(true),
            })
        }
        "append" => change(
            fields::<AppendFields>(text)?
                .into_action()?
                .ok_or_else(|| missing("text"))?,
        ),
        "transact" => {
            let request = fields::<TransactionFields>(text)?.into_request();
            Ok(Request::Transact(Box::new(
                request.map_err(FrameError::Malformed)?,
            )))
        }
        "signal" => {
            let data = fields::<SignalFields>(text)?.data();
            Ok(Request::Signal(data.map_err(FrameError::Malformed)?))
        }
        "typing" => Ok(Request::Typing),
        "read" => seq(text).map(|seq| Request::Read { seq }),
        "ping" if frame.readiness == Some(Value::Bool(true)) => Ok(Request::Readiness),
        "ping" => Ok(Request::Ping),
        "auth" => match frame.token {
            Some(Value::String(token)) => Ok(Request::Auth { token }),
            _ => Err(FrameError::Malformed(
                "The field \"token\" must be a string.".to_owned(),
            )),
        },
        _ => Err(FrameError::UnknownType),
    }
}

fn send(frame: ClientFrame, text: &str) -> Result<Request, FrameError> {
    let reply_to = frame
        .reply_to
        .map(|text| parse_id(&text).ok_or(FrameError::BadReplyTo))
        .transpose()?;
    let present = [
        frame.data,
        frame.thread,
        frame.streaming,
        frame.timestamp,
        frame.follows,
        frame.supersedes,
        frame.mentions,
    ];
    let mut extras = PostExtras::default();
    if present.iter().any(Option::is_some) {
        let found: ExtrasFields = fields(text)?;
        extras = PostExtras {
            data: optional_data(found.data.as_deref())?,
            thread: found.thread,
            is_streaming: found.streaming.unwrap_or(false),
            timestamp_ms: found.timestamp,
            follows: found.follows,
            supersedes: found.supersedes,
            mentions: found.mentions.unwrap_or_default(),
        };
    }
    let message = match frame.message {
        Some(Value::String(text)) => Some(text),
        Some(_) => {
            let reason = "The field \"message\" must be a string.";
            return Err(FrameError::Malformed(reason.to_owned()));
        }
        None => extras.allows_no_text().then(String::new),
    };
    Ok(Request::Send {
        message: message.ok_or_else(|| missing("message"))?,
        reply_to,
        extras: extras.boxed(),
    })
}

fn seq(text: &str) -> Result<u64, FrameError> {
    let seq = fields::<SeqField>(text)?
        .seq
        .ok_or_else(|| missing("seq"))?;
    let reason =
        "The field \"seq\" must be the seq of a message: a whole number that is not negative.";
    seq.as_u64()
        .ok_or_else(|| FrameError::Malformed(reason.to_owned()))
}

/// Whether a value has the type and the length of an era.
fn may_be_era(value: &Value) -> bool {
    value.as_str().is_some_and(|era| era.len() <= ERA_BYTES_MAX)
}

/// Parses the fields of one type of frame. Frames of other types ignore them.
fn fields<T: DeserializeOwned>(text: &str) -> Result<T, FrameError> {
    object(text.as_bytes()).map_err(FrameError::Malformed)
}

fn missing(field: &str) -> FrameError {
    FrameError::Malformed(format!("The field \"{field}\" is missing."))
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    const ID: Uuid = Uuid::from_u128(7);

    #[test]
    fn the_error_of_a_read_frame_names_its_malformed_field() {
        let long_era = format!(r#""seq":1,"era":"{}""#, "1".repeat(ERA_BYTES_MAX + 1));
        for (fields, expected) in [
            (r#""era":"0-0""#, r#"The field "seq" is missing."#),
            (r#""seq":null"#, r#"The field "seq" is missing."#),
            (r#""seq":"7""#, r#"The field "seq" must be"#),
            (r#""seq":-1"#, r#"The field "seq" must be"#),
            (r#""seq":1.5"#, r#"The field "seq" must be"#),
            (r#""seq":1,"era":5"#, BAD_ERA),
            (r#""seq":1,"era":["0-0"]"#, BAD_ERA),
            (long_era.as_str(), BAD_ERA),
        ] {
            let frame = format!(r#"{{"type":"read","channel":"{ID}","nonce":"n",{fields}}}"#);
            let parsed = parse_multiplexed(&frame);
            let error = parsed.request.unwrap_err().to_string();
            assert!(error.starts_with(expected), "{fields}: {error}");
            assert_eq!(
                (parsed.channel, parsed.nonce.as_deref()),
                (Some(ID), Some("n"))
            );
        }
    }

    #[test]
    fn client_frames() {
        let send = parse(r#"{"type":"send","nonce":"n1","message":"hi","x":[1]}"#);
        assert_eq!(send.nonce.as_deref(), Some("n1"));
        let hi = |reply_to| Request::Send {
            message: "hi".to_owned(),
            reply_to,
            extras: None,
        };
        assert_eq!(send.request, Ok(hi(None)));
        let reply = format!(r#"{{"type":"send","message":"hi","reply_to":"{ID}"}}"#);
        assert_eq!(parse(&reply).request, Ok(hi(Some(ID))));
        assert_eq!(parse(r#"{"type":"typing"}"#).request, Ok(Request::Typing));
        assert_eq!(parse(r#"{"type":"ping","n":1}"#).request, Ok(Request::Ping));
    }

    #[test]
    fn bad_frames_keep_their_nonce() {
        for bad in [
            r#"{"type":"send","nonce":"n1"}"#,
            r#"{"type":"send","nonce":"n1","message":3}"#,
            r#"{"type":"send","nonce":"n1","message":"a","reply_to":"b"}"#,
            r#"{"type":"message","nonce":"n1","message":"a"}"#,
            r#"{"nonce":"n1"}"#,
        ] {
            let parsed = parse(bad);
            assert_eq!(parsed.nonce.as_deref(), Some("n1"), "{bad}");
            assert!(parsed.request.is_err(), "{bad}");
        }
        for bad in [
            "",
            "hi",
            "[]",
            r#"["send","n","hi"]"#,
            "{",
            r#"{"type":"send","nonce":1}"#,
        ] {
            let parsed = parse(bad);
            assert_eq!(parsed.nonce, None, "{bad}");
            assert!(parsed.request.is_err(), "{bad}");
        }
    }

    proptest! {
        #[test]
        fn no_text_panics(text in any::<String>()) {
            let _ = parse_multiplexed(&text);
        }
    }
}
