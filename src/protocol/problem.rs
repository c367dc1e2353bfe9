//! The errors that clients see. A problem is sent as an RFC 9457 document over HTTP, as an error frame on a
//! socket, or as a close code if the socket cannot continue.
//!
//! Each mapping from an error enum is exhaustive, so that a new variant cannot be forgotten.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::sync::Arc;

use accord_raft::ExecuteError;
use accord_raft::Node;
use accord_raft::NodeId;
use accord_raft::QuotaExceeded;
use accord_raft::ReadError;
use accord_raft::WriteError;
use accord_raft::machine::NoRejection;
use accord_raft::names::IdempotencyKey;
use accord_raft::names::NameError;
use accord_raft::nodes_named;
use axum::body::Body;
use axum::http::HeaderName;
use axum::http::HeaderValue;
use axum::http::StatusCode;
use axum::http::header;
use axum::response::IntoResponse;
use axum::response::Response;
use serde::Serialize;
use uuid::Uuid;

use super::close::Close;
use super::request::FrameError;
use crate::access::Access;
use crate::access::Permit;
use crate::access::Refusal;
use crate::access::audit::REFUSAL_STATUSES;
use crate::access::rates::LimitedAction;
use crate::access::rights::Scope;
use crate::access::token::TokenError;
use crate::delivery::Gap;
use crate::parse::query::QueryError;
use accord_common::data::DataError;
use accord_common::part::PartError;

/// The usual `Retry-After` delay: about the duration of an election.
const RETRY_AFTER_S: u16 = 1;

/// An error as it is reported to a client.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Problem {
    kind: Kind,
    /// A human-readable explanation of this occurrence.
    detail: Cow<'static, str>,
    number: Option<Number>,
    list: Option<Arc<List>>,
    /// Whether an unresponsive peer may be the cause. If so, [`Problem::with_diagnosis`] adds a diagnosis.
    needs_diagnosis: bool,
    retry_after_s: u16,
    /// The reason why a token was rejected. Only the audit log shows it.
    token_error: Option<TokenError>,
}

/// The current version of each key in the conditions of a transaction, or `None` for a missing key.
pub type Versions = BTreeMap<String, Option<String>>;

/// The items that a problem concerns. The variant's name is that of the JSON field.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
enum List {
    Versions(Versions),
    Receipts(Vec<String>),
}

/// A number that lets a client recover from a problem. The variant's name is that of the JSON field.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum Number {
    /// The channel's head, after a condition on it has failed.
    Head(u64),
    /// The oldest message that retention has kept.
    Oldest(u64),
    /// The index of the next append.
    Expected(u64),
    /// The groups that would lack a majority without a node.
    Groups(u64),
}

/// A type of problem. Its name is part of the API. The types here are general; an operation declares the types
/// of its own rejections in its module.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Kind {
    /// The last segment of the problem's `type` URI.
    name: &'static str,
    status: StatusCode,
    title: &'static str,
}

#[rustfmt::skip]
impl Kind {
    pub const BAD_REQUEST: Kind = Kind::new("bad-request", StatusCode::BAD_REQUEST, "Bad request");
    pub const UNAUTHENTICATED: Kind = Kind::new("unauthenticated", StatusCode::UNAUTHORIZED, "Authentication required");
    pub const INVALID_TOKEN: Kind = Kind::new("invalid-token", StatusCode::UNAUTHORIZED, "Invalid token");
    pub const FORBIDDEN: Kind = Kind::new("forbidden", StatusCode::FORBIDDEN, "Not allowed");
    pub const BANNED: Kind = Kind::new("banned", StatusCode::FORBIDDEN, "Banned");
    pub const TOO_FAST: Kind = Kind::new("too-fast", StatusCode::TOO_MANY_REQUESTS, "Too fast");
    pub const TOO_MANY_CONNECTIONS: Kind = Kind::new("too-many-connections", StatusCode::TOO_MANY_REQUESTS, "Too many connections");
    pub const TOO_MANY_CHANNELS: Kind = Kind::new("too-many-channels", StatusCode::CONFLICT, "Too many channels");
    pub const TOO_MANY_SENDS: Kind = Kind::new("too-many-sends", StatusCode::TOO_MANY_REQUESTS, "Too many unanswered sends");
    pub const ALREADY_JOINED: Kind = Kind::new("already-joined", StatusCode::CONFLICT, "Channel already joined");
    pub const NOT_JOINED: Kind = Kind::new("not-joined", StatusCode::CONFLICT, "The channel is not joined");
    pub const UNKNOWN_PATH: Kind = Kind::new("unknown-path", StatusCode::NOT_FOUND, "No such path");
    pub const UNKNOWN_SERVER: Kind = Kind::new("unknown-server", StatusCode::NOT_FOUND, "No such server");
    pub const UNKNOWN_CHANNEL: Kind = Kind::new("unknown-channel", StatusCode::NOT_FOUND, "No such channel");
    pub const GONE: Kind = Kind::new("gone", StatusCode::GONE, "No longer retained");
    pub const ERA_CHANGED: Kind = Kind::new("era-changed", StatusCode::GONE, "The channel was recovered");
    pub const UPGRADE_UNDER_WAY: Kind = Kind::new("upgrade-under-way", StatusCode::CONFLICT, "Not all nodes run this version");
    pub const METHOD_NOT_ALLOWED: Kind = Kind::new("method-not-allowed", StatusCode::METHOD_NOT_ALLOWED, "Method not allowed");
    pub const TOO_SLOW: Kind = Kind::new("too-slow", StatusCode::REQUEST_TIMEOUT, "Too slow");
    pub const TOO_LARGE: Kind = Kind::new("too-large", StatusCode::PAYLOAD_TOO_LARGE, "Too large");
    pub const QUOTA_EXCEEDED: Kind = Kind::new("quota-exceeded", StatusCode::PAYLOAD_TOO_LARGE, "The quota is exceeded");
    pub const UNSUPPORTED_MEDIA_TYPE: Kind = Kind::new("unsupported-media-type", StatusCode::UNSUPPORTED_MEDIA_TYPE, "Unsupported media type");
    pub const UNSUPPORTED_ENCODING: Kind = Kind::new("unsupported-encoding", StatusCode::UNSUPPORTED_MEDIA_TYPE, "Unsupported content encoding");
    pub const UPGRADE_REQUIRED: Kind = Kind::new("upgrade-required", StatusCode::UPGRADE_REQUIRED, "WebSocket upgrade required");
    pub const CHANNEL_DAMAGED: Kind = Kind::new("channel-damaged", StatusCode::INTERNAL_SERVER_ERROR, "The channel is damaged");
    pub const STORAGE_FAILED: Kind = Kind::new("storage-failed", StatusCode::INTERNAL_SERVER_ERROR, "Stored data could not be read");
    pub const NOT_FINALIZED: Kind = Kind::new("not-finalized", StatusCode::NOT_IMPLEMENTED, "The upgrade is not finalized");
    pub const UNAVAILABLE: Kind = Kind::new("unavailable", StatusCode::SERVICE_UNAVAILABLE, "Temporarily unavailable");
    pub const OUTCOME_UNKNOWN: Kind = Kind::new("outcome-unknown", StatusCode::SERVICE_UNAVAILABLE, "The outcome is not known");
    pub const OVERLOADED: Kind = Kind::new("overloaded", StatusCode::SERVICE_UNAVAILABLE, "Overloaded");
    pub const DISK_FULL: Kind = Kind::new("disk-full", StatusCode::INSUFFICIENT_STORAGE, "The disk is nearly full");
    pub const NOT_READY: Kind = Kind::new("not-ready", StatusCode::SERVICE_UNAVAILABLE, "Not ready");

    pub const fn new(name: &'static str, status: StatusCode, title: &'static str) -> Kind {
        Kind { name, status, title }
    }
}

/// The retry advice for a write whose outcome is unknown.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RetryAdvice {
    /// The write has an idempotency key. The value is the name of the header or field that carried it.
    Keyed(&'static str),
    /// A retry could apply the write twice.
    NotIdempotent,
    /// The write is idempotent.
    Idempotent,
}

impl RetryAdvice {
    /// Returns the advice for an HTTP request.
    pub fn of_key(key: Option<&IdempotencyKey>) -> RetryAdvice {
        match key {
            Some(_) => RetryAdvice::Keyed("Idempotency-Key"),
            None => RetryAdvice::NotIdempotent,
        }
    }

    /// Returns the advice for a frame sent on a socket.
    pub fn of_nonce(nonce: Option<&str>) -> RetryAdvice {
        match nonce {
            Some(_) => RetryAdvice::Keyed("nonce"),
            None => RetryAdvice::NotIdempotent,
        }
    }
}

/// The resource that a read looked up. It selects the problem type for "not found".
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Subject {
    Server,
    Channel,
}

impl Problem {
    pub fn new(kind: Kind, detail: impl Into<Cow<'static, str>>) -> Problem {
        Problem {
            kind,
            detail: detail.into(),
            number: None,
            list: None,
            needs_diagnosis: false,
            retry_after_s: RETRY_AFTER_S,
            token_error: None,
        }
    }

    /// Creates a problem that the state of the cluster may explain.
    fn of_cluster(kind: Kind, detail: impl Into<Cow<'static, str>>) -> Problem {
        Problem {
            needs_diagnosis: true,
            ..Problem::new(kind, detail)
        }
    }

    /// Prefixes the detail with the reason why the cluster or `channel` is unavailable, if this node knows
    /// it.
    pub fn with_diagnosis(mut self, node: &Node, channel: Option<Uuid>) -> Problem {
        if std::mem::take(&mut self.needs_diagnosis)
            && let Some(cause) = node.unavailability_reason(channel)
        {
            self.detail = format!("{}. {}", capitalised(&cause), self.detail).into();
        }
        self
    }

    /// Appends a sentence to the detail.
    pub fn and(mut self, sentence: &str) -> Problem {
        self.detail = format!("{} {sentence}", self.detail).into();
        self
    }

    /// Converts the failure to read a message after its change was committed. The read's own status, such as 404
    /// after a concurrent deletion, would tell the client that nothing was written.
    pub fn after_saved_change(self) -> Problem {
        let cause = self.detail;
        let detail =
            format!("The change was saved, but the message could not be read afterwards. {cause}");
        Problem::new(Kind::OUTCOME_UNKNOWN, detail)
    }

    pub fn bad_request(detail: impl Into<Cow<'static, str>>) -> Problem {
        Problem::new(Kind::BAD_REQUEST, detail)
    }

    pub fn with_retry_after(mut self, seconds: u64) -> Problem {
        self.retry_after_s = u16::try_from(seconds).unwrap_or(u16::MAX);
        self
    }

    pub fn with_number(mut self, number: Number) -> Problem {
        self.number = Some(number);
        self
    }

    pub fn with_versions(mut self, versions: Versions) -> Problem {
        self.list = Some(Arc::new(List::Versions(versions)));
        self
    }

    pub fn with_receipts(mut self, receipts: Vec<String>) -> Problem {
        self.list = Some(Arc::new(List::Receipts(receipts)));
        self
    }

    /// Reports that retention has removed a message or a cursor. The detail fits in a close frame.
    pub fn trimmed(oldest: u64) -> Problem {
        Problem::new(Kind::GONE, format!("The oldest message kept is {oldest}."))
            .with_number(Number::Oldest(oldest))
    }

    pub fn unknown_server() -> Problem {
        Problem::new(Kind::UNKNOWN_SERVER, "There is no such server.")
    }

    /// Writes the problem to the audit log if it denies `action` to a socket or an event stream.
    pub fn audited(self, access: &Access, permit: &Permit, action: &str, scope: Scope) -> Problem {
        if self.is_refusal() {
            permit.audit(
                access,
                action,
                scope,
                self.status().as_u16(),
                &self.reason(),
            );
        }
        self
    }

    /// Converts the error of a read.
    pub fn of_read(error: ReadError, subject: Subject) -> Problem {
        match error {
            ReadError::NotFound => match subject {
                Subject::Server => Problem::unknown_server(),
                Subject::Channel => Problem::new(
                    Kind::UNKNOWN_CHANNEL,
                    "There is no such channel under this server.",
                ),
            },
            ReadError::NoLeader => Problem::of_cluster(
                Kind::UNAVAILABLE,
                "No leader could be reached in time. Try again.",
            ),
            ReadError::Busy => Problem::of_cluster(
                Kind::OVERLOADED,
                "Too many reads are waiting. Try again a little later.",
            ),
            ReadError::Stopping => Problem::stopping(),
            ReadError::Trimmed { oldest } => Problem::trimmed(oldest),
            ReadError::Recovering => Problem::new(
                Kind::UNAVAILABLE,
                "This node is recovering after the loss of its disk. Try again, preferably on another node.",
            ),
            ReadError::Damaged => Problem::new(
                Kind::CHANNEL_DAMAGED,
                "This part of the channel is damaged, and no replica has an intact copy. An operator must act.",
            ),
            ReadError::Storage(reason) => {
                // Only the operator can act on the reason, so it is logged and not returned.
                tracing::error!(%reason, "stored data could not be read");
                Problem::new(Kind::STORAGE_FAILED, "The stored data could not be read.")
            }
        }
    }

    /// Converts the error of an operation.
    pub fn of_execute(error: ExecuteError<impl Into<Problem>>, repeat: RetryAdvice) -> Problem {
        match error {
            ExecuteError::Rejected(rejection) => rejection.into(),
            ExecuteError::Write(error) => Problem::of_write(error, repeat),
        }
    }

    /// Converts the error of a write that has no result.
    pub fn of_write(error: WriteError, repeat: RetryAdvice) -> Problem {
        match error {
            WriteError::LevelTooLow { needed } => Problem::new(
                Kind::NOT_FINALIZED,
                format!(
                    "This needs feature level {needed}; nothing was done. The cluster finalizes its upgrade ten \
                     minutes after all nodes run this version, or at once with POST /api/cluster/upgrade."
                ),
            ),
            WriteError::NoLeader => Problem::of_cluster(
                Kind::UNAVAILABLE,
                "No leader could be reached in time; nothing was written. Try again.",
            ),
            WriteError::OutcomeUnknown => {
                let detail = match repeat {
                    RetryAdvice::Keyed(key) => Cow::from(format!(
                        "This may or may not have been written. Try again with the same {key}."
                    )),
                    RetryAdvice::NotIdempotent => "This may or may not have been written. Look for it before you try again: it \
                                      would be written again."
                        .into(),
                    RetryAdvice::Idempotent => "This may or may not have been done. Try again.".into(),
                };
                Problem::of_cluster(Kind::OUTCOME_UNKNOWN, detail)
            }
            WriteError::Busy => Problem::of_cluster(
                Kind::OVERLOADED,
                "Too many writes are waiting; nothing was written. Try again a little later.",
            ),
            WriteError::NoDiskSpace(nodes) => Problem::new(
                Kind::DISK_FULL,
                format!(
                    "{} nearly full, so that no majority of the replicas has room; nothing was written.",
                    disks_of(&nodes)
                ),
            ),
            WriteError::Quota(exceeded) => {
                let detail = format!("{}.", capitalised(&error.to_string()));
                match exceeded {
                    QuotaExceeded::StoredBytes(_) | QuotaExceeded::Channels(_) => {
                        Problem::new(Kind::QUOTA_EXCEEDED, detail)
                    }
                    QuotaExceeded::WriteRate { wait_s, .. } => Problem {
                        retry_after_s: wait_s,
                        ..Problem::new(Kind::TOO_FAST, detail)
                    },
                }
            }
            WriteError::Deleted => Problem::of_read(ReadError::NotFound, Subject::Channel),
            WriteError::Stopping => Problem::new(
                Kind::UNAVAILABLE,
                "This node is stopping; nothing was written. Try again, preferably on another node.",
            ),
        }
    }

    pub fn stopping() -> Problem {
        Problem::new(
            Kind::UNAVAILABLE,
            "This node is stopping. Try again, preferably on another node.",
        )
    }

    /// Encodes the HTTP response body.
    pub fn to_json(&self) -> Vec<u8> {
        let mut out = Vec::with_capacity(256);
        let kind = self.type_uri();
        crate::json::write_json(
            &mut out,
            &ProblemFields {
                kind,
                ..self.fields()
            },
        );
        out
    }

    /// Returns the fields for an error frame. The frame's own `type` is "error", so the problem type is sent
    /// as `problem`.
    pub fn frame_fields(&self) -> FrameFields<'_> {
        FrameFields {
            problem: self.type_uri(),
            fields: self.fields(),
        }
    }

    pub fn status(&self) -> StatusCode {
        self.kind.status
    }

    /// Whether authentication, authorization or a limit rejected the request.
    pub fn is_refusal(&self) -> bool {
        REFUSAL_STATUSES.contains(&self.status().as_u16())
    }

    pub fn is_unknown_channel(&self) -> bool {
        self.kind == Kind::UNKNOWN_CHANNEL
    }

    /// Returns the reason for the audit log, which can be more specific than the detail that the client sees.
    pub fn reason(&self) -> String {
        self.token_error
            .map_or_else(|| self.detail.to_string(), |error| error.to_string())
    }

    /// Returns the close code and reason for a socket that this problem ends.
    pub fn close(&self) -> Close {
        if self.is_unknown_channel() {
            return Close::NO_SUCH_CHANNEL;
        }
        let code = match self.is_refusal() || self.status() == StatusCode::GONE {
            true => 4_000 + self.status().as_u16(),
            false => Close::TRY_AGAIN.code,
        };
        Close::with_reason(code, self.detail.clone())
    }

    fn type_uri(&self) -> Option<String> {
        Some(format!("/problems/{}", self.kind.name))
    }

    fn fields(&self) -> ProblemFields<'_> {
        let Kind { status, title, .. } = self.kind;
        ProblemFields {
            kind: None,
            title,
            status: status.as_u16(),
            detail: &self.detail,
            message: &self.detail,
            outcome: (self.kind == Kind::OUTCOME_UNKNOWN).then_some("unknown"),
            number: self.number,
            list: self.list.as_deref(),
        }
    }

    /// Whether the problem is transient, so that a retry may succeed.
    pub fn is_transient(&self) -> bool {
        matches!(
            self.status(),
            StatusCode::SERVICE_UNAVAILABLE | StatusCode::TOO_MANY_REQUESTS
        )
    }
}

/// The JSON fields of a problem, in wire order. `message` repeats `detail`, because front ends display it.
#[derive(Debug, Serialize)]
struct ProblemFields<'a> {
    #[serde(rename = "type", skip_serializing_if = "Option::is_none")]
    kind: Option<String>,
    title: &'static str,
    status: u16,
    detail: &'a str,
    message: &'a str,
    #[serde(skip_serializing_if = "Option::is_none")]
    outcome: Option<&'static str>,
    #[serde(flatten)]
    number: Option<Number>,
    #[serde(flatten)]
    list: Option<&'a List>,
}

/// A problem inside an error frame.
#[derive(Debug, Serialize)]
pub struct FrameFields<'a> {
    problem: Option<String>,
    #[serde(flatten)]
    fields: ProblemFields<'a>,
}

/// Capitalises the first letter, to turn an error fragment into a sentence.
pub fn capitalised(text: &str) -> String {
    let mut letters = text.chars();
    let first = letters.next().map(|first| first.to_ascii_uppercase());
    first.into_iter().chain(letters).collect()
}

impl IntoResponse for Problem {
    fn into_response(self) -> Response {
        let mut body = self.to_json();
        body.push(b'\n');
        let mut response = Response::new(Body::from(body));
        *response.status_mut() = self.status();
        let headers = response.headers_mut();
        headers.insert(
            header::CONTENT_TYPE,
            HeaderValue::from_static("application/problem+json"),
        );
        if self.is_transient() {
            headers.insert(header::RETRY_AFTER, HeaderValue::from(self.retry_after_s));
        }
        let extra_headers: &[(HeaderName, &str)] = match self.kind {
            Kind::UPGRADE_REQUIRED => &[
                (header::UPGRADE, "websocket"),
                (header::CONNECTION, "upgrade"),
                (header::SEC_WEBSOCKET_VERSION, "13"),
            ],
            Kind::UNAUTHENTICATED => &[(header::WWW_AUTHENTICATE, r#"Bearer realm="accord""#)],
            Kind::INVALID_TOKEN => &[(
                header::WWW_AUTHENTICATE,
                r#"Bearer realm="accord", error="invalid_token""#,
            )],
            Kind::UNSUPPORTED_ENCODING => &[(header::ACCEPT_ENCODING, "identity")],
            _ => &[],
        };
        for (name, value) in extra_headers {
            headers.insert(name, HeaderValue::from_static(value));
        }
        if self.is_refusal() || self.status().is_server_error() {
            // Attach the problem so that middleware can add a diagnosis and write the audit log.
            response.extensions_mut().insert(self);
        }
        response
    }
}

impl From<Refusal> for Problem {
    fn from(refusal: Refusal) -> Problem {
        match refusal {
            Refusal::NoToken(right) => {
                let detail = format!(
                    "This needs a token or an API key with the right \"{}\".",
                    right.name()
                );
                Problem::new(Kind::UNAUTHENTICATED, detail)
            }
            Refusal::NotIdentified => Problem::new(
                Kind::UNAUTHENTICATED,
                "This needs a token or an API key. To allow it for anonymous writers, set anonymous_manage = true under [auth].",
            ),
            Refusal::Token(TokenError::KeysUnavailable) => Problem::new(
                Kind::UNAVAILABLE,
                "This node cannot verify the token until it has the identity provider's current keys. Try again with the same token.",
            ),
            Refusal::Token(TokenError::ReservedName) => Problem::new(
                Kind::INVALID_TOKEN,
                "The token's user name is reserved for an API key or an agent (auth.reserve_names).",
            ),
            Refusal::Token(error @ (TokenError::Milliseconds | TokenError::Lifetime)) => Problem {
                token_error: Some(error),
                ..Problem::new(Kind::INVALID_TOKEN, format!("Not valid: {error}."))
            },
            Refusal::Token(error) => Problem {
                token_error: Some(error),
                ..Problem::new(
                    Kind::INVALID_TOKEN,
                    "The token is not valid. Get a new one.",
                )
            },
            Refusal::OtherAuthor => Problem::new(
                Kind::FORBIDDEN,
                "This does not belong to the user in the parameter \"username\"; nothing was written.",
            ),
            Refusal::UnknownKey => Problem::new(Kind::INVALID_TOKEN, "The API key is not known."),
            Refusal::MissingRight(right, scope) => {
                let place = match scope {
                    Scope::All => "the whole cluster",
                    Scope::Server(_) => "this server",
                    Scope::Channel(..) => "this channel",
                };
                Problem::new(
                    Kind::FORBIDDEN,
                    format!("This needs the right \"{}\" in {place}.", right.name()),
                )
            }
            Refusal::Banned => Problem::new(Kind::BANNED, "This user is banned here."),
            Refusal::Hidden => Problem::of_read(ReadError::NotFound, Subject::Channel),
            Refusal::NoContact => Problem::of_read(ReadError::NoLeader, Subject::Channel),
            // Both details fit in a close frame.
            Refusal::Origin => Problem::new(
                Kind::FORBIDDEN,
                "The page's origin is not among allowed_origins, and differs from Host. A proxy must pass Host unchanged.",
            ),
            Refusal::Host => Problem::new(
                Kind::FORBIDDEN,
                "The request's Host is not among allowed_hosts. A proxy must pass Host unchanged.",
            ),
            Refusal::RateLimited(party, act, rate) => {
                let acts = match act {
                    LimitedAction::Message | LimitedAction::Typing => "messages",
                    LimitedAction::Request => "requests",
                    LimitedAction::Join => "joins",
                    LimitedAction::Append => "appends",
                    LimitedAction::Signal => "signals",
                    LimitedAction::Connection | LimitedAction::Handshake => "new connections",
                };
                Problem::new(
                    Kind::TOO_FAST,
                    format!(
                        "The limit for {acts} of one {party} is {rate} a second; nothing was done."
                    ),
                )
            }
            Refusal::ConnectionLimit(party, limit) => Problem::new(
                Kind::TOO_MANY_CONNECTIONS,
                format!("One {party} may have {limit} connections open on a node."),
            ),
            Refusal::DirectoryUnavailable(error) => Problem::of_read(error, Subject::Server),
        }
    }
}

impl From<NoRejection> for Problem {
    fn from(rejection: NoRejection) -> Problem {
        match rejection {}
    }
}

impl From<accord_raft::UpgradeError> for Problem {
    fn from(error: accord_raft::UpgradeError) -> Problem {
        match error {
            accord_raft::UpgradeError::Write(error) => {
                Problem::of_write(error, RetryAdvice::Idempotent)
            }
            accord_raft::UpgradeError::Behind(_) => {
                Problem::new(Kind::UPGRADE_UNDER_WAY, error.to_string())
            }
        }
    }
}

impl From<NameError> for Problem {
    fn from(error: NameError) -> Problem {
        match error {
            NameError::Characters { .. }
            | NameError::Bytes { .. }
            | NameError::Control { .. }
            | NameError::Agent
            | NameError::Blank { .. } => Problem::bad_request(error.to_string()),
        }
    }
}

impl From<DataError> for Problem {
    fn from(error: DataError) -> Problem {
        Problem::bad_request(error.to_string())
    }
}

impl From<PartError> for Problem {
    fn from(error: PartError) -> Problem {
        match error {
            PartError::TooLarge => Problem::new(Kind::TOO_LARGE, error.to_string()),
            PartError::Json(_) | PartError::Name(_) | PartError::HasOffset => {
                Problem::bad_request(error.to_string())
            }
        }
    }
}

impl From<QueryError> for Problem {
    fn from(error: QueryError) -> Problem {
        match error {
            QueryError::NotUtf8
            | QueryError::Repeated { .. }
            | QueryError::Missing { .. }
            | QueryError::Invalid { .. }
            | QueryError::Exclusive { .. } => Problem::bad_request(error.to_string()),
        }
    }
}

impl From<Gap> for Problem {
    /// Reports that a client cannot resume from its cursor. Each detail must fit in a close frame.
    fn from(gap: Gap) -> Problem {
        match gap {
            Gap::EraChanged => Problem::new(
                Kind::ERA_CHANGED,
                "The channel was recovered: messages may be lost and their numbers reused. Load it again.",
            ),
            Gap::Deleted => Problem::of_read(ReadError::NotFound, Subject::Channel),
        }
    }
}

impl From<FrameError> for Problem {
    fn from(error: FrameError) -> Problem {
        match error {
            FrameError::Malformed(_)
            | FrameError::BadReplyTo
            | FrameError::UnknownType
            | FrameError::UnknownMultiplexType
            | FrameError::BadId(_) => Problem::bad_request(error.to_string()),
            FrameError::Part(error) => error.into(),
            FrameError::Binary => Problem::bad_request(error.to_string()),
        }
    }
}

impl From<ReadError> for Close {
    /// Returns the close code for a socket whose history read failed.
    fn from(error: ReadError) -> Close {
        match error {
            ReadError::NotFound => Close::NO_SUCH_CHANNEL,
            ReadError::NoLeader | ReadError::Busy | ReadError::Damaged => Close::TRY_AGAIN,
            ReadError::Recovering => Close::RECOVERING,
            ReadError::Trimmed { oldest } => Problem::trimmed(oldest).close(),
            ReadError::Stopping => Close::GOING_AWAY,
            ReadError::Storage(reason) => {
                tracing::error!(%reason, "stored data could not be read");
                Close::TRY_AGAIN
            }
        }
    }
}

/// Formats the start of a sentence: "The disk of node 2 is" or "The disks of nodes 1, 2 and 3 are".
fn disks_of(nodes: &[NodeId]) -> String {
    match nodes {
        [] => "The disks of other nodes are".to_owned(),
        [_] => format!("The disk of {} is", nodes_named(nodes)),
        _ => format!("The disks of {} are", nodes_named(nodes)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn text(problem: &Problem) -> String {
        String::from_utf8(problem.to_json()).unwrap()
    }

    fn write(error: WriteError) -> Problem {
        Problem::of_write(error, RetryAdvice::NotIdempotent)
    }

    #[test]
    fn golden() {
        assert_eq!(
            text(&Problem::bad_request("The name is short.")),
            "{\"type\":\"/problems/bad-request\",\"title\":\"Bad request\",\"status\":400,\
             \"detail\":\"The name is short.\",\"message\":\"The name is short.\"}"
        );
        let unknown = write(WriteError::OutcomeUnknown);
        assert!(text(&unknown).ends_with(",\"outcome\":\"unknown\"}"));
    }

    #[test]
    fn an_unknown_outcome_says_how_to_repeat() {
        let detail = |repeat| Problem::of_write(WriteError::OutcomeUnknown, repeat).detail;
        assert!(detail(RetryAdvice::Keyed("nonce")).ends_with("Try again with the same nonce."));
        assert!(detail(RetryAdvice::NotIdempotent).contains("Look for it before you try again"));
        assert!(detail(RetryAdvice::Idempotent).ends_with("done. Try again."));
    }

    #[test]
    fn only_what_comes_of_the_cluster_is_explained() {
        let asks = |problem: Problem| {
            let response = problem.into_response();
            let kept = response.extensions().get::<Problem>();
            kept.is_some_and(|problem| problem.needs_diagnosis)
        };
        for error in [
            WriteError::NoLeader,
            WriteError::Busy,
            WriteError::OutcomeUnknown,
        ] {
            assert!(asks(write(error)));
        }
        for error in [ReadError::NoLeader, ReadError::Busy] {
            assert!(asks(Problem::of_read(error, Subject::Channel)));
        }
        assert!(!asks(write(WriteError::NoDiskSpace(vec![1]))));
        assert!(!asks(Problem::stopping()));
        assert_eq!(capitalised("node 2 is down"), "Node 2 is down");
        assert_eq!(capitalised("1 of 3"), "1 of 3");
        assert_eq!(capitalised(""), "");
    }

    #[test]
    fn a_refusal_for_full_disks_names_their_nodes() {
        for (nodes, named) in [
            (vec![2], "The disk of node 2 is nearly full"),
            (vec![2, 3], "The disks of nodes 2 and 3 are nearly full"),
            (vec![], "The disks of other nodes are nearly full"),
        ] {
            let refusal = write(WriteError::NoDiskSpace(nodes));
            assert!(refusal.detail.starts_with(named), "{}", refusal.detail);
        }
    }

    #[track_caller]
    fn check(problem: Problem, status: u16, retry: bool) {
        let response = problem.into_response();
        assert_eq!(response.status().as_u16(), status);
        assert_eq!(response.headers().contains_key("retry-after"), retry);
        assert_eq!(
            response.headers()["content-type"],
            "application/problem+json"
        );
    }

    #[test]
    fn statuses() {
        check(write(WriteError::LevelTooLow { needed: 5 }), 501, false);
        check(Problem::unknown_server(), 404, false);
        check(write(WriteError::NoLeader), 503, true);
        check(write(WriteError::OutcomeUnknown), 503, true);
        check(write(WriteError::Busy), 503, true);
        check(write(WriteError::NoDiskSpace(vec![1])), 507, false);
        check(write(WriteError::Stopping), 503, true);
        let read = |error| Problem::of_read(error, Subject::Channel);
        check(read(ReadError::NotFound), 404, false);
        check(read(ReadError::NoLeader), 503, true);
        check(read(ReadError::Busy), 503, true);
        check(read(ReadError::Stopping), 503, true);
        check(read(ReadError::Storage(String::new())), 500, false);
        check(NameError::Blank { what: "It" }.into(), 400, false);
        check(NameError::Agent.into(), 400, false);
    }

    #[test]
    fn a_saved_change_is_never_reported_as_not_written() {
        for error in [
            ReadError::NotFound,
            ReadError::NoLeader,
            ReadError::Trimmed { oldest: 9 },
        ] {
            let problem = Problem::of_read(error, Subject::Channel).after_saved_change();
            assert_eq!(problem.fields().outcome, Some("unknown"));
        }
    }
}
