//! Posts a message. REST awaits each post; sockets submit many drafts and await them in order.

use std::sync::Arc;

use accord_raft::Channel;
use accord_raft::Draft;
use accord_raft::ExecuteError;
use accord_raft::Position;
use accord_raft::machine::channel::PostRejection;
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
use crate::delivery::encode::MessageView;
use crate::protocol::problem::Kind;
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
const TOO_MANY_JOBS: Kind = Kind::new(
    "too-many-jobs",
    StatusCode::TOO_MANY_REQUESTS,
    "Too many jobs",
);

/// A message as a client sent it.
#[derive(Clone, Copy, Debug)]
pub struct NewMessage<'a> {
    pub username: &'a Username,
    pub text: &'a str,
    /// The `Idempotency-Key` header, or a frame's `nonce`.
    pub key: Option<&'a str>,
    pub reply_to: Option<Uuid>,
}

/// Returns the name under which the caller posts: `named` if the caller may use it, or else its own.
pub async fn author(
    app: &App,
    caller: &Caller,
    scope: Scope,
    named: Option<String>,
) -> Result<Username, Problem> {
    let named = named.map(Username::parse).transpose()?;
    let missing = || Problem::bad_request("The JSON object is invalid: missing field `username`.");
    let username = named
        .or_else(|| caller.name().cloned())
        .ok_or_else(missing)?;
    caller.require_name(&app.access, &username, scope).await?;
    Ok(username)
}

/// Counts a message against the caller's rate limit. Call it before validation, so that invalid messages count.
pub fn charge(app: &App, caller: &Caller) -> Result<(), Refusal> {
    caller.count(&app.access, LimitedAction::Message)
}

/// Validates a message and detects an agent command.
pub fn draft(app: &App, message: NewMessage<'_>) -> Result<Draft, Problem> {
    Ok(Draft {
        id: Uuid::now_v7(),
        username: message.username.clone(),
        body: MessageBody::parse(message.text, app.limits.message_bytes_max)?,
        key: message.key.map(IdempotencyKey::parse).transpose()?,
        expected_head: None,
        reply_to: message.reply_to,
        call: app.agents.call(message.text),
    })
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
        let result = app.node.submit(channel, draft).await;
        return result.map_err(|error| Problem::of_execute(error, repeat));
    }
    loop {
        match app.node.submit(channel, draft.clone()).await {
            Err(ExecuteError::Rejected(PostRejection::HeadMismatch { head }))
                if accepts_head(head) =>
            {
                draft.expected_head = Some(head);
            }
            result => return result.map_err(|error| Problem::of_execute(error, repeat)),
        }
    }
}

/// Returns the committed message for its acknowledgement. A retry gets the same bytes as the first post.
pub fn acknowledged<'a>(
    position: Position,
    username: &'a Username,
    text: &'a str,
    reply_to: Option<Uuid>,
) -> MessageView<'a> {
    MessageView {
        id: position.id,
        timestamp_ms: position.timestamp_ms,
        username: username.as_str(),
        message: text,
        seq: position.seq,
        reply_to,
        agent: None,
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
                Problem::new(HEAD_MISMATCH, detail).with_head(head)
            }
            PostRejection::KeyReused => key_reused(),
            PostRejection::TooManyJobs => Problem::new(
                TOO_MANY_JOBS,
                "This channel has too many unfinished commands; nothing was written. Try again when one has \
                 been answered, or cancel one.",
            ),
            PostRejection::Banned => Refusal::Banned.into(),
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
