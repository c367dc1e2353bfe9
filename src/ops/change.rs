//! Changes a message: edits, deletions, reactions, appends and stops.

use std::sync::Arc;

use accord_common::part::ValidPart;
use accord_raft::ChangeReceipt;
use accord_raft::ChangeResult;
use accord_raft::Channel;
use accord_raft::Consistency;
use accord_raft::ExecuteError;
use accord_raft::Node;
use accord_raft::PendingChange;
use accord_raft::Range;
use accord_raft::ReadError;
use accord_raft::WriteError;
use accord_raft::machine::Message;
use accord_raft::machine::channel;
use accord_raft::machine::channel::ChangeRejection;
use accord_raft::machine::directory::CHANGES_LEVEL;
use accord_raft::machine::directory::CHECKED_LEVEL;
use accord_raft::names::IdempotencyKey;
use accord_raft::names::MessageBody;
use accord_raft::names::ReactionKey;
use accord_raft::names::Username;
use axum::http::StatusCode;
use uuid::Uuid;

use super::app::App;
use super::post;
use super::read;
use crate::access::Caller;
use crate::access::Refusal;
use crate::access::rights::Scope;
use crate::parse::fields::Action;
use crate::parse::fields::ChangeRequest;
use crate::protocol::problem::Kind;
use crate::protocol::problem::Number;
use crate::protocol::problem::Problem;
use crate::protocol::problem::RetryAdvice;
use crate::protocol::problem::Subject;

const NOT_AUTHOR: Kind = Kind::new("not-author", StatusCode::FORBIDDEN, "Not the author");
const MESSAGE_DELETED: Kind = Kind::new(
    "message-deleted",
    StatusCode::CONFLICT,
    "The message is deleted",
);
const STILL_STREAMING: Kind = Kind::new(
    "still-streaming",
    StatusCode::CONFLICT,
    "The message is still streaming",
);
pub(super) const NOT_STREAMING: Kind = Kind::new(
    "not-streaming",
    StatusCode::CONFLICT,
    "The message is not streaming",
);
const APPEND_SKIPPED: Kind = Kind::new(
    "append-skipped",
    StatusCode::CONFLICT,
    "An append is missing",
);
const INDEX_REUSED: Kind = Kind::new(
    "index-reused",
    StatusCode::UNPROCESSABLE_ENTITY,
    "Append index reused",
);
const TOO_MANY_REACTIONS: Kind = Kind::new(
    "too-many-reactions",
    StatusCode::CONFLICT,
    "Too many reactions",
);

/// The client that changes a message.
#[derive(Clone, Copy)]
pub struct Actor<'a> {
    pub caller: &'a Caller,
    pub scope: Scope,
    /// The name under which the caller acts. The caller's right to use it is already checked.
    pub username: Option<&'a Username>,
}

/// The socket on which a change has arrived. See [`channel::SocketAppend`].
#[derive(Clone, Copy)]
pub struct Socket {
    pub id: u64,
    pub is_pipelined: bool,
}

impl<'a> Actor<'a> {
    pub fn required_name(&self) -> Result<&'a Username, Problem> {
        let missing = || Problem::bad_request("The query parameter \"username\" is missing.");
        self.username.ok_or_else(missing)
    }

    fn name(&self) -> Result<&str, Problem> {
        self.required_name().map(Username::as_str)
    }

    /// Returns the user who must be a message's author, or `None` for a manager. An anonymous caller that
    /// names a user has only that user's rights.
    fn required_author(&self, app: &App) -> Result<Option<&str>, Problem> {
        let is_plain_user = self.caller.name().is_none() && self.username.is_some();
        match !is_plain_user && self.caller.manages(&app.access, self.scope) {
            true => Ok(None),
            false => self.name().map(Some),
        }
    }
}

/// Checks that the cluster supports changes. Without this, a node that has not yet applied the upgrade's
/// finalization would reject one.
pub async fn require_level(app: &App) -> Result<(), Problem> {
    let checked = app.node.require_level(CHANGES_LEVEL).await;
    checked.map_err(|error| Problem::of_write(error, RetryAdvice::Idempotent))
}

/// Validates a change and submits it. The caller has charged the rate limit.
pub fn submit(
    app: &App,
    channel: &Arc<Channel>,
    actor: Actor<'_>,
    key: Option<&str>,
    request: &ChangeRequest,
    socket: Option<Socket>,
) -> Result<PendingChange, Problem> {
    key.map(IdempotencyKey::parse).transpose()?;
    let (node, seq, bytes_max) = (&app.node, request.seq, app.limits.message_bytes_max);
    Ok(match &request.action {
        Action::Edit { text, data } => {
            actor.caller.require_identified(&app.access)?;
            if text.is_none() && data.is_none() {
                return Err(Problem::bad_request(
                    "An edit needs the field \"message\" or \"data\".",
                ));
            }
            post::check_size(app, request.action.text_bytes())?;
            let edit = channel::Edit {
                seq,
                author: actor.name()?,
                text: text.as_deref(),
                data: data.as_ref().map(Option::as_deref),
                key,
                bytes_max: bytes_max as u64,
            };
            node.change_checked(channel, edit)
        }
        Action::Delete => {
            actor.caller.require_identified(&app.access)?;
            let author = actor.required_author(app)?;
            let deleting = node.change(channel, &channel::Delete { seq, author });
            match author {
                Some(user) => Box::pin(or_delete_reply(
                    node.clone(),
                    Arc::clone(channel),
                    seq,
                    user.to_owned(),
                    deleting,
                )),
                None => deleting,
            }
        }
        Action::React {
            key: reaction,
            is_on,
        } => {
            let reaction = ReactionKey::parse(reaction)?;
            let react = channel::React {
                seq,
                username: actor.name()?,
                reaction: reaction.as_str(),
                is_on: *is_on,
                key,
            };
            node.change(channel, &react)
        }
        Action::Append {
            index,
            text,
            part,
            is_end,
        } => {
            let text = MessageBody::parse_optional(text, bytes_max)?;
            let append = channel::Append {
                seq,
                author: actor.name()?,
                index: *index,
                text: text.as_str(),
                fields: channel::AppendFields {
                    part: part.as_ref().map(ValidPart::borrowed),
                },
                is_end: *is_end,
            };
            match socket.filter(|_| node.feature_level() >= CHECKED_LEVEL) {
                Some(Socket { id, is_pipelined }) => {
                    let append = channel::SocketAppend {
                        append,
                        socket: id,
                        is_pipelined,
                    };
                    node.change(channel, &append)
                }
                None => node.change_checked(channel, append),
            }
        }
    })
}

/// Removes another user's reaction. The caller has `manage` in the channel.
pub async fn remove_reaction(
    app: &App,
    channel: &Arc<Channel>,
    seq: u64,
    user: &Username,
    reaction: &str,
) -> Result<ChangeReceipt, Problem> {
    let reaction = ReactionKey::parse(reaction)?;
    let removal = channel::RemoveReaction {
        seq,
        username: user.as_str(),
        reaction: reaction.as_str(),
    };
    app.node.change(channel, &removal).await.map_err(problem_of)
}

/// Converts the error of a change. Repeating any change is harmless, unless it undoes a later one.
pub fn problem_of(error: ExecuteError<ChangeRejection>) -> Problem {
    Problem::of_execute(error, RetryAdvice::Idempotent)
}

/// Interrupts a stream on behalf of its author, the author of the message that it replies to, or a manager.
pub async fn stop(
    app: &App,
    channel: &Arc<Channel>,
    actor: Actor<'_>,
    seq: u64,
) -> Result<ChangeReceipt, Problem> {
    let stop = |author| app.node.change(channel, &channel::Stop { seq, author });
    let author = actor.required_author(app)?;
    let result = match (stop(author).await, author) {
        (Err(ExecuteError::Rejected(ChangeRejection::NotAuthor)), Some(user))
            if reply_to_user(&app.node, channel, seq, user)
                .await
                .map_err(|error| Problem::of_read(error, Subject::Channel))?
                .is_some() =>
        {
            stop(None).await
        }
        (result, _) => result,
    };
    result.map_err(problem_of)
}

/// Lets a user delete an agent's reply to that user's command, after the deletion as its author has failed.
async fn or_delete_reply(
    node: Node,
    channel: Arc<Channel>,
    seq: u64,
    user: String,
    deleting: PendingChange,
) -> ChangeResult {
    let result = deleting.await;
    if !matches!(
        result,
        Err(ExecuteError::Rejected(ChangeRejection::NotAuthor))
    ) {
        return result;
    }
    match Box::pin(reply_to_user(&node, &channel, seq, &user)).await {
        Ok(Some(reply)) if reply.agent.is_some() => {
            node.change(&channel, &channel::Delete { seq, author: None })
                .await
        }
        Ok(_) | Err(ReadError::Trimmed { .. }) => result,
        Err(_) => Err(WriteError::NoLeader.into()),
    }
}

/// Returns the message `seq` if it replies to a message of `user`.
async fn reply_to_user(
    node: &Node,
    channel: &Arc<Channel>,
    seq: u64,
    user: &str,
) -> Result<Option<Message>, ReadError> {
    let range = Range::After {
        seq: seq - 1,
        limit: 1,
    };
    let mut page = node
        .messages(channel, range, Consistency::Linearizable)
        .await?;
    let Some((id, reply)) = page.messages.pop().and_then(|it| Some((it.reply_to?, it))) else {
        return Ok(None);
    };
    let id = Uuid::from_bytes(id);
    let is_of_user = match node.find_message(channel, id, seq).await? {
        Some(question) => question.username == user,
        // Retention removes a command before its reply. The job still names the asker.
        None if reply.agent.is_some() => {
            let job = node.job(channel, id, Consistency::Stale).await?;
            job.is_some_and(|job| job.username == user)
        }
        None => false,
    };
    Ok(is_of_user.then_some(reply))
}

impl From<ChangeRejection> for Problem {
    fn from(rejection: ChangeRejection) -> Problem {
        match rejection {
            ChangeRejection::NoSuchMessage => read::unknown_message(),
            ChangeRejection::Trimmed { oldest } => Problem::trimmed(oldest),
            ChangeRejection::Deleted => Problem::new(
                MESSAGE_DELETED,
                "The message is deleted; nothing was written.",
            ),
            ChangeRejection::NotAuthor => Problem::new(
                NOT_AUTHOR,
                "Another user wrote this message; nothing was written.",
            ),
            ChangeRejection::Banned => Refusal::Banned.into(),
            ChangeRejection::KeyReused | ChangeRejection::Superseded { .. } => post::key_reused(),
            ChangeRejection::IndexReused => Problem::new(
                INDEX_REUSED,
                "This index was used for another append, or an edit has replaced its text; nothing was written.",
            ),
            ChangeRejection::StillStreaming => Problem::new(
                STILL_STREAMING,
                "The message is still streaming. End or stop it before you edit it.",
            ),
            ChangeRejection::Empty => Problem::bad_request(
                "The edit would leave neither text nor data. Delete the message instead.",
            ),
            ChangeRejection::TooLarge { bytes_max } => Problem::bad_request(format!(
                "After the edit, the text and data would exceed {bytes_max} bytes."
            )),
            ChangeRejection::TooManyReactions => Problem::new(
                TOO_MANY_REACTIONS,
                format!(
                    "A message can have {} reactions with {} different keys.",
                    channel::REACTIONS_MAX,
                    channel::REACTION_KEYS_MAX
                ),
            ),
            ChangeRejection::NotStreaming => Problem::new(
                NOT_STREAMING,
                "The message is not streaming: it has ended, was interrupted, or was not posted as a stream.",
            ),
            ChangeRejection::Skipped { expected } => {
                let detail =
                    format!("The next append must have the index {expected}; nothing was written.");
                Problem::new(APPEND_SKIPPED, detail).with_number(Number::Expected(expected))
            }
            ChangeRejection::Overloaded => {
                Problem::of_write(WriteError::Busy, RetryAdvice::Idempotent)
            }
            ChangeRejection::StreamFull => Problem::new(
                Kind::TOO_LARGE,
                format!(
                    "A streamed message holds at most {} bytes and {} parts; nothing was written.",
                    channel::STREAM_BYTES_MAX,
                    channel::MESSAGE_PARTS_MAX
                ),
            ),
        }
    }
}
