//! Starts the deletion of a user's data, and reports its progress (docs/adr/0057).

use accord_raft::DeletionProgress;
use accord_raft::machine::directory::user_deletions::USER_DELETIONS_MAX;
use accord_raft::machine::directory::user_deletions::UserDeletionRejection;
use accord_raft::names::Username;
use axum::http::StatusCode;

use super::app::App;
use super::server_members;
use crate::access::Caller;
use crate::protocol::problem::Kind;
use crate::protocol::problem::Problem;
use crate::protocol::problem::RetryAdvice;

const UNKNOWN_DELETION: Kind = Kind::new(
    "unknown-deletion",
    StatusCode::NOT_FOUND,
    "No such deletion",
);
const TOO_MANY_DELETIONS: Kind = Kind::new(
    "too-many-deletions",
    StatusCode::CONFLICT,
    "Too many unfinished deletions",
);

pub async fn delete(
    app: &App,
    caller: &Caller,
    user: &Username,
) -> Result<DeletionProgress, Problem> {
    if caller.user() == Some(user) {
        return Err(Problem::bad_request(
            "A deletion bans its user until it ends, so users cannot delete themselves. Use an API key, or ask another manager.",
        ));
    }
    let queued = app.node.delete_user(user.as_str()).await;
    queued.map_err(|error| Problem::of_execute(error, RetryAdvice::Idempotent))?;
    (progress(app, user).await).map_err(Problem::after_saved_change)
}

pub async fn progress(app: &App, user: &Username) -> Result<DeletionProgress, Problem> {
    server_members::require_level(app).await?;
    let found = app.node.user_deletion(user.as_str()).await;
    let unknown = || Problem::new(UNKNOWN_DELETION, "Nobody has asked to delete this user.");
    found
        .map_err(server_members::read_failed)?
        .ok_or_else(unknown)
}

impl From<UserDeletionRejection> for Problem {
    fn from(UserDeletionRejection::QueueFull: UserDeletionRejection) -> Problem {
        let detail = format!(
            "The deletions of {USER_DELETIONS_MAX} users are unfinished; nothing was changed. Try again later."
        );
        Problem::new(TOO_MANY_DELETIONS, detail)
    }
}
