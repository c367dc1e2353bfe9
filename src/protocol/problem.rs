//! Every error that a client can meet, and how it is told: RFC 9457 over HTTP, the same text in an
//! error frame on a socket, a close code where the socket cannot go on.
//!
//! This is the one place where errors become statuses and codes. Each mapping is exhaustive, so
//! that a new kind of error cannot be forgotten here.

use std::borrow::Cow;

use accord_raft::CancelError;
use accord_raft::Node;
use accord_raft::NodeId;
use accord_raft::ReadError;
use accord_raft::WriteError;
use accord_raft::machine::directory::rules::BANS_MAX;
use accord_raft::machine::directory::rules::GRANTS_MAX;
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
use crate::access::audit::REFUSALS;
use crate::access::rates::Act;
use crate::access::rights::Scope;
use crate::access::token::TokenError;
use crate::delivery::Gap;
use crate::parse::query::QueryError;

/// What a client is asked to wait before it tries again: elections take about as long.
const RETRY_AFTER_S: u32 = 1;

/// What went wrong, as a client sees it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Problem {
    kind: Kind,
    /// A sentence about this case.
    detail: Cow<'static, str>,
    /// The channel's head, where a condition on it failed.
    head: Option<u64>,
    /// It comes of other nodes that did not answer: [`Problem::explained`] says why.
    has_cause: bool,
    /// Why a token is refused: for the audit log alone.
    token_error: Option<TokenError>,
}

/// The kinds of problem. Their names are part of the API.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    BadRequest,
    Unauthenticated,
    InvalidToken,
    Forbidden,
    Banned,
    TooFast,
    TooManyConnections,
    TooManyRules,
    TooManyChannels,
    TooManySends,
    AlreadyJoined,
    NotJoined,
    UnknownPath,
    UnknownServer,
    UnknownChannel,
    Gone,
    EraChanged,
    UnknownJob,
    UnknownScheduled,
    JobOver,
    UpgradeUnderWay,
    MethodNotAllowed,
    TooSlow,
    HeadMismatch,
    TooLarge,
    UnsupportedMediaType,
    UnsupportedEncoding,
    KeyReused,
    UpgradeRequired,
    StorageFailed,
    Unavailable,
    OutcomeUnknown,
    Overloaded,
    TooManyJobs,
    TooManyScheduled,
    DiskFull,
    NotReady,
}

impl Kind {
    /// The last part of the problem's `type`, its status and its title.
    fn describe(self) -> (&'static str, StatusCode, &'static str) {
        match self {
            Kind::BadRequest => ("bad-request", StatusCode::BAD_REQUEST, "Bad request"),
            Kind::Unauthenticated => (
                "unauthenticated",
                StatusCode::UNAUTHORIZED,
                "A token is needed",
            ),
            Kind::InvalidToken => ("invalid-token", StatusCode::UNAUTHORIZED, "Invalid token"),
            Kind::Forbidden => ("forbidden", StatusCode::FORBIDDEN, "Not allowed"),
            Kind::Banned => ("banned", StatusCode::FORBIDDEN, "Banned"),
            Kind::TooFast => ("too-fast", StatusCode::TOO_MANY_REQUESTS, "Too fast"),
            Kind::TooManyConnections => (
                "too-many-connections",
                StatusCode::TOO_MANY_REQUESTS,
                "Too many connections",
            ),
            Kind::TooManyRules => (
                "too-many-rules",
                StatusCode::CONFLICT,
                "Too many grants or bans",
            ),
            Kind::TooManyChannels => (
                "too-many-channels",
                StatusCode::CONFLICT,
                "Too many channels",
            ),
            Kind::TooManySends => (
                "too-many-sends",
                StatusCode::TOO_MANY_REQUESTS,
                "Too many unanswered sends",
            ),
            Kind::AlreadyJoined => (
                "already-joined",
                StatusCode::CONFLICT,
                "The channel is joined already",
            ),
            Kind::NotJoined => (
                "not-joined",
                StatusCode::CONFLICT,
                "The channel is not joined",
            ),
            Kind::UnknownPath => ("unknown-path", StatusCode::NOT_FOUND, "No such path"),
            Kind::UnknownServer => ("unknown-server", StatusCode::NOT_FOUND, "No such server"),
            Kind::UnknownChannel => ("unknown-channel", StatusCode::NOT_FOUND, "No such channel"),
            Kind::Gone => ("gone", StatusCode::GONE, "No longer kept"),
            Kind::EraChanged => ("era-changed", StatusCode::GONE, "The channel was recovered"),
            Kind::UnknownJob => ("unknown-job", StatusCode::NOT_FOUND, "No such job"),
            Kind::UnknownScheduled => (
                "unknown-scheduled",
                StatusCode::NOT_FOUND,
                "No such scheduled message",
            ),
            Kind::JobOver => ("job-over", StatusCode::CONFLICT, "The job has ended"),
            Kind::UpgradeUnderWay => (
                "upgrade-under-way",
                StatusCode::CONFLICT,
                "Not all nodes run this version",
            ),
            Kind::MethodNotAllowed => (
                "method-not-allowed",
                StatusCode::METHOD_NOT_ALLOWED,
                "Method not allowed",
            ),
            Kind::TooSlow => ("too-slow", StatusCode::REQUEST_TIMEOUT, "Too slow"),
            Kind::HeadMismatch => (
                "head-mismatch",
                StatusCode::PRECONDITION_FAILED,
                "The channel has moved on",
            ),
            Kind::TooLarge => ("too-large", StatusCode::PAYLOAD_TOO_LARGE, "Too large"),
            Kind::UnsupportedMediaType => (
                "unsupported-media-type",
                StatusCode::UNSUPPORTED_MEDIA_TYPE,
                "JSON is needed",
            ),
            Kind::UnsupportedEncoding => (
                "unsupported-encoding",
                StatusCode::UNSUPPORTED_MEDIA_TYPE,
                "The encoding is not understood",
            ),
            Kind::KeyReused => (
                "key-reused",
                StatusCode::UNPROCESSABLE_ENTITY,
                "Idempotency key used before",
            ),
            Kind::UpgradeRequired => (
                "upgrade-required",
                StatusCode::UPGRADE_REQUIRED,
                "A WebSocket is needed",
            ),
            Kind::StorageFailed => (
                "storage-failed",
                StatusCode::INTERNAL_SERVER_ERROR,
                "Stored data could not be read",
            ),
            Kind::Unavailable => (
                "unavailable",
                StatusCode::SERVICE_UNAVAILABLE,
                "Unavailable for now",
            ),
            Kind::OutcomeUnknown => (
                "outcome-unknown",
                StatusCode::SERVICE_UNAVAILABLE,
                "The outcome is not known",
            ),
            Kind::Overloaded => (
                "overloaded",
                StatusCode::SERVICE_UNAVAILABLE,
                "Too much at once",
            ),
            Kind::TooManyJobs => (
                "too-many-jobs",
                StatusCode::TOO_MANY_REQUESTS,
                "Too many jobs",
            ),
            Kind::TooManyScheduled => (
                "too-many-scheduled",
                StatusCode::TOO_MANY_REQUESTS,
                "Too many scheduled messages",
            ),
            Kind::DiskFull => (
                "disk-full",
                StatusCode::INSUFFICIENT_STORAGE,
                "The disk is nearly full",
            ),
            Kind::NotReady => ("not-ready", StatusCode::SERVICE_UNAVAILABLE, "Not ready"),
        }
    }
}

/// How to repeat a write whose outcome is not known.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Repeat {
    /// It has an idempotency key, which is called this where it came from.
    Keyed(&'static str),
    /// A second one would be done again.
    Blind,
    /// Done twice is done once.
    Harmless,
}

impl Repeat {
    /// Of a request over HTTP.
    pub fn of_key(key: Option<&IdempotencyKey>) -> Repeat {
        match key {
            Some(_) => Repeat::Keyed("Idempotency-Key"),
            None => Repeat::Blind,
        }
    }

    /// Of what was sent on a socket.
    pub fn of_nonce(nonce: Option<&str>) -> Repeat {
        match nonce {
            Some(_) => Repeat::Keyed("nonce"),
            None => Repeat::Blind,
        }
    }
}

/// What a read was about, for telling which of the two is unknown.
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
            head: None,
            has_cause: false,
            token_error: None,
        }
    }

    /// One that is the cluster's.
    fn of_cluster(kind: Kind, detail: impl Into<Cow<'static, str>>) -> Problem {
        Problem {
            has_cause: true,
            ..Problem::new(kind, detail)
        }
    }

    /// Begins with what keeps the cluster from serving this channel, or anything at all, if this node knows.
    pub fn explained(mut self, node: &Node, channel: Option<Uuid>) -> Problem {
        if std::mem::take(&mut self.has_cause)
            && let Some(cause) = node.obstacle(channel)
        {
            self.detail = format!("{}. {}", capitalised(&cause), self.detail).into();
        }
        self
    }

    /// With another sentence.
    pub fn and(mut self, sentence: &str) -> Problem {
        self.detail = format!("{} {sentence}", self.detail).into();
        self
    }

    pub fn bad_request(detail: impl Into<Cow<'static, str>>) -> Problem {
        Problem::new(Kind::BadRequest, detail)
    }

    /// A socket or an event stream may not do `what` in `scope`. That goes into the audit log.
    pub fn of_permit(
        access: &Access,
        permit: &Permit,
        what: &str,
        scope: Scope,
        refusal: Refusal,
    ) -> Problem {
        let problem = Problem::from(refusal);
        if problem.is_refusal() {
            permit.audit(
                access,
                what,
                scope,
                problem.status().as_u16(),
                &problem.reason(),
            );
        }
        problem
    }

    /// A read that failed.
    pub fn of_read(error: ReadError, subject: Subject) -> Problem {
        match error {
            ReadError::NotFound => match subject {
                Subject::Server => Problem::new(Kind::UnknownServer, "There is no such server."),
                Subject::Channel => Problem::new(
                    Kind::UnknownChannel,
                    "There is no such channel under this server.",
                ),
            },
            ReadError::NoLeader => Problem::of_cluster(
                Kind::Unavailable,
                "No leader could be reached in time. Try again.",
            ),
            ReadError::Busy => Problem::of_cluster(
                Kind::Overloaded,
                "Too many reads are waiting. Try again a little later.",
            ),
            ReadError::Stopping => Problem::stopping(),
            ReadError::Recovering => Problem::new(
                Kind::Unavailable,
                "This node is recovering after the loss of its disk. Try again, best on another node.",
            ),
            ReadError::Storage(reason) => {
                // What exactly is for the operator; a client cannot do anything with it.
                tracing::error!(%reason, "stored data could not be read");
                Problem::new(Kind::StorageFailed, "The stored data could not be read.")
            }
        }
    }

    /// Something that was still to come was not cancelled; `unknown` if there is no such thing.
    pub fn of_cancel(error: CancelError, unknown: Problem) -> Problem {
        match error {
            CancelError::NotFound => unknown,
            CancelError::Over => Problem::new(
                Kind::JobOver,
                "The job has ended, and its message is in the channel.",
            ),
            CancelError::Write(error) => Problem::of_write(error, Repeat::Harmless),
        }
    }

    /// A write that did not give an answer.
    pub fn of_write(error: WriteError, repeat: Repeat) -> Problem {
        match error {
            WriteError::HeadMismatch { head } => Problem {
                head: Some(head),
                ..Problem::new(
                    Kind::HeadMismatch,
                    format!("The channel's head is {head}; nothing was written."),
                )
            },
            WriteError::KeyReused => Problem::new(
                Kind::KeyReused,
                "This idempotency key was used for another request; nothing was written.",
            ),
            WriteError::NoSuchServer => {
                Problem::new(Kind::UnknownServer, "There is no such server.")
            }
            WriteError::TooManyJobs => Problem::new(
                Kind::TooManyJobs,
                "As many commands of this channel are under way as may be; nothing was written. Try again \
                 when one has been answered, or cancel one.",
            ),
            WriteError::TooManyScheduled => Problem::new(
                Kind::TooManyScheduled,
                "As many messages are scheduled in this channel as may be; nothing was written. Try again \
                 when one has been delivered, or cancel one.",
            ),
            WriteError::Banned => Refusal::Banned.into(),
            WriteError::TooManyRules => Problem::new(
                Kind::TooManyRules,
                format!(
                    "A user has at most {GRANTS_MAX} grants and {BANS_MAX} bans in channels, and as many in servers; nothing was written."
                ),
            ),
            WriteError::NoLeader => Problem::of_cluster(
                Kind::Unavailable,
                "No leader could be reached in time; nothing was written. Try again.",
            ),
            WriteError::OutcomeUnknown => {
                let detail = match repeat {
                    Repeat::Keyed(key) => Cow::from(format!(
                        "This may or may not have been written. Try again with the same {key}."
                    )),
                    Repeat::Blind => "This may or may not have been written. Look for it before you try again: it \
                                      would be written again."
                        .into(),
                    Repeat::Harmless => "This may or may not have been done. Try again.".into(),
                };
                Problem::of_cluster(Kind::OutcomeUnknown, detail)
            }
            WriteError::Busy => Problem::of_cluster(
                Kind::Overloaded,
                "Too many writes are waiting; nothing was written. Try again a little later.",
            ),
            WriteError::NoRoom(nodes) => Problem::new(
                Kind::DiskFull,
                format!(
                    "{} nearly full, so that no majority of the replicas has room; nothing was written.",
                    disks_of(&nodes)
                ),
            ),
            WriteError::Stopping => Problem::new(
                Kind::Unavailable,
                "This node is stopping; nothing was written. Try again, best on another node.",
            ),
        }
    }

    pub fn stopping() -> Problem {
        Problem::new(
            Kind::Unavailable,
            "This node is stopping. Try again, best on another node.",
        )
    }

    /// The body of the answer.
    pub fn to_json(&self) -> Vec<u8> {
        let mut out = Vec::with_capacity(256);
        let kind = self.type_uri();
        crate::delivery::encode::write_json(
            &mut out,
            &Shown {
                kind,
                ..self.shown()
            },
        );
        out
    }

    /// The same for an error frame, whose own `type` is "error": there the problem's is `problem`.
    pub fn frame_fields(&self) -> FrameFields<'_> {
        FrameFields {
            problem: self.type_uri(),
            shown: self.shown(),
        }
    }

    pub fn status(&self) -> StatusCode {
        self.kind.describe().1
    }

    /// Whether it is about who asks, or how fast.
    pub fn is_refusal(&self) -> bool {
        REFUSALS.contains(&self.status().as_u16())
    }

    /// For the audit log, which may know more than the client.
    pub fn reason(&self) -> String {
        self.token_error
            .map_or_else(|| self.detail.to_string(), |error| error.to_string())
    }

    /// How a socket ends that cannot go on because of it.
    pub fn close(&self) -> Close {
        let code = match self.is_refusal() || self.status() == StatusCode::GONE {
            true => 4_000 + self.status().as_u16(),
            false => Close::TRY_AGAIN.code,
        };
        Close::because(code, self.detail.clone())
    }

    fn type_uri(&self) -> Option<String> {
        Some(format!("/problems/{}", self.kind.describe().0))
    }

    fn shown(&self) -> Shown<'_> {
        let (_, status, title) = self.kind.describe();
        Shown {
            kind: None,
            title,
            status: status.as_u16(),
            detail: &self.detail,
            message: &self.detail,
            outcome: (self.kind == Kind::OutcomeUnknown).then_some("unknown"),
            head: self.head,
        }
    }

    /// Whether the same request may well succeed a little later.
    pub fn passes(&self) -> bool {
        matches!(
            self.status(),
            StatusCode::SERVICE_UNAVAILABLE | StatusCode::TOO_MANY_REQUESTS
        )
    }
}

/// Field order of a problem. The front end shows `message`.
#[derive(Debug, Serialize)]
struct Shown<'a> {
    #[serde(rename = "type", skip_serializing_if = "Option::is_none")]
    kind: Option<String>,
    title: &'static str,
    status: u16,
    detail: &'a str,
    message: &'a str,
    #[serde(skip_serializing_if = "Option::is_none")]
    outcome: Option<&'static str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    head: Option<u64>,
}

/// A problem inside an error frame.
#[derive(Debug, Serialize)]
pub struct FrameFields<'a> {
    problem: Option<String>,
    #[serde(flatten)]
    shown: Shown<'a>,
}

/// The first letter of a sentence that was made to stand behind a colon.
fn capitalised(text: &str) -> String {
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
        if self.passes() {
            headers.insert(header::RETRY_AFTER, HeaderValue::from(RETRY_AFTER_S));
        }
        let facts: &[(HeaderName, &str)] = match self.kind {
            Kind::UpgradeRequired => &[
                (header::UPGRADE, "websocket"),
                (header::CONNECTION, "upgrade"),
                (header::SEC_WEBSOCKET_VERSION, "13"),
            ],
            Kind::Unauthenticated => &[(header::WWW_AUTHENTICATE, r#"Bearer realm="accord""#)],
            Kind::InvalidToken => &[(
                header::WWW_AUTHENTICATE,
                r#"Bearer realm="accord", error="invalid_token""#,
            )],
            Kind::UnsupportedEncoding => &[(header::ACCEPT_ENCODING, "identity")],
            _ => &[],
        };
        for (name, value) in facts {
            headers.insert(name, HeaderValue::from_static(value));
        }
        if self.is_refusal() || self.status().is_server_error() {
            // For the layers that know the cluster and what was asked for, on the answer's way out.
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
                Problem::new(Kind::Unauthenticated, detail)
            }
            Refusal::Token(TokenError::NoKeys) => Problem::new(
                Kind::Unavailable,
                "This node cannot verify tokens before it has reached the identity provider. Try again.",
            ),
            Refusal::Token(error) => Problem {
                token_error: Some(error),
                ..Problem::new(Kind::InvalidToken, "The token is not valid. Get a new one.")
            },
            Refusal::UnknownKey => Problem::new(Kind::InvalidToken, "The API key is not known."),
            Refusal::Lacks(right, scope) => {
                let place = match scope {
                    Scope::All => "the whole cluster",
                    Scope::Server(_) => "this server",
                    Scope::Channel(..) => "this channel",
                };
                Problem::new(
                    Kind::Forbidden,
                    format!("This needs the right \"{}\" in {place}.", right.name()),
                )
            }
            Refusal::Banned => Problem::new(Kind::Banned, "This user is banned here."),
            Refusal::Origin => Problem::new(
                Kind::Forbidden,
                "The page's origin is not among allowed_origins.",
            ),
            Refusal::TooFast(party, act, rate) => {
                let acts = match act {
                    Act::Message | Act::Typing => "messages",
                    Act::Request => "requests",
                    Act::Join => "joins",
                    Act::Connection | Act::Handshake => "new connections",
                };
                Problem::new(
                    Kind::TooFast,
                    format!(
                        "The limit for {acts} of one {party} is {rate} a second; nothing was done."
                    ),
                )
            }
            Refusal::TooMany(party, most) => Problem::new(
                Kind::TooManyConnections,
                format!("One {party} may have {most} connections open on a node."),
            ),
            Refusal::Undecided(error) => Problem::of_read(error, Subject::Server),
        }
    }
}

impl From<accord_raft::UpgradeError> for Problem {
    fn from(error: accord_raft::UpgradeError) -> Problem {
        match error {
            accord_raft::UpgradeError::Write(error) => Problem::of_write(error, Repeat::Harmless),
            accord_raft::UpgradeError::Behind(_) => {
                Problem::new(Kind::UpgradeUnderWay, error.to_string())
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
    /// The texts fit into a close frame.
    fn from(gap: Gap) -> Problem {
        match gap {
            Gap::Removed { oldest } => {
                Problem::new(Kind::Gone, format!("The oldest message kept is {oldest}."))
            }
            Gap::EraChanged => Problem::new(
                Kind::EraChanged,
                "The channel was recovered: messages may be lost and their numbers reused. Load it again.",
            ),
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
            FrameError::Binary => Problem::bad_request(error.to_string()),
        }
    }
}

impl From<ReadError> for Close {
    /// Why a socket that was reading history cannot go on.
    fn from(error: ReadError) -> Close {
        match error {
            ReadError::NotFound => Close::NO_SUCH_CHANNEL,
            ReadError::NoLeader | ReadError::Busy => Close::TRY_AGAIN,
            ReadError::Recovering => Close::RECOVERING,
            ReadError::Stopping => Close::GOING_AWAY,
            ReadError::Storage(reason) => {
                tracing::error!(%reason, "stored data could not be read");
                Close::TRY_AGAIN
            }
        }
    }
}

/// "The disk of node 2 is", "The disks of nodes 1, 2 and 3 are".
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
        Problem::of_write(error, Repeat::Blind)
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
        let mismatch = write(WriteError::HeadMismatch { head: 7 });
        assert!(text(&mismatch).ends_with(",\"head\":7}"));
    }

    #[test]
    fn an_unknown_outcome_says_how_to_repeat() {
        let detail = |repeat| Problem::of_write(WriteError::OutcomeUnknown, repeat).detail;
        assert!(detail(Repeat::Keyed("nonce")).ends_with("Try again with the same nonce."));
        assert!(detail(Repeat::Blind).contains("Look for it before you try again"));
        assert!(detail(Repeat::Harmless).ends_with("done. Try again."));
    }

    #[test]
    fn only_what_comes_of_the_cluster_is_explained() {
        let asks = |problem: Problem| {
            let response = problem.into_response();
            let kept = response.extensions().get::<Problem>();
            kept.is_some_and(|problem| problem.has_cause)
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
        assert!(!asks(write(WriteError::NoRoom(vec![1]))));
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
            let refusal = write(WriteError::NoRoom(nodes));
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
        check(write(WriteError::HeadMismatch { head: 1 }), 412, false);
        check(write(WriteError::KeyReused), 422, false);
        check(write(WriteError::NoSuchServer), 404, false);
        check(write(WriteError::NoLeader), 503, true);
        check(write(WriteError::OutcomeUnknown), 503, true);
        check(write(WriteError::Busy), 503, true);
        check(write(WriteError::NoRoom(vec![1])), 507, false);
        check(write(WriteError::Stopping), 503, true);
        let read = |error| Problem::of_read(error, Subject::Channel);
        check(read(ReadError::NotFound), 404, false);
        check(read(ReadError::NoLeader), 503, true);
        check(read(ReadError::Busy), 503, true);
        check(read(ReadError::Stopping), 503, true);
        check(read(ReadError::Storage(String::new())), 500, false);
        check(NameError::Blank { what: "It" }.into(), 400, false);
        let of_cancel = |error| Problem::of_cancel(error, Problem::new(Kind::UnknownJob, "Gone."));
        check(of_cancel(CancelError::NotFound), 404, false);
        check(of_cancel(CancelError::Over), 409, false);
        check(of_cancel(WriteError::NoLeader.into()), 503, true);
        check(NameError::Agent.into(), 400, false);
        check(write(WriteError::TooManyJobs), 429, true);
        check(write(WriteError::TooManyScheduled), 429, true);
    }
}
