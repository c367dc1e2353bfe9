//! `…/grants` and `…/bans`: manages grants and bans for the cluster, a server or a channel.

use std::sync::Arc;

use accord_raft::Consistency;
use accord_raft::machine::directory::members::Relation;
use accord_raft::machine::directory::rules::List;
use accord_raft::names::Username;
use axum::Extension;
use axum::extract::State;
use axum::http::StatusCode;
use axum::http::Uri;
use axum::response::Response;
use percent_encoding::NON_ALPHANUMERIC;
use percent_encoding::utf8_percent_encode;
use serde::Deserialize;
use serde::Serialize;

use super::extract::Json;
use super::json_of;
use super::link_next;
use super::paging::ITEMS_MAX;
use crate::access::Caller;
use crate::access::audit::ActionDetails;
use crate::access::rights::Scope;
use crate::config::rights::Right;
use crate::config::rights::Rights;
use crate::ops;
use crate::ops::app::App;
use crate::parse::query::Query;
use crate::protocol::path::User;
use crate::protocol::problem::Problem;
use crate::protocol::problem::Subject;

#[derive(Debug, Deserialize)]
pub struct GrantRequest {
    allow: Vec<Right>,
}

#[derive(Debug, Serialize)]
struct View<'a> {
    username: &'a str,
    #[serde(skip_serializing_if = "Option::is_none")]
    display_name: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    allow: Option<Vec<Right>>,
    /// Set only for a member.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    banned: bool,
}

pub async fn grants(
    State(app): State<Arc<App>>,
    Extension(scope): Extension<Scope>,
    uri: Uri,
) -> Result<Response, Problem> {
    page(&app, List::Grants, scope, &uri).await
}

pub async fn bans(
    State(app): State<Arc<App>>,
    Extension(scope): Extension<Scope>,
    uri: Uri,
) -> Result<Response, Problem> {
    page(&app, List::Bans, scope, &uri).await
}

pub async fn grant(
    State(app): State<Arc<App>>,
    Extension(scope): Extension<Scope>,
    User(user): User,
    Json(granted): Json<GrantRequest>,
) -> (Extension<ActionDetails>, Result<StatusCode, Problem>) {
    let rights = Rights::from_iter(granted.allow);
    let changed = ops::rules::grant(&app, &user, scope, rights).await;
    (
        Extension(ActionDetails::Allow(rights.named())),
        changed.map(no_content),
    )
}

pub async fn revoke(
    State(app): State<Arc<App>>,
    Extension(scope): Extension<Scope>,
    User(user): User,
) -> Result<StatusCode, Problem> {
    ops::rules::grant(&app, &user, scope, Rights::default())
        .await
        .map(no_content)
}

pub async fn ban(
    State(app): State<Arc<App>>,
    Extension(caller): Extension<Caller>,
    Extension(scope): Extension<Scope>,
    User(user): User,
    uri: Uri,
) -> Result<StatusCode, Problem> {
    let allows_import = Query::parse(uri.query())?.flag("allow_import", false)?;
    ops::rules::ban(&app, &caller, &user, scope, true).await?;
    if allows_import {
        ops::rules::allow_import(&app, &user, scope).await?;
    }
    Ok(StatusCode::NO_CONTENT)
}

pub async fn lift_ban(
    State(app): State<Arc<App>>,
    Extension(caller): Extension<Caller>,
    Extension(scope): Extension<Scope>,
    User(user): User,
) -> Result<StatusCode, Problem> {
    ops::rules::ban(&app, &caller, &user, scope, false)
        .await
        .map(no_content)
}

fn no_content((): ()) -> StatusCode {
    StatusCode::NO_CONTENT
}

/// Responds with a page of grants, bans or members.
pub(super) async fn page(
    app: &App,
    list: List,
    scope: Scope,
    uri: &Uri,
) -> Result<Response, Problem> {
    let query = Query::parse(uri.query())?;
    let limit = query.number("limit", 1..=ITEMS_MAX)?.unwrap_or(ITEMS_MAX);
    let (after, consistency) = (
        query.text("cursor")?.unwrap_or_default(),
        query.consistency()?,
    );
    ops::rules::require_scope(app, scope).await?;
    let users = app
        .node
        .listed(list, scope, consistency, after, limit + 1)
        .await;
    let of_read = |error| Problem::of_read(error, Subject::Server);
    let users = users.map_err(of_read)?;
    let views = users.iter().take(limit).map(|(username, value)| {
        let relation = match (list, scope) {
            (List::Members, Scope::Channel(server, channel)) => app
                .node
                .relation(&Username::parse_subject(username)?, (server, channel))
                .map_err(of_read)?,
            _ => Relation::default(),
        };
        let rights = if list == List::Grants {
            *value
        } else {
            relation.rights
        };
        Ok(View {
            username,
            display_name: app.hub.names.of(username),
            allow: (rights != 0).then(|| Rights(rights).named()),
            banned: relation.is_banned,
        })
    });
    let mut response = json_of(&views.collect::<Result<Vec<_>, Problem>>()?);
    if users.len() > limit {
        let cursor = utf8_percent_encode(&users[limit - 1].0, NON_ALPHANUMERIC);
        let stale = if consistency == Consistency::Stale {
            "&consistency=stale"
        } else {
            ""
        };
        let named = query
            .text("username")?
            .map(|name| format!("&username={}", utf8_percent_encode(name, NON_ALPHANUMERIC)));
        link_next(
            &mut response,
            uri.path(),
            &format!(
                "cursor={cursor}&limit={limit}{stale}{}",
                named.unwrap_or_default()
            ),
        );
    }
    Ok(response)
}
