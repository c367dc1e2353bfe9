//! Transactions on a channel's state. REST awaits each one; sockets submit many and await them in order.

use std::sync::Arc;

use accord_raft::machine::Text;
use accord_raft::machine::channel::{
    STATE_BYTES_MAX, STATE_KEYS_MAX, StateRejection, TransactRejection, Transacted, Transaction,
};
use accord_raft::machine::directory::STATE_LEVEL;
use accord_raft::names::IdempotencyKey;
use accord_raft::{Channel, ExecuteError, Position, TransactionDraft, WriteError};
use axum::http::StatusCode;

use super::app::App;
use super::change::Actor;
use super::post::{self, NewMessage, Sent};
use crate::json::{write_json, write_map, write_text};
use crate::parse::transaction::TransactionRequest;
use crate::protocol::problem::{Kind, Problem, RetryAdvice};

const VERSION_MISMATCH: Kind = Kind::new(
    "version-mismatch",
    StatusCode::PRECONDITION_FAILED,
    "A key has another version",
);
const NOT_AN_INTEGER: Kind = Kind::new(
    "not-an-integer",
    StatusCode::CONFLICT,
    "The value is not an integer",
);
const OVERFLOW: Kind = Kind::new("overflow", StatusCode::CONFLICT, "The sum is too large");
const STATE_FULL: Kind = Kind::new(
    "state-full",
    StatusCode::PAYLOAD_TOO_LARGE,
    "The channel's state is full",
);

/// A transaction that is durable on a majority.
#[derive(Debug, PartialEq, Eq)]
pub struct Committed {
    draft: Arc<TransactionDraft>,
    pub result: Transacted,
    /// The position of the transaction's message.
    pub position: Option<Position>,
}

/// Like [`super::change::require_level`], for state and signals.
pub async fn require_level(app: &App) -> Result<(), Problem> {
    let checked = app.node.require_level(STATE_LEVEL).await;
    checked.map_err(|error| Problem::of_write(error, RetryAdvice::Idempotent))
}

/// Validates a transaction and submits it. The caller has charged the rate limit.
pub fn submit(
    app: &App,
    channel: &Arc<Channel>,
    actor: Actor<'_>,
    (key, advice): (Option<&str>, RetryAdvice),
    request: TransactionRequest,
) -> Result<impl Future<Output = Result<Committed, Problem>> + Send + use<>, Problem> {
    let TransactionRequest {
        transaction,
        message,
    } = request;
    let is_protected = |(key, _): &(Text, _)| key.as_bytes().starts_with(b"_");
    if transaction.writes.iter().any(is_protected)
        && !actor.caller.manages(&app.access, actor.scope)
    {
        let detail =
            "Writing a key that begins with \"_\" needs the right \"manage\" in this channel.";
        return Err(Problem::new(Kind::FORBIDDEN, detail));
    }
    let message = message.map(|message| {
        let message = NewMessage {
            username: actor.required_name()?,
            text: &message.text,
            key,
            reply_to: message.reply_to,
            extras: message.extras,
        };
        let mut draft = post::draft(app, actor.caller, actor.scope, message)?;
        super::calls::assign(app, actor.caller, channel, &mut draft).map(|()| draft)
    });
    let draft = Arc::new(TransactionDraft {
        transaction,
        username: actor.username.cloned(),
        key: key.map(IdempotencyKey::parse).transpose()?,
        message: message.transpose()?,
    });
    app.counters.transactions.one();
    let pending = app.node.transact(channel, &draft);
    let repeatable = draft
        .message
        .as_ref()
        .and(key)
        .map(|_| (app.node.clone(), Arc::clone(channel)));
    Ok(async move {
        match pending.await {
            Ok(result) => {
                let position = match (
                    result.posted.map(Position::from),
                    &draft.message,
                    repeatable,
                ) {
                    (Some(position), Some(message), Some((node, channel))) => {
                        let confirmed =
                            Box::pin(node.confirm_post(&channel, message, position)).await;
                        Some(confirmed.map_err(|error| Problem::of_execute(error, advice))?)
                    }
                    (position, ..) => position,
                };
                Ok(Committed {
                    draft,
                    result,
                    position,
                })
            }
            Err(ExecuteError::Write(error)) => Err(Problem::of_write(error, advice)),
            Err(ExecuteError::Rejected(rejection)) => Err(match rejection {
                TransactRejection::State(rejection) => problem_of(&draft.transaction, rejection),
                TransactRejection::Post(rejection) => rejection.into(),
                TransactRejection::Forgotten => {
                    Problem::of_write(WriteError::OutcomeUnknown, advice)
                }
            }),
        }
    })
}

impl Committed {
    /// Writes `"pos":…,"sums":{…},"message":{…}` without braces.
    pub fn write_fields(&self, app: &App, out: &mut Vec<u8>) {
        let Transacted { pos, sums, .. } = &self.result;
        write_text(out, format_args!(r#""pos":"{pos}","sums":"#));
        write_map(
            out,
            self.draft.transaction.added_keys().zip(sums),
            write_json,
        );
        if let (Some(position), Some(draft)) = (&self.position, &self.draft.message) {
            out.extend_from_slice(b",\"message\":");
            Sent::of(draft).acknowledge(position, &draft.username, &app.hub.names, |view| {
                view.write_object(out)
            });
        }
    }
}

pub(super) fn problem_of(transaction: &Transaction, rejection: StateRejection) -> Problem {
    let key = |write: usize| transaction.writes.get(write).map_or("", |(key, _)| key);
    match rejection {
        StateRejection::Invalid(error) => {
            Problem::bad_request(format!("The transaction is invalid: {error}."))
        }
        StateRejection::Mismatch(versions) => {
            let keys = transaction
                .conditions
                .iter()
                .map(|(key, _)| key.to_string());
            let versions = versions.iter().map(|it| it.map(|pos| pos.to_string()));
            let detail = "A key in \"if\" has another version; nothing was written.";
            Problem::new(VERSION_MISMATCH, detail).with_versions(keys.zip(versions).collect())
        }
        StateRejection::NotAnInteger { write } => Problem::new(
            NOT_AN_INTEGER,
            format!(
                "The value of {:?} is not a 64-bit integer; nothing was written.",
                key(write)
            ),
        ),
        StateRejection::Overflow { write } => Problem::new(
            OVERFLOW,
            format!(
                "The sum for {:?} does not fit into 64 bits; nothing was written.",
                key(write)
            ),
        ),
        StateRejection::Full => Problem::new(
            STATE_FULL,
            format!(
                "A channel's state holds at most {STATE_KEYS_MAX} keys and {STATE_BYTES_MAX} bytes; nothing was written."
            ),
        ),
    }
}
