//! Claims jobs for workers, and performs the actions of a lease's holder.

use std::time::Duration;

use accord_raft::ActError;
use accord_raft::ExecuteError;
use accord_raft::HeldJob;
use accord_raft::JobAction;
use accord_raft::Lease;
use accord_raft::WriteError;
use accord_raft::machine::channel;
use accord_raft::machine::channel::ActFields;
use accord_raft::machine::channel::ActRejection;
use accord_raft::machine::channel::ChangeRejection;
use accord_raft::machine::channel::Outcome;
use accord_raft::machine::directory::STEPS_LEVEL;
use axum::http::StatusCode;
use tokio::time::Instant;
use uuid::Uuid;

use super::agents::within;
use super::app::App;
use super::app::Phase;
use crate::access::Caller;
use crate::access::rights::Scope;
use crate::agents::Failure;
use crate::agents::FailureKind;
use crate::agents::claim;
use crate::agents::claim::Assignment;
use crate::agents::claim::Worker;
use crate::agents::delta::Delta;
use crate::agents::delta::Ended;
use crate::agents::partial::Partial;
use crate::config::agents::LEASE_MS;
use crate::config::rights::Right;
use crate::protocol::path::JobIds;
use crate::protocol::problem::Kind;
use crate::protocol::problem::Problem;
use crate::protocol::problem::RetryAdvice;
use crate::protocol::problem::Subject;

const LEASE_LOST: Kind = Kind::new(
    "lease-lost",
    StatusCode::CONFLICT,
    "The lease is no longer current",
);
/// The longest wait of a claim. Proxies close requests that are silent for much longer.
const WAIT_MS_MAX: u64 = 60_000;
const WAIT_KEY_BYTES_MAX: usize = 256;
const STEP_NAME_BYTES_MAX: usize = 1_024;
const STEP_BYTES_MAX: usize = 256 << 10;
/// The maximum size of one action's steps, checkpoint, key and detail. With a question, they must fit one command.
const SAVED_BYTES_MAX: usize = 576 << 10;

/// Waits for a job of an agent, and claims it. Returns `None` if none is ready in time.
///
/// A peek only reports whether a job is ready, so a worker can abort it without losing one.
pub async fn claim(
    app: &App,
    caller: &Caller,
    (scope, name): (Scope, &str),
    wait_ms: u64,
    lease_ms: Option<u64>,
    reads_steps: bool,
    is_peek: bool,
) -> Result<Option<Assignment>, Problem> {
    if wait_ms > WAIT_MS_MAX {
        return Err(Problem::bad_request(format!(
            "The field \"wait_ms\" must be at most {WAIT_MS_MAX}."
        )));
    }
    within("lease_ms", lease_ms, LEASE_MS)?;
    super::agents::require_level(app).await?;
    let deadline = Instant::now() + Duration::from_millis(wait_ms).max(claim::CLAIM_WAIT_MIN);
    let not_a_worker =
        || Problem::bad_request("This agent is not a worker, so its jobs cannot be claimed.");
    let topic = super::agents::find(app, scope, name).await?.topic();
    let (topic, mut phase) = (topic.ok_or_else(not_a_worker)?, app.phase.clone());
    loop {
        let ticket = tokio::select! {
            biased;
            _ = phase.wait_for(|phase| *phase != Phase::Running) => return Err(Problem::stopping()),
            is_ready = Box::pin(app.node.peek_job(topic, deadline)), if is_peek => {
                app.require_majority()?;
                return Ok(Some((format!(r#"{{"ready":{is_ready}}}"#).into(), None)));
            }
            ticket = app.node.next_job(topic, deadline), if !is_peek => ticket,
        };
        let Some(ticket) = ticket else {
            return app.require_majority().map(|()| None);
        };
        // The right and the definition may have changed during the wait.
        if caller.name().is_some() {
            caller.check(&app.access, Right::Work, scope)?;
        }
        let agent = super::agents::find(app, scope, name).await?;
        agent.topic().ok_or_else(not_a_worker)?;
        let worker = Worker {
            lease_ms,
            reads_steps,
            may_impersonate: caller.may_impersonate(&app.access, ticket.channel.object().scope()),
        };
        let bytes_max = app.limits.message_bytes_max;
        let assigning = app
            .agents
            .assign(&app.node, &agent, &ticket, worker, bytes_max);
        if let Some(assignment) = Box::pin(assigning).await {
            return Ok(Some(assignment));
        }
    }
}

/// Finds the job of a lease. The caller has no other credential, so it cannot learn whether the channel exists.
pub async fn held_job(app: &App, ids: JobIds, lease: Lease) -> Result<HeldJob, Problem> {
    super::agents::require_level(app).await?;
    let found = match app.node.channel(ids.server, ids.channel).await {
        Ok(channel) => app.node.held_job(&channel, ids.job, lease).await,
        Err(accord_raft::ReadError::NotFound) => Err(WriteError::Deleted.into()),
        Err(_) => Err(WriteError::NoLeader.into()),
    };
    let held = found.map_err(problem_of)?;
    let is_silenced = claim::is_silenced(&app.node, &held);
    if is_silenced.map_err(|error| Problem::of_read(error, Subject::Channel))? {
        let _ = app.node.cancel_job(&held.channel, ids.job).await;
        return Err(lease_lost());
    }
    Ok(held)
}

pub async fn act(
    app: &App,
    held: &HeldJob,
    action: JobAction<'_>,
    fields: ActFields<'_>,
) -> Result<Outcome, Problem> {
    if let JobAction::Wait {
        for_ms: Some(_), ..
    } = action
    {
        require_steps_level(app).await?;
    }
    check_sizes(app, held, action, &fields).await?;
    let began_ms = app.node.now_ms();
    let outcome = match (
        Box::pin(app.node.act_with(held, action, fields)).await,
        action,
    ) {
        (
            Err(ExecuteError::Rejected(ActRejection::State(rejection))),
            JobAction::Complete {
                transaction: Some(transaction),
                ..
            },
        ) => return Err(super::state::problem_of(transaction, rejection)),
        (result, _) => result.map_err(problem_of)?,
    };
    match (outcome, action) {
        (
            Outcome::Held {
                draft_offset: Some(offset),
                ..
            },
            JobAction::Append { text, .. },
        ) => broadcast(app, held, offset, text),
        (Outcome::Ended { .. }, _) => end_deltas(app, held, Ended::Done),
        // A repeat has the time of the first release, and must not end the next worker's deltas.
        (Outcome::Retrying { until_ms }, JobAction::Release { checkpoint })
            if until_ms >= began_ms && !held.detail.work.keeps_text_on_release(checkpoint) =>
        {
            end_deltas(app, held, Ended::Stopped);
        }
        _ => {}
    }
    if let (Outcome::Ended { .. }, Some(counters)) =
        (outcome, app.agents.counters(&held.detail.agent))
    {
        counters.replies.one();
    }
    Ok(outcome)
}

/// Converts the fields of the action `fail`.
pub fn failure(
    error: String,
    reason: Option<&str>,
    retry: Option<bool>,
) -> Result<Failure, Problem> {
    let (kind, detail) = match (reason, retry) {
        (None, _) => (FailureKind::Internal, "the agent reported an error"),
        (Some("edited"), None | Some(false)) => (
            FailureKind::Changed,
            "the command was edited. Send it again",
        ),
        (Some(_), _) => {
            return Err(Problem::bad_request(
                "The field \"reason\" can only be \"edited\", which allows no retry.",
            ));
        }
    };
    Ok(Failure {
        reason: Some(error),
        is_transient: retry.unwrap_or(reason.is_none()),
        ..Failure::new(kind, detail)
    })
}

pub async fn fail(
    app: &App,
    held: &HeldJob,
    failure: Failure,
    retry_after_ms: Option<u64>,
    fields: ActFields<'_>,
) -> Result<Outcome, Problem> {
    within(
        "retry_after_ms",
        retry_after_ms,
        0..=accord_raft::RETRY_MS_MAX,
    )?;
    if retry_after_ms.is_some() || matches!(failure.kind, FailureKind::Changed) {
        require_steps_level(app).await?;
    }
    check_saved(None, &fields)?;
    let delay_min = Duration::from_millis(retry_after_ms.unwrap_or(0));
    let failing = app
        .agents
        .fail(&app.node, held, &failure, delay_min, fields);
    let outcome = Box::pin(failing).await.map_err(problem_of)?;
    let is_over = matches!(outcome, Outcome::Ended { .. });
    end_deltas(app, held, if is_over { Ended::Done } else { Ended::Retry });
    if let Some(counters) = app.agents.counters(&held.detail.agent).filter(|_| is_over) {
        counters.given_up.one();
    }
    Ok(outcome)
}

/// Checks the level of a request's field before its command exists.
pub async fn require_steps_level(app: &App) -> Result<(), Problem> {
    let checked = app.node.require_level(STEPS_LEVEL).await;
    checked.map_err(|error| Problem::of_write(error, RetryAdvice::Idempotent))
}

async fn check_sizes(
    app: &App,
    held: &HeldJob,
    action: JobAction<'_>,
    fields: &ActFields<'_>,
) -> Result<(), Problem> {
    let bytes = |text: Option<&str>| text.map_or(0, str::len);
    let (checkpoint, message_bytes) = match action {
        JobAction::Heartbeat { checkpoint, .. } | JobAction::Release { checkpoint } => {
            (checkpoint, 0)
        }
        JobAction::Append { text, .. } => (None, text.len()),
        JobAction::Wait {
            checkpoint,
            question,
            ..
        } => (
            checkpoint,
            question.map_or(0, |it| it.text.len() + bytes(it.data)),
        ),
        JobAction::Complete {
            text: None,
            data: Some(data),
            ..
        } if !held.detail.work.terms.is_streamed => {
            let draft = app.node.draft(held).await;
            (
                None,
                draft.map_err(|it| problem_of(it.into()))?.len() + data.len(),
            )
        }
        JobAction::Complete { text, data, .. } => (None, bytes(text) + bytes(data)),
        JobAction::Retry { .. } | JobAction::Fail { .. } => (None, 0),
    };
    check_saved(checkpoint, fields)?;
    let what = "An append, or a message with its data,";
    check_size(what, message_bytes, app.limits.message_bytes_max)
}

fn check_saved(checkpoint: Option<&str>, fields: &ActFields<'_>) -> Result<(), Problem> {
    if fields.key.is_some_and(|key| key.len() > WAIT_KEY_BYTES_MAX) {
        return Err(Problem::bad_request(format!(
            "The field \"key\" must have at most {WAIT_KEY_BYTES_MAX} bytes."
        )));
    }
    if fields.steps.len() > channel::STEPS_MAX {
        return Err(ActRejection::StepsFull.into());
    }
    for (name, value) in &fields.steps {
        if name.len() > STEP_NAME_BYTES_MAX {
            return Err(Problem::bad_request(format!(
                "The name of a step must have at most {STEP_NAME_BYTES_MAX} bytes."
            )));
        }
        check_size("A step", value.len(), STEP_BYTES_MAX)?;
    }
    let bytes = checkpoint.map_or(0, str::len);
    check_size("A checkpoint", bytes, channel::CHECKPOINT_BYTES_MAX)?;
    check_size("An action", bytes + fields.text_bytes(), SAVED_BYTES_MAX)
}

fn check_size(what: &str, bytes: usize, limit: usize) -> Result<(), Problem> {
    if bytes <= limit {
        return Ok(());
    }
    let detail = format!(
        "{what} must have at most {limit} bytes, but this one has {bytes}; nothing was written."
    );
    Err(Problem::new(Kind::TOO_LARGE, detail))
}

/// Shows an append to a draft to the channel's readers.
fn broadcast(app: &App, held: &HeldJob, offset: u64, text: &str) {
    let (job, pieces) = (&held.detail, Partial::new(usize::MAX));
    pieces.push(text);
    while let Some(mut piece) = pieces.take() {
        piece.offset += offset;
        let delta = Delta::of(Uuid::from_bytes(job.id), &job.agent, job.attempt, piece);
        app.node.broadcast(&held.channel, delta.frame());
    }
}

fn end_deltas(app: &App, held: &HeldJob, ended: Ended) {
    let job = &held.detail;
    if job.work.has_draft() {
        let delta = Delta::end(Uuid::from_bytes(job.id), &job.agent, job.attempt, 0, ended);
        app.node.broadcast(&held.channel, delta.frame());
    }
}

fn problem_of(error: ActError) -> Problem {
    match error {
        ExecuteError::Write(WriteError::Deleted) => lease_lost(),
        error => Problem::of_execute(error, RetryAdvice::Idempotent),
    }
}

fn lease_lost() -> Problem {
    Problem::new(
        LEASE_LOST,
        "The lease has expired or was replaced, or the job has ended; nothing was written.",
    )
}

impl From<ActRejection> for Problem {
    fn from(rejection: ActRejection) -> Problem {
        let too_many = |detail: String| Problem::new(super::post::TOO_MANY_JOBS, detail);
        match rejection {
            ActRejection::LeaseLost => lease_lost(),
            ActRejection::Skipped { expected } => ChangeRejection::Skipped { expected }.into(),
            ActRejection::IndexReused => ChangeRejection::IndexReused.into(),
            ActRejection::Overloaded => ChangeRejection::Overloaded.into(),
            ActRejection::TooLarge => Problem::new(
                Kind::TOO_LARGE,
                format!(
                    "An answer holds {} bytes and {} parts if the agent has reply = \"stream\", and otherwise one message in {} \
                     appends; nothing was written.",
                    channel::STREAM_BYTES_MAX,
                    channel::MESSAGE_PARTS_MAX,
                    channel::DRAFT_APPENDS_MAX
                ),
            ),
            ActRejection::NotStreamed => Problem::new(
                super::change::NOT_STREAMING,
                "A reply can have parts or restart only if its agent has reply = \"stream\"; nothing was written.",
            ),
            ActRejection::Empty => Problem::bad_request(
                "The reply would be empty. Append text first, or give \"message\" or \"data\".",
            ),
            ActRejection::TooManyWaiting => too_many(format!(
                "A channel has at most {} waiting jobs; nothing was written.",
                channel::JOBS_PAUSED_MAX
            )),
            ActRejection::TooManyWaits => too_many(format!(
                "A job can wait {} times; nothing was written.",
                channel::WAITS_MAX
            )),
            ActRejection::TooManyReleases => too_many(format!(
                "A job can be released {} times; nothing was written.",
                channel::RELEASES_MAX
            )),
            ActRejection::StepsFull => Problem::new(
                Kind::TOO_LARGE,
                format!(
                    "A job can save {} steps with {} bytes in all; nothing was written.",
                    channel::STEPS_MAX,
                    channel::STEPS_BYTES_MAX
                ),
            ),
            ActRejection::NoStateAccess | ActRejection::State(_) => Problem::new(
                Kind::FORBIDDEN,
                "This job cannot write the state: a webhook needs state = true, and a direct conversation must have \
                 been opened with the agent.",
            ),
        }
    }
}
