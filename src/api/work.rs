//! `…/agents/{name}/claim`, and the actions under `…/jobs/{job}/` (docs/build/workers.md).

use std::sync::Arc;

use accord_common::part::ValidPart;
use accord_raft::AgentText;
use accord_raft::HeldJob;
use accord_raft::JobAction;
use accord_raft::Lease;
use accord_raft::machine::channel::ActFields;
use accord_raft::machine::channel::Outcome;
use accord_raft::machine::channel::Usage;
use accord_raft::machine::channel::WAIT_MS_MAX;
use axum::Extension;
use axum::extract::FromRequestParts;
use axum::extract::State;
use axum::http::StatusCode;
use axum::http::request::Parts;
use axum::response::IntoResponse as _;
use axum::response::Response;
use serde::Deserialize;
use serde_json::json;
use serde_json::value::RawValue;
use uuid::Uuid;

use super::extract;
use super::extract::EmptyOrJson;
use super::extract::Json;
use super::json_of;
use crate::access::Caller;
use crate::access::rights::Scope;
use crate::agents::steps::Steps;
use crate::net::stall::Client;
use crate::ops;
use crate::ops::app::App;
use crate::parse::fields::optional_data;
use crate::parse::fields::present;
use crate::parse::transaction::TransactionFields;
use crate::parse::unused::WithUnused;
use crate::protocol::path::JobIds;
use crate::protocol::path::NameInPath;
use crate::protocol::problem::Problem;

#[derive(Debug, Default, Deserialize)]
pub struct Claim {
    wait_ms: Option<u64>,
    lease_ms: Option<u64>,
    steps: Option<bool>,
    peek: Option<bool>,
}

#[derive(Debug, Default, Deserialize)]
pub struct Heartbeat {
    #[serde(default, deserialize_with = "present")]
    checkpoint: Option<Box<RawValue>>,
    revision: Option<u64>,
    steps: Option<Steps>,
}

#[derive(Debug, Default, Deserialize)]
pub struct Release {
    #[serde(default, deserialize_with = "present")]
    checkpoint: Option<Box<RawValue>>,
    steps: Option<Steps>,
}

#[derive(Debug, Deserialize)]
pub struct Append {
    index: u64,
    text: Option<String>,
    part: Option<Box<RawValue>>,
    restart: Option<bool>,
}

#[derive(Debug, Deserialize)]
pub struct Wait {
    #[serde(default, deserialize_with = "present")]
    checkpoint: Option<Box<RawValue>>,
    until: Option<u64>,
    for_ms: Option<u64>,
    key: Option<String>,
    steps: Option<Steps>,
    message: Option<String>,
    data: Option<Box<RawValue>>,
}

#[derive(Debug, Default, Deserialize)]
pub struct Complete {
    message: Option<String>,
    data: Option<Box<RawValue>>,
    state: Option<WithUnused<TransactionFields>>,
    usage: Option<WithUnused<UsageFields>>,
    truncated: Option<bool>,
}

/// The aliases are the names that OpenAI's API and the AI SDK use.
#[derive(Debug, Deserialize)]
struct UsageFields {
    #[serde(alias = "prompt_tokens", alias = "inputTokens")]
    input_tokens: Option<u64>,
    #[serde(alias = "completion_tokens", alias = "outputTokens")]
    output_tokens: Option<u64>,
}

#[derive(Debug, Deserialize)]
pub struct Fail {
    error: String,
    reason: Option<String>,
    retry: Option<bool>,
    retry_after_ms: Option<u64>,
    detail: Option<String>,
    steps: Option<Steps>,
}

/// The job in the path, and the header `Accord-Lease`.
pub struct Holder {
    ids: JobIds,
    lease: Option<Lease>,
}

impl<S: Send + Sync> FromRequestParts<S> for Holder {
    type Rejection = Problem;

    async fn from_request_parts(parts: &mut Parts, state: &S) -> Result<Self, Problem> {
        Ok(Holder {
            ids: JobIds::from_request_parts(parts, state).await?,
            lease: extract::single(&parts.headers, "Accord-Lease")?.and_then(Lease::parse),
        })
    }
}

impl Holder {
    async fn job(self, app: &App) -> Result<HeldJob, Problem> {
        let missing = || {
            Problem::bad_request(
                "The header Accord-Lease must hold the lease that came with the job.",
            )
        };
        let lease = self.lease.ok_or_else(missing)?;
        Box::pin(ops::work::held_job(app, self.ids, lease)).await
    }

    async fn act(
        self,
        app: &App,
        action: JobAction<'_>,
        fields: ActFields<'_>,
    ) -> Result<Response, Problem> {
        let held = self.job(app).await?;
        ops::work::act(app, &held, action, fields)
            .await
            .map(respond)
    }
}

pub async fn claim(
    State(app): State<Arc<App>>,
    Extension(caller): Extension<Caller>,
    Extension(scope): Extension<Scope>,
    Extension(client): Extension<Arc<Client>>,
    NameInPath(name): NameInPath,
    EmptyOrJson(claim): EmptyOrJson<Claim>,
) -> Result<Response, Problem> {
    // A worker that has gone must not take the next job.
    let _listening = client.abort_on_half_close();
    let wait_ms = claim.wait_ms.unwrap_or(0);
    let claimed = ops::work::claim(
        &app,
        &caller,
        (scope, &name),
        wait_ms,
        claim.lease_ms,
        claim.steps == Some(true),
        claim.peek == Some(true),
    );
    let Some((body, memory)) = Box::pin(claimed).await? else {
        return Ok(StatusCode::NO_CONTENT.into_response());
    };
    // The lease has begun, so the response cannot be refused. It only counts against its server's share.
    let memory = memory.unwrap_or_else(|| app.node.responses().permit(caller.share(scope)));
    Ok(super::shares::counted_json(body, memory))
}

pub async fn heartbeat(
    State(app): State<Arc<App>>,
    holder: Holder,
    EmptyOrJson(body): EmptyOrJson<Heartbeat>,
) -> Result<Response, Problem> {
    let checkpoint = body.checkpoint.as_deref().map(RawValue::get);
    let revision = body.revision.unwrap_or(0);
    let action = JobAction::Heartbeat {
        checkpoint,
        revision,
    };
    holder
        .act(&app, action, with_steps(body.steps.as_ref()))
        .await
}

pub async fn release(
    State(app): State<Arc<App>>,
    holder: Holder,
    EmptyOrJson(body): EmptyOrJson<Release>,
) -> Result<Response, Problem> {
    let checkpoint = body.checkpoint.as_deref().map(RawValue::get);
    let action = JobAction::Release { checkpoint };
    holder
        .act(&app, action, with_steps(body.steps.as_ref()))
        .await
}

pub async fn append(
    State(app): State<Arc<App>>,
    holder: Holder,
    Json(Append {
        index,
        text,
        part,
        restart,
    }): Json<Append>,
) -> Result<Response, Problem> {
    if text.is_none() && part.is_none() {
        return Err(Problem::bad_request(
            "An append needs the field \"text\" or \"part\".",
        ));
    }
    let text = text.as_deref().unwrap_or_default();
    let part = part.as_deref().map(ValidPart::parse).transpose()?;
    let fields = ActFields {
        part: part.as_ref().map(ValidPart::borrowed),
        restarts: restart.unwrap_or(false),
        ..ActFields::default()
    };
    let action = JobAction::Append { index, text };
    holder.act(&app, action, fields).await
}

pub async fn wait(
    State(app): State<Arc<App>>,
    holder: Holder,
    Json(body): Json<Wait>,
) -> Result<Response, Problem> {
    let data = optional_data(body.data.as_deref())?;
    let text = body.message.as_deref();
    let question = (text.is_some() || data.is_some()).then_some(AgentText {
        text: text.unwrap_or_default(),
        data: data.as_deref(),
    });
    if body.until.is_some() && body.for_ms.is_some() {
        return Err(Problem::bad_request(
            "A wait takes \"until\" or \"for_ms\", but not both.",
        ));
    }
    if question.is_none() && body.until.or(body.for_ms).is_none() {
        return Err(Problem::bad_request(
            "A wait needs the field \"until\", \"for_ms\", \"message\" or \"data\".",
        ));
    }
    if question.is_some_and(|it| it.text.trim().is_empty() && it.data.is_none()) {
        return Err(Problem::bad_request(
            "The field \"message\" must not be blank.",
        ));
    }
    // The minute allows for the worker's clock. A time in seconds would otherwise end the wait at once.
    let is_wrong = |until| {
        until > app.node.now_ms() + WAIT_MS_MAX + 60_000
            || (1_000_000_000..10_000_000_000).contains(&until)
    };
    if body.until.is_some_and(is_wrong) {
        return Err(Problem::bad_request(
            "The field \"until\" must be a time in Unix milliseconds, at most 30 days ahead.",
        ));
    }
    let action = JobAction::Wait {
        checkpoint: body.checkpoint.as_deref().map(RawValue::get),
        until_ms: body.until,
        for_ms: ops::agents::within("for_ms", body.for_ms, 0..=WAIT_MS_MAX)?,
        question,
    };
    let fields = ActFields {
        key: body.key.as_deref(),
        ..with_steps(body.steps.as_ref())
    };
    holder.act(&app, action, fields).await
}

pub async fn complete(
    State(app): State<Arc<App>>,
    holder: Holder,
    EmptyOrJson(body): EmptyOrJson<Complete>,
) -> Result<Response, Problem> {
    let data = optional_data(body.data.as_deref())?;
    let transaction = body
        .state
        .map(TransactionFields::parse_in_reply)
        .transpose();
    let transaction = transaction.map_err(Problem::bad_request)?.flatten();
    let action = JobAction::Complete {
        text: body.message.as_deref(),
        data: data.as_deref(),
        transaction: transaction.as_ref(),
        usage: body.usage.map(|WithUnused(usage, _)| Usage {
            input_tokens: usage.input_tokens.unwrap_or(0),
            output_tokens: usage.output_tokens.unwrap_or(0),
        }),
    };
    let fields = ActFields {
        is_truncated: body.truncated.unwrap_or(false),
        ..ActFields::default()
    };
    holder.act(&app, action, fields).await
}

pub async fn fail(
    State(app): State<Arc<App>>,
    holder: Holder,
    Json(body): Json<Fail>,
) -> Result<Response, Problem> {
    let held = holder.job(&app).await?;
    let fields = ActFields {
        detail: body.detail.as_deref(),
        ..with_steps(body.steps.as_ref())
    };
    let failure = ops::work::failure(body.error, body.reason.as_deref(), body.retry)?;
    let failed = ops::work::fail(&app, &held, failure, body.retry_after_ms, fields);
    failed.await.map(respond)
}

fn with_steps(steps: Option<&Steps>) -> ActFields<'_> {
    let all = steps.into_iter().flatten();
    ActFields {
        steps: all
            .map(|(name, json)| (name.as_str(), json.get()))
            .collect(),
        ..ActFields::default()
    }
}

fn respond(outcome: Outcome) -> Response {
    json_of(&match outcome {
        Outcome::Held { expires_ms, .. } => json!({"expires_at": expires_ms}),
        Outcome::Waiting {
            until_ms,
            question: None,
        } => json!({"until": until_ms}),
        Outcome::Waiting {
            until_ms,
            question: Some(question),
        } => {
            json!({"until": until_ms, "question": {"id": Uuid::from_bytes(question.id), "seq": question.seq}})
        }
        Outcome::Retrying { until_ms } => json!({"next_attempt_at": until_ms}),
        Outcome::Ended { reply } => json!({"reply_seq": reply}),
    })
}
