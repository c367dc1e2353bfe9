//! The routes of a channel's state and signals: `…/state` and `…/signal`.

use std::sync::Arc;

use accord_raft::machine::channel::STATE_KEY_BYTES_MAX;
use axum::Extension;
use axum::extract::{RawQuery, State};
use axum::http::{HeaderMap, StatusCode};
use axum::response::Response;

use super::changes::HoldsMessage;
use super::extract::{self, Json};
use super::reads::Reading;
use super::shares;
use super::{add_position, json, restrictions};
use crate::access::Caller;
use crate::access::rights::Scope;
use crate::json::{write_text, write_values};
use crate::ops::app::App;
use crate::ops::change::Actor;
use crate::ops::{self, post};
use crate::parse::fields::SignalFields;
use crate::parse::query::{Query, QueryError};
use crate::parse::transaction::TransactionFields;
use crate::protocol::era;
use crate::protocol::path::ChannelIds;
use crate::protocol::problem::{Problem, RetryAdvice};

pub async fn show(State(app): State<Arc<App>>, reading: Reading) -> Result<Response, Problem> {
    let prefix = reading.query.text("prefix")?.unwrap_or_default().to_owned();
    if prefix.len() > STATE_KEY_BYTES_MAX {
        let (name, expected) = ("prefix", format!("at most {STATE_KEY_BYTES_MAX} bytes"));
        return Err(QueryError::Invalid { name, expected }.into());
    }
    ops::state::require_level(&app).await?;
    let at = Default::default();
    let (found, memory) = reading
        .run(&app, accord_raft::Query::State { prefix, at })
        .await?;
    let (pos, mut out) = (found.extent.pos, Vec::new());
    write_text(&mut out, format_args!(r#"{{"pos":"{pos}","values":"#));
    write_values(&mut out, found.snapshot().map_or(&[], |it| &it.entries));
    out.push(b'}');
    let mut response = json(out);
    shares::keep(&mut response, memory);
    reading.add_headers(&mut response, pos);
    Ok(response)
}

pub async fn transact(
    State(app): State<Arc<App>>,
    Extension(caller): Extension<Caller>,
    Extension(scope): Extension<Scope>,
    ids: ChannelIds,
    headers: HeaderMap,
    RawQuery(query): RawQuery,
    Json(fields): Json<TransactionFields>,
) -> Result<Response, Problem> {
    let query = Query::parse(query.as_deref())?;
    let named = fields.username().or(query.text("username")?);
    let username = post::optional_author(&app, &caller, scope, named).await?;
    post::charge(&app, &caller)?;
    for name in fields.ignored() {
        restrictions::report_ignored(&name);
    }
    let request = fields.into_request().map_err(Problem::bad_request)?;
    let key = extract::idempotency_key(&headers)?;
    let channel = ops::channel(&app, ids.server, ids.channel).await?;
    let era = era::check(&app.node, &channel, query.text("era")?)?;
    ops::state::require_level(&app).await?;
    let actor = Actor {
        caller: &caller,
        scope,
        username: username.as_ref(),
    };
    let advice = key.map_or(RetryAdvice::NotIdempotent, |_| {
        RetryAdvice::Keyed("Idempotency-Key")
    });
    let pending = ops::state::submit(&app, &channel, actor, (key, advice), request)?;
    let committed = pending.await?;
    let mut out = vec![b'{'];
    committed.write_fields(&app, &mut out);
    out.push(b'}');
    let mut response = json(out);
    add_position(&mut response, era, committed.result.pos);
    if committed
        .position
        .as_ref()
        .is_some_and(|it| it.stored.is_some())
    {
        response.extensions_mut().insert(HoldsMessage);
    }
    Ok(response)
}

/// The route's guard has charged the rate limit of signals.
pub async fn signal(
    State(app): State<Arc<App>>,
    Extension(caller): Extension<Caller>,
    Extension(scope): Extension<Scope>,
    ids: ChannelIds,
    RawQuery(query): RawQuery,
    Json(fields): Json<SignalFields>,
) -> Result<StatusCode, Problem> {
    let query = Query::parse(query.as_deref())?;
    let named = fields.username.as_deref().or(query.text("username")?);
    let username = post::optional_author(&app, &caller, scope, named).await?;
    let actor = Actor {
        caller: &caller,
        scope,
        username: username.as_ref(),
    };
    let (username, data) = (
        actor.required_name()?,
        fields.data().map_err(Problem::bad_request)?,
    );
    let channel = ops::channel(&app, ids.server, ids.channel).await?;
    ops::state::require_level(&app).await?;
    ops::signal::send(&app, &channel, username, None, &data)?;
    Ok(StatusCode::NO_CONTENT)
}
