//! The state that a webhook with `state = true` receives, and the failures of its transaction.

use accord_raft::Consistency;
use accord_raft::Permit;
use accord_raft::Share;
use accord_raft::machine::Pos;
use accord_raft::machine::channel::{StateRejection, StateSnapshot, Transaction};
use serde_json::value::RawValue;
use uuid::Uuid;

use super::retry::{Failure, FailureKind};
use super::runner::{AttemptContext, AttemptId};
use crate::json::{write_text, write_values};

/// The `state` of a request, with the idempotency key that belongs to it.
#[derive(Debug)]
pub struct SentState {
    pub json: Box<RawValue>,
    pub key: String,
    /// The position of the last state change.
    pub pos: Pos,
    /// Covers this copy and the one in the request.
    pub memory: Permit,
}

/// The transaction in a service's reply.
#[derive(Debug)]
pub struct ProposedTransaction {
    pub transaction: Transaction,
    /// The position of the state that the service received.
    pub state_at: Pos,
}

impl SentState {
    pub async fn read(context: &AttemptContext<'_>, id: AttemptId) -> Result<SentState, Failure> {
        let (node, channel) = (context.node, context.channel);
        let unreadable = || Failure::internal("this node could not read the channel's state");
        let mut memory = node.read_memory(Share::of_server(Some(&channel.server)), None);
        let found = node.state(
            &mut memory,
            channel,
            "",
            Pos::default(),
            Consistency::Linearizable,
        );
        let found = found.await.map_err(|_| unreadable())?;
        let job = node.job(channel, id.job, Consistency::Stale).await;
        let job = job.map_err(|_| unreadable())?;
        let last_error = job.and_then(|job| job.last_error);
        let snapshot = found.snapshot().ok_or_else(unreadable)?;
        Ok(SentState {
            json: encode(snapshot),
            key: key(
                id.job,
                id.attempt,
                snapshot.changed_at,
                last_error.as_deref(),
            ),
            pos: snapshot.changed_at,
            memory: memory.permit,
        })
    }
}

/// The request names the last state change and not the channel's head, so that a new message does not change it.
fn encode(snapshot: &StateSnapshot) -> Box<RawValue> {
    let mut out = Vec::new();
    write_text(
        &mut out,
        format_args!(r#"{{"pos":"{}","values":"#, snapshot.changed_at),
    );
    write_values(&mut out, &snapshot.entries);
    out.push(b'}');
    serde_json::from_slice(&out).expect("values are validated when they are written")
}

/// Attempts with the same state share a key, unless the service's conditions have just failed on that state. The
/// key has no dot, which the Standard Webhooks specification forbids in an id.
fn key(job: Uuid, attempt: u32, pos: Pos, last_error: Option<&str>) -> String {
    let key = format!("{job}-{}-{}", pos.seq, pos.change);
    match last_error == Some(&conflict(pos).full_message()) {
        true => format!("{key}-{attempt}"),
        false => key,
    }
}

fn conflict(pos: Pos) -> Failure {
    Failure {
        reason: Some(format!("it was called with the state at {pos}")),
        ..Failure::new(
            FailureKind::Conflict,
            "the agent's conditions on the state failed",
        )
    }
}

/// Converts the rejection of a transaction by a service that received the state at `pos`.
pub fn failure_of(rejection: &StateRejection, pos: Pos) -> Failure {
    let cause = match rejection {
        StateRejection::Mismatch(_) => return conflict(pos),
        StateRejection::Invalid(error) => &error.to_string(),
        StateRejection::NotAnInteger { .. } => "it adds to a value that is not an integer",
        StateRejection::Overflow { .. } => "a sum does not fit into 64 bits",
        StateRejection::Full => "the channel's state is full",
    };
    let detail = format!("the agent's transaction was rejected, because {cause}");
    Failure::permanent(FailureKind::Garbage, detail)
}
