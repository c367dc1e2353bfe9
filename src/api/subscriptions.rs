//! `/api/subscriptions` and `/api/servers/{server}/subscriptions` (docs/build/subscriptions.md).

use std::sync::Arc;

use accord_raft::BatchAction;
use accord_raft::FailingBatch;
use accord_raft::Lag;
use accord_raft::Subscription;
use accord_raft::machine::directory::subscriptions::EventTypes;
use axum::Extension;
use axum::extract::FromRequestParts;
use axum::extract::RawQuery;
use axum::extract::State;
use axum::http::StatusCode;
use axum::http::request::Parts;
use axum::response::Response;
use serde::Deserialize;
use serde::Serialize;
use uuid::Uuid;

use super::extract::EmptyOrJson;
use super::extract::Json;
use super::json_of;
use super::shares;
use crate::access::Caller;
use crate::access::rights::Scope;
use crate::delivery::batches;
use crate::net::stall::Client;
use crate::ops::app::App;
use crate::ops::subscriptions;
use crate::ops::subscriptions::Definition;
use crate::ops::subscriptions::Named;
use crate::ops::subscriptions::PullRequest;
use crate::ops::subscriptions::TYPE_NAMES;
use crate::parse::query::Query;
use crate::protocol::path;
use crate::protocol::path::NameInPath;
use crate::protocol::problem::Problem;
use crate::protocol::problem::Subject;

/// A response above this size is encoded on a blocking thread, where it delays no other task.
const LARGE_BYTES: usize = 256 << 10;

#[derive(Debug, Serialize)]
struct SubscriptionView<'a> {
    name: &'a str,
    scope: &'static str,
    #[serde(skip_serializing_if = "Option::is_none")]
    server: Option<Uuid>,
    from: &'static str,
    #[serde(skip_serializing_if = "Option::is_none")]
    types: Option<Vec<&'static str>>,
    direct: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    endpoint: Option<&'a str>,
    created_at: u64,
    #[serde(flatten)]
    lag: Option<LagView>,
}

#[derive(Debug, Serialize)]
struct LagView {
    channels_behind: usize,
    oldest_pending_ms: u64,
    complete: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    last_error: Option<String>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    failing: Vec<FailingView>,
}

#[derive(Debug, Serialize)]
struct FailingView {
    server: Uuid,
    channel: Uuid,
    after: String,
    pos: String,
    events: usize,
    attempts: u32,
    receipt: String,
}

#[derive(Debug, Deserialize)]
pub struct Ack {
    receipts: Vec<String>,
}

#[derive(Debug, Deserialize)]
pub struct Nack {
    receipts: Vec<String>,
    delay_ms: Option<u32>,
}

#[derive(Debug, Deserialize)]
pub struct Extend {
    receipts: Vec<String>,
    lease_ms: Option<u64>,
}

impl<S: Send + Sync> FromRequestParts<S> for Named {
    type Rejection = Problem;

    async fn from_request_parts(parts: &mut Parts, state: &S) -> Result<Self, Problem> {
        Ok(Named {
            scope: path::scope(parts).await?,
            name: NameInPath::from_request_parts(parts, state).await?.0,
        })
    }
}

pub async fn list(
    State(app): State<Arc<App>>,
    Extension(scope): Extension<Scope>,
) -> Result<Response, Problem> {
    let all = subscriptions::list(&app, scope).await?;
    Ok(json_of(&views_with_lag(&app, &all).await?))
}

pub async fn show(State(app): State<Arc<App>>, named: Named) -> Result<Response, Problem> {
    let found = [subscriptions::find_current(&app, &named).await?];
    Ok(json_of(&views_with_lag(&app, &found).await?.first()))
}

pub async fn define(
    State(app): State<Arc<App>>,
    Extension(caller): Extension<Caller>,
    named: Named,
    RawQuery(query): RawQuery,
    EmptyOrJson(definition): EmptyOrJson<Definition>,
) -> Result<Response, Problem> {
    let query = Query::parse(query.as_deref())?;
    let is_setting = |name: &&str| ["from", "types", "direct", "endpoint"].contains(name);
    if let Some(name) = query.pairs().map(|(name, _)| name).find(is_setting) {
        let detail = format!("\"{name}\" belongs in the JSON body, not in the query.");
        return Err(Problem::bad_request(detail));
    }
    let subscription = subscriptions::define(&app, &caller, &named, definition).await?;
    Ok(json_of(&view(&subscription)))
}

pub async fn delete(State(app): State<Arc<App>>, named: Named) -> Result<StatusCode, Problem> {
    subscriptions::delete(&app, &named).await?;
    Ok(StatusCode::NO_CONTENT)
}

pub async fn pull(
    State(app): State<Arc<App>>,
    Extension(caller): Extension<Caller>,
    Extension(client): Extension<Arc<Client>>,
    named: Named,
    EmptyOrJson(request): EmptyOrJson<PullRequest>,
) -> Result<Response, Problem> {
    // A worker that has gone must not take the next batch.
    let _listening = client.abort_on_half_close();
    let mut memory = app.node.responses().permit(caller.share(named.scope));
    let pulled = Box::pin(subscriptions::pull(
        &app,
        &caller,
        &named,
        request,
        &mut memory,
    ))
    .await?;
    // The leases have begun, so the response cannot be refused. It only counts against its share.
    let bytes: usize = pulled.iter().map(batches::estimated_size).sum();
    memory.force_resize(2 * bytes);
    let encode = move || batches::pulled(&pulled, &app.hub.names);
    let body = match bytes > LARGE_BYTES {
        true => (accord_raft::blocking(encode).await).map_err(|_| Problem::stopping())?,
        false => encode(),
    };
    Ok(shares::counted_json(body.into(), memory))
}

pub async fn ack(
    State(app): State<Arc<App>>,
    named: Named,
    Json(body): Json<Ack>,
) -> Result<StatusCode, Problem> {
    subscriptions::acknowledge(&app, &named, body.receipts).await?;
    Ok(StatusCode::NO_CONTENT)
}

pub async fn nack(
    State(app): State<Arc<App>>,
    named: Named,
    Json(body): Json<Nack>,
) -> Result<StatusCode, Problem> {
    subscriptions::give_back(&app, &named, &body.receipts, body.delay_ms).await?;
    Ok(StatusCode::NO_CONTENT)
}

pub async fn extend(
    State(app): State<Arc<App>>,
    named: Named,
    Json(Extend { receipts, lease_ms }): Json<Extend>,
) -> Result<StatusCode, Problem> {
    subscriptions::act(&app, &named, receipts, BatchAction::Extend { lease_ms }).await?;
    Ok(StatusCode::NO_CONTENT)
}

pub async fn isolate(
    State(app): State<Arc<App>>,
    named: Named,
    Json(body): Json<Ack>,
) -> Result<StatusCode, Problem> {
    subscriptions::act(&app, &named, body.receipts, BatchAction::Isolate).await?;
    Ok(StatusCode::NO_CONTENT)
}

/// Acknowledges batches that nobody has handled. Unlike [`ack`], its route is audited.
pub async fn skip(
    State(app): State<Arc<App>>,
    named: Named,
    Json(body): Json<Ack>,
) -> Result<StatusCode, Problem> {
    subscriptions::skip(&app, &named, body.receipts).await?;
    Ok(StatusCode::NO_CONTENT)
}

async fn views_with_lag<'a>(
    app: &App,
    all: &'a [Subscription],
) -> Result<Vec<SubscriptionView<'a>>, Problem> {
    let lags = app.node.lag(all).await;
    let lags = lags.map_err(|error| Problem::of_read(error, Subject::Server))?;
    let with_lag = |(subscription, lag): (&'a Subscription, Lag)| {
        let endpoint = subscription.selection.endpoint.as_ref();
        let missing =
            endpoint.filter(|name| app.endpoints.find(name, subscription.server).is_none());
        let missing =
            missing.map(|_| "cluster.toml no longer has the endpoint for this scope".to_owned());
        let lag = LagView {
            channels_behind: lag.channels,
            oldest_pending_ms: (lag.since_ms).map_or(0, |it| app.node.now_ms().saturating_sub(it)),
            complete: lag.is_complete,
            last_error: missing.or(lag.last_error),
            failing: lag
                .failing
                .iter()
                .map(|it| failing_view(subscription, it))
                .collect(),
        };
        SubscriptionView {
            lag: Some(lag),
            ..view(subscription)
        }
    };
    Ok(all.iter().zip(lags).map(with_lag).collect())
}

fn failing_view(subscription: &Subscription, failing: &FailingBatch) -> FailingView {
    let batch = &failing.batch;
    FailingView {
        server: Uuid::from_bytes(failing.server),
        channel: Uuid::from_bytes(batch.channel),
        after: batch.after.to_string(),
        pos: batch.receipt.pos().to_string(),
        events: batch.events,
        attempts: failing.attempts,
        receipt: batch.receipt.text(&subscription.id),
    }
}

fn view(subscription: &Subscription) -> SubscriptionView<'_> {
    let selection = &subscription.selection;
    let selected = TYPE_NAMES.iter().filter(|(_, it)| selection.types.has(*it));
    SubscriptionView {
        name: &subscription.name,
        scope: subscriptions::scope_name(subscription.server),
        server: subscription.server.map(Uuid::from_bytes),
        from: if subscription.has_history {
            "start"
        } else {
            "now"
        },
        types: (selection.types != EventTypes::ALL)
            .then(|| selected.map(|(name, _)| *name).collect()),
        direct: selection.has_direct,
        endpoint: selection.endpoint.as_deref(),
        created_at: subscription.created_ms,
        lag: None,
    }
}
