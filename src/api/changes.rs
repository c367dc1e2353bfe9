//! The routes that change one message: `…/messages/{seq}`, and its `reactions`, `append` and `stop`.

use std::sync::Arc;

use accord_raft::Channel;
use accord_raft::ChannelEra;
use accord_raft::Consistency;
use accord_raft::machine::Pos;
use accord_raft::names::Username;
use axum::extract::FromRequestParts;
use axum::extract::State;
use axum::http::StatusCode;
use axum::http::request::Parts;
use axum::response::IntoResponse as _;
use axum::response::Response;
use serde::Serialize;

use super::add_position;
use super::extract;
use super::extract::Json;
use super::json_of;
use super::reads;
use crate::access::Caller;
use crate::access::rights::Scope;
use crate::ops;
use crate::ops::app::App;
use crate::ops::change::Actor;
use crate::parse::fields::Action;
use crate::parse::fields::AppendFields;
use crate::parse::fields::ChangeRequest;
use crate::parse::fields::EditFields;
use crate::parse::query::Query;
use crate::protocol::era;
use crate::protocol::path::ChannelIds;
use crate::protocol::path::Reaction;
use crate::protocol::path::Seq;
use crate::protocol::problem::Problem;

/// Marks the response to a write that holds a stored message, and may therefore be far larger than its request.
#[derive(Clone, Copy)]
pub struct HoldsMessage;

/// The message that a request changes, and the client that changes it.
pub struct Target {
    channel: Arc<Channel>,
    era: ChannelEra,
    seq: u64,
    caller: Caller,
    scope: Scope,
    username: Option<Username>,
    key: Option<String>,
}

impl FromRequestParts<Arc<App>> for Target {
    type Rejection = Problem;

    async fn from_request_parts(parts: &mut Parts, app: &Arc<App>) -> Result<Target, Problem> {
        Target::read(parts, app, None).await
    }
}

/// The target of a reaction's removal, and whether a manager removes that of another user.
pub struct Unreaction(Target, bool);

impl FromRequestParts<Arc<App>> for Unreaction {
    type Rejection = Problem;

    async fn from_request_parts(parts: &mut Parts, app: &Arc<App>) -> Result<Self, Problem> {
        let caller: &Caller = parts.extensions.get().expect("the guard adds the caller");
        let scope: Scope = *parts.extensions.get().expect("the guard adds the scope");
        let other = caller.acting_as.clone().filter(|_| {
            caller.name().is_some()
                && ops::server_members::is_supported(app)
                && caller.manages(&app.access, scope)
                // A backend that may act for the user does so, with the user's idempotency keys.
                && !may_act(app, caller, scope)
        });
        let is_moderation = other.is_some();
        let lacks_both = caller.acting_as.is_some()
            && !caller.manages(&app.access, scope)
            && !caller.may_impersonate(&app.access, scope);
        let target = Target::read(parts, app, other).await.map_err(|problem| {
            match lacks_both && problem.status() == StatusCode::FORBIDDEN {
                true => {
                    problem.and("The right \"manage\" suffices to remove another user's reaction.")
                }
                false => problem,
            }
        });
        Ok(Unreaction(target?, is_moderation))
    }
}

/// Whether the caller may act under the name in `?username=`.
fn may_act(app: &App, caller: &Caller, scope: Scope) -> bool {
    let named = caller.acting_as.as_ref();
    named.is_some_and(|name| caller.check_name(&app.access, name, scope).is_ok())
}

impl Target {
    /// With `moderated`, the change concerns that user, and the caller does not act under any name.
    async fn read(
        parts: &mut Parts,
        app: &Arc<App>,
        moderated: Option<Username>,
    ) -> Result<Target, Problem> {
        let ids = ChannelIds::from_request_parts(parts, app).await?;
        let Seq(seq) = Seq::from_request_parts(parts, app).await?;
        let caller: Caller = parts
            .extensions
            .remove()
            .expect("the guard adds the caller");
        let scope = Scope::Channel(ids.server.into_bytes(), ids.channel.into_bytes());
        let query = Query::parse(parts.uri.query())?;
        let username = match moderated {
            None => {
                ops::post::optional_author(app, &caller, scope, query.text("username")?).await?
            }
            moderated => moderated,
        };
        let key = extract::idempotency_key(&parts.headers)?.map(str::to_owned);
        let channel = ops::channel(app, ids.server, ids.channel).await?;
        let era = era::check(&app.node, &channel, query.text("era")?)?;
        ops::change::require_level(app).await?;
        Ok(Target {
            channel,
            era,
            seq,
            caller,
            scope,
            username,
            key,
        })
    }

    fn actor(&self) -> Actor<'_> {
        Actor {
            caller: &self.caller,
            scope: self.scope,
            username: self.username.as_ref(),
        }
    }

    async fn change(&self, app: &App, action: Action) -> Result<Pos, Problem> {
        let request = ChangeRequest {
            seq: self.seq,
            action,
        };
        let pending = ops::change::submit(
            app,
            &self.channel,
            self.actor(),
            self.key.as_deref(),
            &request,
            None,
        )?;
        drop(request);
        Ok(pending.await.map_err(ops::change::problem_of)?.pos)
    }

    /// Makes a change that counts as a message and has no response body.
    async fn change_without_content(&self, app: &App, action: Action) -> Result<Response, Problem> {
        ops::post::charge(app, &self.caller)?;
        let pos = self.change(app, action).await?;
        Ok(self.with_position(StatusCode::NO_CONTENT.into_response(), pos))
    }

    /// Responds with the message as it is after the change at `pos`.
    async fn current_message(&self, app: &App, pos: Pos) -> Result<Response, Problem> {
        let reader = self.username.as_ref().map(Username::as_str);
        let read =
            |consistency| ops::read::message(app, &self.channel, self.seq, reader, consistency);
        let found = match read(Consistency::Stale).await {
            Ok((message, extent)) if extent.pos >= pos => Ok((message, extent)),
            // This node's replica has not applied the change yet.
            _ => read(Consistency::Linearizable).await,
        };
        let (message, _) = found.map_err(Problem::after_saved_change)?;
        let mut response = reads::json_of_message(app, &message);
        response.extensions_mut().insert(HoldsMessage);
        Ok(self.with_position(response, pos))
    }

    fn with_position(&self, mut response: Response, pos: Pos) -> Response {
        add_position(&mut response, self.era, pos);
        response
    }
}

pub async fn edit(
    State(app): State<Arc<App>>,
    target: Target,
    Json(edit): Json<EditFields>,
) -> Result<Response, Problem> {
    ops::post::charge(&app, &target.caller)?;
    let pos = target.change(&app, edit.into_action()?).await?;
    target.current_message(&app, pos).await
}

pub async fn delete(State(app): State<Arc<App>>, target: Target) -> Result<Response, Problem> {
    target.change_without_content(&app, Action::Delete).await
}

pub async fn react(
    State(app): State<Arc<App>>,
    Reaction(key): Reaction,
    target: Target,
) -> Result<Response, Problem> {
    target
        .change_without_content(&app, Action::React { key, is_on: true })
        .await
}

pub async fn unreact(
    State(app): State<Arc<App>>,
    Reaction(key): Reaction,
    Unreaction(target, is_moderation): Unreaction,
) -> Result<Response, Problem> {
    let Some(user) = target.username.as_ref().filter(|_| is_moderation) else {
        let action = Action::React { key, is_on: false };
        return target.change_without_content(&app, action).await;
    };
    ops::post::charge(&app, &target.caller)?;
    let removed =
        ops::change::remove_reaction(&app, &target.channel, target.seq, user, &key).await?;
    Ok(target.with_position(StatusCode::NO_CONTENT.into_response(), removed.pos))
}

/// The route's guard has charged the rate limit of appends.
pub async fn append(
    State(app): State<Arc<App>>,
    target: Target,
    Json(append): Json<AppendFields>,
) -> Result<Response, Problem> {
    #[derive(Serialize)]
    struct Appended {
        seq: u64,
        index: u64,
        pos: String,
    }
    let Some(action @ Action::Append { index, .. }) = append.into_action()? else {
        return Err(Problem::bad_request(
            "The JSON object is invalid: missing field `text`.",
        ));
    };
    if matches!(action, Action::Append { part: Some(_), .. }) {
        ops::work::require_steps_level(&app).await?;
    }
    let pos = target.change(&app, action).await?;
    let appended = Appended {
        seq: target.seq,
        index,
        pos: pos.to_string(),
    };
    Ok(target.with_position(json_of(&appended), pos))
}

pub async fn stop(State(app): State<Arc<App>>, target: Target) -> Result<Response, Problem> {
    ops::post::charge(&app, &target.caller)?;
    let stopped = ops::change::stop(&app, &target.channel, target.actor(), target.seq).await?;
    target.current_message(&app, stopped.pos).await
}
