//! The routes for the members of a server, and for its invitations.

use std::sync::Arc;

use accord_raft::machine::directory::invites::Invite;
use accord_raft::machine::directory::rules::List;
use axum::Extension;
use axum::extract::RawQuery;
use axum::extract::State;
use axum::http::StatusCode;
use axum::http::Uri;
use axum::response::IntoResponse as _;
use axum::response::Response;
use serde::Deserialize;
use serde::Serialize;
use uuid::Uuid;

use super::extract::Json;
use super::extract::OptionalJson;
use super::json_of;
use super::members::NewMember;
use crate::access::Caller;
use crate::access::audit::ActionDetails;
use crate::access::rights::Scope;
use crate::config::rights::Right;
use crate::config::rights::Rights;
use crate::ops;
use crate::ops::app::App;
use crate::ops::invites::Limits;
use crate::parse::query::Query;
use crate::protocol::path::InviteId;
use crate::protocol::path::ServerId;
use crate::protocol::path::User;
use crate::protocol::problem::Problem;
use crate::protocol::problem::Subject;

#[derive(Deserialize)]
pub struct Acceptance {
    code: String,
}

#[derive(Serialize)]
struct InviteView<'a> {
    id: Uuid,
    #[serde(skip_serializing_if = "Option::is_none")]
    code: Option<&'a str>,
    created_at: u64,
    #[serde(skip_serializing_if = "Option::is_none")]
    created_by: Option<&'a str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    expires_at: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    uses_max: Option<u32>,
    uses: u32,
}

pub async fn list(
    State(app): State<Arc<App>>,
    Extension(caller): Extension<Caller>,
    Extension(scope): Extension<Scope>,
    uri: Uri,
) -> Result<Response, Problem> {
    ops::server_members::require_level(&app).await?;
    let page = super::rules::page(&app, List::Members, scope, &uri).await?;
    // The guard may have run before this node knew that the server is for members only.
    caller.check(&app.access, Right::Read, scope)?;
    Ok(page)
}

pub async fn add(
    State(app): State<Arc<App>>,
    ServerId(server): ServerId,
    User(user): User,
    OptionalJson(NewMember { allow }): OptionalJson<NewMember>,
) -> Result<StatusCode, Problem> {
    let allow = allow.map(Rights::from_iter);
    ops::server_members::add(&app, server.into_bytes(), &user, allow).await?;
    Ok(StatusCode::NO_CONTENT)
}

pub async fn remove(
    State(app): State<Arc<App>>,
    Extension(caller): Extension<Caller>,
    ServerId(server): ServerId,
    User(user): User,
) -> Result<StatusCode, Problem> {
    ops::server_members::remove(&app, &caller, server.into_bytes(), &user).await?;
    Ok(StatusCode::NO_CONTENT)
}

pub async fn invites(
    State(app): State<Arc<App>>,
    Extension(scope): Extension<Scope>,
    ServerId(server): ServerId,
    RawQuery(query): RawQuery,
) -> Result<Response, Problem> {
    let consistency = Query::parse(query.as_deref())?.consistency()?;
    ops::server_members::require_level(&app).await?;
    ops::rules::require_scope(&app, scope).await?;
    let invites = app.node.invites(server.into_bytes(), consistency).await;
    let mut invites = invites.map_err(|error| Problem::of_read(error, Subject::Server))?;
    invites.sort_by_key(|invite| invite.created_ms);
    let views = invites.iter().map(|invite| view(invite, None));
    Ok(json_of(&views.collect::<Vec<_>>()))
}

pub async fn create_invite(
    State(app): State<Arc<App>>,
    Extension(caller): Extension<Caller>,
    ServerId(server): ServerId,
    OptionalJson(limits): OptionalJson<Limits>,
) -> Result<Response, Problem> {
    let (invite, code) = ops::invites::create(&app, &caller, server.into_bytes(), limits).await?;
    let view = view(&invite, Some(&code));
    let details = Extension(ActionDetails::Id(view.id));
    Ok((StatusCode::CREATED, details, json_of(&view)).into_response())
}

pub async fn delete_invite(
    State(app): State<Arc<App>>,
    ServerId(server): ServerId,
    InviteId(id): InviteId,
) -> Result<StatusCode, Problem> {
    ops::invites::delete(&app, server.into_bytes(), id.into_bytes()).await?;
    Ok(StatusCode::NO_CONTENT)
}

pub async fn accept_invite(
    State(app): State<Arc<App>>,
    Extension(caller): Extension<Caller>,
    Json(Acceptance { code }): Json<Acceptance>,
) -> Result<Response, Problem> {
    let server = Uuid::from_bytes(ops::invites::accept(&app, &caller, &code).await?);
    let response = super::servers::respond(&app, server).await?;
    Ok((Extension(ActionDetails::Id(server)), response).into_response())
}

fn view<'a>(invite: &'a Invite, code: Option<&'a str>) -> InviteView<'a> {
    InviteView {
        id: Uuid::from_bytes(invite.hash.id()),
        code,
        created_at: invite.created_ms,
        created_by: invite.created_by.as_deref(),
        expires_at: invite.expires_ms,
        uses_max: invite.uses_max,
        uses: invite.uses,
    }
}
