//! Cancels an agent job.

use std::sync::Arc;

use accord_raft::Channel;
use accord_raft::Consistency;
use accord_raft::machine::channel::CancelRejection;
use axum::http::StatusCode;
use uuid::Uuid;

use super::app::App;
use crate::access::Authors;
use crate::access::Caller;
use crate::access::rights::Scope;
use crate::protocol::problem::Kind;
use crate::protocol::problem::Problem;
use crate::protocol::problem::RetryAdvice;
use crate::protocol::problem::Subject;

const UNKNOWN_JOB: Kind = Kind::new("unknown-job", StatusCode::NOT_FOUND, "No such job");
const JOB_OVER: Kind = Kind::new("job-over", StatusCode::CONFLICT, "The job has ended");

/// Cancels a job. Another user's job needs the right `manage`.
pub async fn cancel(
    app: &App,
    caller: &Caller,
    scope: Scope,
    channel: &Arc<Channel>,
    job: Uuid,
) -> Result<(), Problem> {
    if caller.authors(&app.access, scope)? != Authors::All {
        let found = app.node.job(channel, job, Consistency::Linearizable).await;
        let found = found.map_err(|error| Problem::of_read(error, Subject::Channel))?;
        let author = found.ok_or_else(unknown)?.username;
        caller.require_author(&app.access, &author, scope).await?;
    }
    let cancelled = app.node.cancel_job(channel, job).await;
    cancelled.map_err(|error| Problem::of_execute(error, RetryAdvice::Idempotent))
}

pub fn unknown() -> Problem {
    Problem::new(
        UNKNOWN_JOB,
        "There is no such job in this channel, or it has ended and expired.",
    )
}

impl From<CancelRejection> for Problem {
    fn from(rejection: CancelRejection) -> Problem {
        match rejection {
            CancelRejection::NotFound => unknown(),
            CancelRejection::Ended => Problem::new(
                JOB_OVER,
                "The job has ended, and its message is in the channel.",
            ),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rejections_have_their_released_statuses() {
        assert_eq!(Problem::from(CancelRejection::NotFound).status(), 404);
        assert_eq!(Problem::from(CancelRejection::Ended).status(), 409);
    }
}
