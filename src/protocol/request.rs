//! Parses the frames that clients send in the `accord.v1` subprotocol.

use serde::Deserialize;
use serde_json::Value;
use uuid::Uuid;

use crate::parse::object;
use crate::parse::parse_id;

/// The maximum length of an era, which a pending join keeps in memory. Valid eras are much shorter.
const ERA_BYTES_MAX: usize = 128;

/// The request in a client's frame.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Request {
    Send {
        message: String,
        reply_to: Option<Uuid>,
    },
    Typing,
    Ping,
    Auth {
        token: String,
    },
    /// `Join` and `Leave` are valid only on a multiplexed socket.
    Join {
        server: Uuid,
        after: Option<u64>,
        era: Option<String>,
    },
    Leave,
}

/// An invalid frame. The client sees the error message.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum FrameError {
    #[error("{0}")]
    Malformed(String),
    #[error("The field \"reply_to\" must be the id of a message.")]
    BadReplyTo,
    #[error("The field \"type\" must be \"send\", \"typing\", \"ping\" or \"auth\".")]
    UnknownType,
    #[error(
        "The field \"type\" must be \"join\", \"leave\", \"send\", \"typing\", \"ping\" or \"auth\"."
    )]
    UnknownMultiplexType,
    #[error("The field \"{0}\" must be the id of a {0}.")]
    BadId(&'static str),
    #[error("Binary frames are not supported; send text.")]
    Binary,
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
    message: Option<String>,
    reply_to: Option<String>,
    /// Accepts any JSON type, because frames other than `auth` must ignore this field.
    token: Option<Value>,
}

#[derive(Debug, Deserialize)]
struct OnlyNonce {
    nonce: Option<String>,
}

/// Parses a frame of the `accord.v1` subprotocol. Unknown fields are ignored.
pub fn parse(text: &str) -> Parsed {
    match object::<ClientFrame>(text.as_bytes()) {
        Ok(frame) => Parsed {
            request: request(frame.r#type, frame.message, frame.reply_to, frame.token),
            nonce: frame.nonce,
            channel: None,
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
    let (server, after) = (
        address.server.as_str().and_then(parse_id),
        address.after.as_u64(),
    );
    if after.is_none() && !address.after.is_null() {
        let reason = "The field \"after\" must be a number: the seq of a message, or 0.";
        return Err(FrameError::Malformed(reason.to_owned()));
    }
    let era = address.era.as_str();
    if era.map_or(!address.era.is_null(), |era| era.len() > ERA_BYTES_MAX) {
        let reason = "The field \"era\" must be a string from a \"joined\" frame.";
        return Err(FrameError::Malformed(reason.to_owned()));
    }
    Ok(Request::Join {
        server: server.ok_or(FrameError::BadId("server"))?,
        after,
        era: era.map(str::to_owned),
    })
}

fn request(
    kind: String,
    message: Option<String>,
    reply_to: Option<String>,
    token: Option<Value>,
) -> Result<Request, FrameError> {
    match kind.as_str() {
        "send" => {
            let missing = || FrameError::Malformed("The field \"message\" is missing.".to_owned());
            let reply_to = reply_to
                .map(|text| parse_id(&text).ok_or(FrameError::BadReplyTo))
                .transpose()?;
            Ok(Request::Send {
                message: message.ok_or_else(missing)?,
                reply_to,
            })
        }
        "typing" => Ok(Request::Typing),
        "ping" => Ok(Request::Ping),
        "auth" => match token {
            Some(Value::String(token)) => Ok(Request::Auth { token }),
            _ => Err(FrameError::Malformed(
                "The field \"token\" must be a string.".to_owned(),
            )),
        },
        _ => Err(FrameError::UnknownType),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    const ID: Uuid = Uuid::from_u128(7);

    #[test]
    fn client_frames() {
        let send = parse(r#"{"type":"send","nonce":"n1","message":"hi","x":[1]}"#);
        assert_eq!(send.nonce.as_deref(), Some("n1"));
        let hi = |reply_to| Request::Send {
            message: "hi".to_owned(),
            reply_to,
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
