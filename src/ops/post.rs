//! Posts a message. REST awaits each post; sockets submit many drafts and await them in order.

use std::sync::Arc;

use accord_raft::Channel;
use accord_raft::Draft;
use accord_raft::DraftExtras;
use accord_raft::ExecuteError;
use accord_raft::Position;
use accord_raft::WriteError;
use accord_raft::machine::channel::Details;
use accord_raft::machine::channel::ExtrasRejection;
use accord_raft::machine::channel::PostRejection;
use accord_raft::machine::channel::STREAMS_MAX;
use accord_raft::machine::channel::SUPERSEDED_JOBS_MAX;
use accord_raft::machine::channel::Turn;
use accord_raft::machine::channel::mentions;
use accord_raft::machine::channel::mentions::MENTIONS_MAX;
use accord_raft::machine::directory::PEOPLE_LEVEL;
use accord_raft::names::IdempotencyKey;
use accord_raft::names::MessageBody;
use accord_raft::names::Username;
use axum::http::StatusCode;
use uuid::Uuid;

use super::app::App;
use crate::access::Caller;
use crate::access::Refusal;
use crate::access::rates::LimitedAction;
use crate::access::rights::Scope;
use crate::config::rights::Right;
use crate::delivery::encode::MessageView;
use crate::parse::fields::PostExtras;
use crate::presence::DisplayNames;
use crate::protocol::problem::Kind;
use crate::protocol::problem::Number;
use crate::protocol::problem::Problem;
use crate::protocol::problem::RetryAdvice;

const HEAD_MISMATCH: Kind = Kind::new(
    "head-mismatch",
    StatusCode::PRECONDITION_FAILED,
    "The channel's head has changed",
);
const KEY_REUSED: Kind = Kind::new(
    "key-reused",
    StatusCode::UNPROCESSABLE_ENTITY,
    "Idempotency key reused",
);
pub(super) const TOO_MANY_JOBS: Kind = Kind::new(
    "too-many-jobs",
    StatusCode::TOO_MANY_REQUESTS,
    "Too many jobs",
);

const NOT_STORED: Kind = Kind::new(
    "not-stored",
    StatusCode::CONFLICT,
    "The preceding message is not stored",
);
const TOO_MANY_STREAMS: Kind = Kind::new(
    "too-many-streams",
    StatusCode::TOO_MANY_REQUESTS,
    "Too many open streams",
);

/// A message as a client sent it.
#[derive(Clone, Debug)]
pub struct NewMessage<'a> {
    pub username: &'a Username,
    pub text: &'a str,
    /// The `Idempotency-Key` header, or a frame's `nonce`.
    pub key: Option<&'a str>,
    pub reply_to: Option<Uuid>,
    pub extras: Option<Box<PostExtras>>,
}

/// The fields of a draft that its acknowledgement repeats.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Sent {
    pub message: MessageBody,
    pub reply_to: Option<Uuid>,
    pub extras: Option<Arc<DraftExtras>>,
    pub calls_agent: bool,
}

impl Sent {
    pub fn of(draft: &Draft) -> Sent {
        Sent {
            message: draft.body.clone(),
            reply_to: draft.reply_to,
            extras: draft.extras.clone(),
            calls_agent: draft.call.is_some(),
        }
    }

    pub fn text_bytes(&self) -> usize {
        let texts = self
            .extras
            .iter()
            .flat_map(|it| it.data.iter().chain(&it.mentions));
        self.message.as_str().len() + texts.map(String::len).sum::<usize>()
    }

    /// Calls `write` with the committed message. A retry gets the same bytes as the first post, unless the
    /// message has been edited or deleted.
    pub fn acknowledge<T>(
        &self,
        position: &Position,
        username: &Username,
        names: &DisplayNames,
        write: impl FnOnce(&MessageView<'_>) -> T,
    ) -> T {
        let display_name = names.of(username.as_str());
        if let Some(stored) = &position.stored {
            return write(&MessageView::of(stored, display_name.as_ref()));
        }
        let details = self.extras.as_ref().map(|extras| Details {
            mentions: extras.mentions.as_deref().map(Into::into),
            data: extras.data.as_deref().map(Into::into),
            thread: extras.thread,
            is_streaming: extras.is_streaming,
            turn: Turn {
                supersedes: extras.supersedes,
                question: None,
            },
            ..Details::default()
        });
        let imported_ms = self.extras.as_ref().and_then(|extras| extras.timestamp_ms);
        write(&MessageView {
            id: position.id,
            timestamp_ms: imported_ms.unwrap_or(position.timestamp_ms),
            username: username.as_str(),
            display_name: display_name.as_deref(),
            message: self.message.as_str(),
            seq: position.seq,
            reply_to: self.reply_to,
            agent: None,
            details: details.as_ref(),
        })
    }
}

/// Returns the name under which the caller posts: `named` if the caller may use it, or else its own.
pub async fn author(
    app: &App,
    caller: &Caller,
    scope: Scope,
    named: Option<String>,
) -> Result<Username, Problem> {
    let missing = || Problem::bad_request("The JSON object is invalid: missing field `username`.");
    let username = optional_author(app, caller, scope, named.as_deref()).await?;
    username.ok_or_else(missing)
}

/// Like [`author`], but returns `None` for an anonymous caller that gives no name.
pub async fn optional_author(
    app: &App,
    caller: &Caller,
    scope: Scope,
    named: Option<&str>,
) -> Result<Option<Username>, Problem> {
    let named = named.map(|name| caller.parse_name(&app.access, name));
    let username = named.transpose()?.or_else(|| caller.name().cloned());
    if let Some(username) = &username {
        caller.require_name(&app.access, username, scope).await?;
    }
    Ok(username)
}

/// Counts a message against the caller's rate limit. Call it before validation, so that invalid messages count.
pub fn charge(app: &App, caller: &Caller) -> Result<(), Refusal> {
    caller.count(&app.access, LimitedAction::Message)
}

/// Validates a message. [`calls::assign`](super::calls::assign) then detects an agent command.
pub fn draft(
    app: &App,
    caller: &Caller,
    scope: Scope,
    message: NewMessage<'_>,
) -> Result<Draft, Problem> {
    let (text, extras) = (message.text, message.extras);
    let body = match extras
        .as_ref()
        .is_some_and(|extras| extras.allows_no_text())
    {
        true => MessageBody::parse_optional(text, app.limits.message_bytes_max)?,
        false => MessageBody::parse(text, app.limits.message_bytes_max)?,
    };
    Ok(Draft {
        id: Uuid::now_v7(),
        username: message.username.clone(),
        body,
        key: message.key.map(IdempotencyKey::parse).transpose()?,
        expected_head: None,
        reply_to: message.reply_to,
        call: None,
        extras: extras
            .map(|extras| validate_extras(app, caller, scope, text, *extras))
            .transpose()?,
    })
}

fn validate_extras(
    app: &App,
    caller: &Caller,
    scope: Scope,
    text: &str,
    extras: PostExtras,
) -> Result<Arc<DraftExtras>, Problem> {
    let mentions_bytes: usize = extras.mentions.iter().map(String::len).sum();
    check_size(
        app,
        text.len() + extras.data.as_ref().map_or(0, String::len) + mentions_bytes,
    )?;
    if extras.supersedes == Some(0) {
        return Err(Problem::bad_request(
            "The field \"supersedes\" must be the seq of a message.",
        ));
    }
    if extras.timestamp_ms.is_some() {
        caller.require_identified(&app.access)?;
        if caller.name().is_some() {
            caller.check(&app.access, Right::Manage, scope)?;
            caller.check(&app.access, Right::Impersonate, scope)?;
        }
    }
    Ok(Arc::new(DraftExtras {
        mentions: validate_mentions(app, &extras.mentions)?,
        data: extras.data,
        thread: extras.thread,
        is_streaming: extras.is_streaming,
        timestamp_ms: extras.timestamp_ms,
        follows: extras.follows.map(IdempotencyKey::parse).transpose()?,
        supersedes: extras.supersedes,
    }))
}

/// Returns the mentioned users in the form that a command stores, without repeats. They need not be members.
fn validate_mentions(app: &App, names: &[String]) -> Result<Option<String>, Problem> {
    if names.is_empty() {
        return Ok(None);
    }
    if names.len() > MENTIONS_MAX {
        return Err(Problem::bad_request(format!(
            "The field \"mentions\" can name at most {MENTIONS_MAX} users."
        )));
    }
    let mut distinct = Vec::new();
    for name in names.iter().map(String::as_str) {
        Username::parse_subject(name)
            .map_err(|error| Problem::from(error).and("This concerns the field \"mentions\"."))?;
        if !distinct.contains(&name) {
            distinct.push(name);
        }
    }
    if !super::server_members::is_supported(app) {
        let too_low = WriteError::LevelTooLow {
            needed: PEOPLE_LEVEL,
        };
        return Err(Problem::of_write(too_low, RetryAdvice::Idempotent));
    }
    Ok(Some(mentions::join(distinct)))
}

/// Checks the combined size of a message's text and data.
pub(super) fn check_size(app: &App, bytes: usize) -> Result<(), Problem> {
    let bytes_max = app.limits.message_bytes_max;
    match bytes <= bytes_max {
        true => Ok(()),
        false => Err(Problem::bad_request(format!(
            "A message's text and data must have at most {bytes_max} bytes together, but these have {bytes}."
        ))),
    }
}

/// Commits a draft. If the head is not the expected one, retries with each head that `accepts_head` accepts.
pub async fn commit(
    app: &App,
    channel: &Arc<Channel>,
    mut draft: Draft,
    mut accepts_head: impl FnMut(u64) -> bool,
) -> Result<Position, Problem> {
    let repeat = RetryAdvice::of_key(draft.key.as_ref());
    if draft.expected_head.is_none() {
        let result = app.node.post(channel, draft).await;
        return result.map_err(|error| Problem::of_execute(error, repeat));
    }
    loop {
        match app.node.post(channel, draft.clone()).await {
            Err(ExecuteError::Rejected(PostRejection::HeadMismatch { head }))
                if accepts_head(head) =>
            {
                draft.expected_head = Some(head);
            }
            result => return result.map_err(|error| Problem::of_execute(error, repeat)),
        }
    }
}

pub(super) fn key_reused() -> Problem {
    Problem::new(
        KEY_REUSED,
        "This idempotency key was used for another request; nothing was written.",
    )
}

impl From<PostRejection> for Problem {
    fn from(rejection: PostRejection) -> Problem {
        match rejection {
            PostRejection::HeadMismatch { head } => {
                let detail = format!("The channel's head is {head}; nothing was written.");
                Problem::new(HEAD_MISMATCH, detail).with_number(Number::Head(head))
            }
            PostRejection::KeyReused => key_reused(),
            PostRejection::TooManyJobs => Problem::new(
                TOO_MANY_JOBS,
                "This channel has too many unfinished commands; nothing was written. Try again when one has \
                 been answered, or cancel one.",
            ),
            PostRejection::Banned => Refusal::Banned.into(),
            PostRejection::Extras(rejection) => rejection.into(),
        }
    }
}

impl From<ExtrasRejection> for Problem {
    fn from(rejection: ExtrasRejection) -> Problem {
        match rejection {
            ExtrasRejection::Root(rejection) => {
                Problem::from(rejection).and("This concerns the message in the field \"thread\".")
            }
            ExtrasRejection::Supersedes(rejection) => Problem::from(rejection)
                .and("This concerns the message in the field \"supersedes\"."),
            ExtrasRejection::TooManySuperseded => Problem::new(
                TOO_MANY_JOBS,
                format!(
                    "A post can supersede {SUPERSEDED_JOBS_MAX} jobs that have started; nothing was written. Cancel some first."
                ),
            ),
            ExtrasRejection::RootIsReply => Problem::bad_request(
                "The field \"thread\" names a reply. Threads do not nest: name the root of that reply's thread.",
            ),
            ExtrasRejection::NotStored => Problem::new(
                NOT_STORED,
                "The message in the field \"follows\" is not stored; nothing was written.",
            ),
            ExtrasRejection::TooManyStreams => Problem::new(
                TOO_MANY_STREAMS,
                format!("A channel can have {STREAMS_MAX} open streams; nothing was written."),
            ),
            ExtrasRejection::Timestamp {
                earliest_ms,
                latest_ms,
            } => Problem::bad_request(format!(
                "The field \"timestamp\" must be between the channel's last timestamp, {earliest_ms}, and the current time, {latest_ms}."
            )),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rejections_have_their_released_statuses() {
        let mismatch = Problem::from(PostRejection::HeadMismatch { head: 7 });
        assert!(mismatch.to_json().ends_with(b",\"head\":7}"));
        assert_eq!(mismatch.status(), 412);
        assert_eq!(Problem::from(PostRejection::KeyReused).status(), 422);
        assert_eq!(Problem::from(PostRejection::TooManyJobs).status(), 429);
        assert_eq!(Problem::from(PostRejection::Banned).status(), 403);
    }
}
