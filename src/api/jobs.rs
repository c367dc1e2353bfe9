//! `…/channels/{channel}/jobs`: lists, shows and cancels agent jobs.

use std::sync::Arc;

use accord_raft::Channel;
use accord_raft::Job;
use accord_raft::JobKind;
use accord_raft::JobState;
use axum::Extension;
use axum::extract::RawQuery;
use axum::extract::State;
use axum::http::StatusCode;
use axum::response::Response;
use serde::Serialize;
use uuid::Uuid;

use super::json_of;
use super::paging::PageQuery;
use crate::access::Caller;
use crate::access::rights::Scope;
use crate::config::rights::Right;
use crate::ops;
use crate::ops::app::App;
use crate::ops::jobs::unknown;
use crate::parse::query::Query;
use crate::parse::query::QueryError;
use crate::protocol::path::ChannelIds;
use crate::protocol::path::JobIds;
use crate::protocol::problem::Problem;
use crate::protocol::problem::Subject;

#[derive(Debug, Serialize)]
struct View<'a> {
    id: Uuid,
    seq: u64,
    agent: &'a str,
    username: &'a str,
    message: &'a str,
    state: &'static str,
    attempt: u32,
    attempts_max: u32,
    created_at: u64,
    /// The time of the next attempt. Present only while the job waits.
    #[serde(skip_serializing_if = "Option::is_none")]
    next_attempt_at: Option<u64>,
    /// The node that runs the job. Present only during an attempt.
    #[serde(skip_serializing_if = "Option::is_none")]
    node: Option<u64>,
    /// The seq of the agent's reply or of the failure notice.
    #[serde(skip_serializing_if = "Option::is_none")]
    reply_seq: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    last_error: Option<&'a str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    last_error_detail: Option<&'a str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    lease_expires_at: Option<u64>,
    /// Present only after the agent has asked to wait.
    #[serde(skip_serializing_if = "Option::is_none")]
    waits_for: Option<&'static str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    question: Option<QuestionView>,
    #[serde(skip_serializing_if = "Option::is_none")]
    usage: Option<UsageView>,
}

#[derive(Debug, Serialize)]
struct QuestionView {
    id: Uuid,
    seq: u64,
}

#[derive(Debug, Serialize)]
struct UsageView {
    input_tokens: u64,
    output_tokens: u64,
}

pub async fn list(
    State(app): State<Arc<App>>,
    Extension(caller): Extension<Caller>,
    ids: ChannelIds,
    RawQuery(query): RawQuery,
) -> Result<Response, Problem> {
    let page = PageQuery::parse(query.as_deref())?;
    let query = Query::parse(query.as_deref())?;
    let state = query.text("state")?.map(kind).transpose()?;
    let channel = ops::channel(&app, ids.server, ids.channel).await?;
    let found = app
        .node
        .jobs(&channel, state, page.consistency, page.after, page.limit);
    let mut found = found
        .await
        .map_err(|error| Problem::of_read(error, Subject::Channel))?;
    hide_details(&app, &caller, &channel, &mut found.items);
    let ChannelIds { server, channel } = ids;
    let path = format!("/api/servers/{server}/channels/{channel}/jobs");
    Ok(
        page.respond(&path, &found, view, |next| match query.text("state") {
            Ok(Some(state)) => format!("{next}&state={state}"),
            _ => next,
        }),
    )
}

pub async fn show(
    State(app): State<Arc<App>>,
    Extension(caller): Extension<Caller>,
    ids: JobIds,
    RawQuery(query): RawQuery,
) -> Result<Response, Problem> {
    let consistency = Query::parse(query.as_deref())?.consistency()?;
    let channel = ops::channel(&app, ids.server, ids.channel).await?;
    let found = app.node.job(&channel, ids.job, consistency).await;
    match found.map_err(|error| Problem::of_read(error, Subject::Channel))? {
        Some(mut job) => {
            hide_details(&app, &caller, &channel, std::slice::from_mut(&mut job));
            Ok(json_of(&view(&job)))
        }
        None => Err(unknown()),
    }
}

pub async fn cancel(
    State(app): State<Arc<App>>,
    Extension(caller): Extension<Caller>,
    Extension(scope): Extension<Scope>,
    ids: JobIds,
) -> Result<StatusCode, Problem> {
    let channel = ops::channel(&app, ids.server, ids.channel).await?;
    ops::jobs::cancel(&app, &caller, scope, &channel, ids.job).await?;
    Ok(StatusCode::NO_CONTENT)
}

/// Removes the details of failures, unless the caller has `work` or `manage`.
fn hide_details(app: &App, caller: &Caller, channel: &Channel, jobs: &mut [Job]) {
    let scopes = [Scope::Server(channel.server), channel.object().scope()];
    let has = |right| {
        scopes
            .iter()
            .any(|it| caller.check(&app.access, right, *it).is_ok())
    };
    if !has(Right::Work) && !has(Right::Manage) && !caller.is_anonymous_manager(&app.access) {
        for work in jobs.iter_mut().filter_map(|job| job.work.as_mut()) {
            work.fields.error_detail = None;
        }
    }
}

fn view(job: &Job) -> View<'_> {
    let work = job.work.as_deref();
    let question = work
        .and_then(|it| it.question)
        .filter(|_| !job.state.is_over());
    let (mut next_attempt_at, mut running_on, mut lease_expires_at, mut waits_for) =
        (None, None, None, None);
    let mut reply_seq = work.and_then(|it| it.answer);
    match job.state {
        JobState::Pending | JobState::Cancelled => {}
        JobState::Running { node, .. } => running_on = Some(node),
        JobState::Waiting { until_ms } => next_attempt_at = Some(until_ms),
        JobState::Leased { until_ms } => lease_expires_at = Some(until_ms),
        JobState::Paused { .. } if work.is_some_and(|it| it.input.is_some()) => {
            next_attempt_at = Some(job.due_ms)
        }
        JobState::Paused { .. } => {
            next_attempt_at = Some(job.due_ms);
            waits_for = Some(if question.is_some() { "reply" } else { "time" });
        }
        JobState::Done { reply } | JobState::Failed { reply } => reply_seq = Some(reply),
    }
    View {
        id: job.id,
        seq: job.seq,
        agent: job.agent.as_str(),
        username: &job.username,
        message: &job.command,
        state: name(job.state.kind()),
        // Hide the extra attempt that only posts the failure notice and does not call the agent.
        attempt: job.attempt.min(job.attempts_max),
        attempts_max: job.attempts_max,
        created_at: job.created_ms,
        next_attempt_at,
        node: running_on,
        reply_seq,
        last_error: job.last_error.as_deref(),
        last_error_detail: work.and_then(|it| it.fields.error_detail.as_deref()),
        lease_expires_at,
        waits_for,
        question: question.map(|it| QuestionView {
            id: Uuid::from_bytes(it.id),
            seq: it.seq,
        }),
        usage: work.and_then(|it| it.usage).map(|it| UsageView {
            input_tokens: it.input_tokens,
            output_tokens: it.output_tokens,
        }),
    }
}

fn name(kind: JobKind) -> &'static str {
    match kind {
        JobKind::Pending => "pending",
        JobKind::Running => "running",
        JobKind::Waiting => "waiting",
        JobKind::Done => "done",
        JobKind::Failed => "failed",
        JobKind::Cancelled => "cancelled",
    }
}

fn kind(text: &str) -> Result<JobKind, QueryError> {
    let all = [
        JobKind::Pending,
        JobKind::Running,
        JobKind::Waiting,
        JobKind::Done,
        JobKind::Failed,
        JobKind::Cancelled,
    ];
    let found = all.into_iter().find(|kind| name(*kind) == text);
    found.ok_or(QueryError::Invalid {
        name: "state",
        expected: "pending, running, waiting, done, failed or cancelled".to_owned(),
    })
}

#[cfg(test)]
mod tests {
    use accord_raft::names::AgentName;

    use super::*;

    #[test]
    fn golden() {
        let job = Job {
            id: Uuid::from_u128(7),
            seq: 3,
            agent: AgentName::parse("ask").unwrap(),
            username: "ann".to_owned(),
            command: "/ask why".to_owned(),
            state: JobState::Waiting { until_ms: 9 },
            attempt: 2,
            attempts_max: 8,
            due_ms: 9,
            created_ms: 5,
            last_error: Some("refused".to_owned()),
            work: None,
        };
        let json = |job: &Job| serde_json::to_string(&view(job)).unwrap();
        let begin = "{\"id\":\"00000000-0000-0000-0000-000000000007\",\"seq\":3,\"agent\":\"ask\",\
                     \"username\":\"ann\",\"message\":\"/ask why\",";
        assert_eq!(
            json(&job),
            format!(
                "{begin}\"state\":\"waiting\",\"attempt\":2,\"attempts_max\":8,\"created_at\":5,\
                 \"next_attempt_at\":9,\"last_error\":\"refused\"}}"
            )
        );
        let done = Job {
            state: JobState::Done { reply: 4 },
            last_error: None,
            ..job
        };
        let beyond = Job {
            attempt: 9,
            ..done.clone()
        };
        assert!(json(&beyond).contains("\"attempt\":8,\"attempts_max\":8"));
        assert_eq!(
            json(&done),
            format!(
                "{begin}\"state\":\"done\",\"attempt\":2,\"attempts_max\":8,\"created_at\":5,\
                 \"reply_seq\":4}}"
            )
        );
    }

    #[test]
    fn states_are_told_by_their_names() {
        for text in [
            "pending",
            "running",
            "waiting",
            "done",
            "failed",
            "cancelled",
        ] {
            assert_eq!(name(kind(text).unwrap()), text);
        }
        assert!(kind("Pending").is_err() && kind("").is_err());
    }
}
