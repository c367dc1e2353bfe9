//! `…/grants` and `…/bans`: manages grants and bans for the cluster, a server or a channel.

use std::sync::Arc;

use accord_raft::ReadError;
use accord_raft::machine::directory::rules::List;
use accord_raft::names::Username;
use axum::Extension;
use axum::extract::State;
use axum::http::StatusCode;
use axum::http::Uri;
use axum::response::Response;
use serde::Deserialize;

use super::extract::Json;
use super::user_list::UserPage;
use super::user_list::UserView;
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
    Extension(caller): Extension<Caller>,
    Extension(scope): Extension<Scope>,
    User(user): User,
    Json(granted): Json<GrantRequest>,
) -> (Extension<ActionDetails>, Result<StatusCode, Problem>) {
    let rights = Rights::from_iter(granted.allow);
    let changed = ops::rules::grant(&app, &caller, &user, scope, rights).await;
    (
        Extension(ActionDetails::Allow(rights.named())),
        changed.map(no_content),
    )
}

pub async fn revoke(
    State(app): State<Arc<App>>,
    Extension(caller): Extension<Caller>,
    Extension(scope): Extension<Scope>,
    User(user): User,
) -> Result<StatusCode, Problem> {
    ops::rules::grant(&app, &caller, &user, scope, Rights::default())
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
    let page = UserPage::parse(&query, uri)?;
    ops::rules::require_scope(app, scope).await?;
    // The members of a server are the users with a grant in it.
    let stored = match (list, scope) {
        (List::Members, Scope::Server(_)) => List::Grants,
        _ => list,
    };
    let users = app
        .node
        .listed(stored, scope, page.consistency, page.after, page.wanted());
    let users = users.await.map_err(read_failed)?;
    let names: Vec<_> = users.iter().map(|(name, _)| name.as_str()).collect();
    page.respond(app, &names, |name| view(app, list, scope, name))
}

/// Returns `None` for a user whom a removal from the server has taken off the list.
fn view(app: &App, list: List, scope: Scope, name: &str) -> Result<Option<UserView>, Problem> {
    let user = Username::parse_subject(name)?;
    let (is_listed, rights, is_banned) = match (list, scope) {
        (List::Bans, _) => (true, 0, false),
        (List::Members, Scope::Channel(server, channel)) => {
            let relation = app.node.relation(&user, (server, channel));
            let relation = relation.map_err(read_failed)?;
            let is_member = relation.member.is_some() && !relation.is_former();
            (is_member, relation.rights, relation.is_banned)
        }
        (List::Grants | List::Members, _) => {
            let rules = app.node.rules(&user, scope).map_err(read_failed)?;
            let rule = rules.iter().find(|rule| rule.scope == scope);
            let (rights, is_banned) = rule.map_or((0, false), |it| (it.rights, it.is_banned));
            (rights != 0, rights, is_banned && list == List::Members)
        }
    };
    Ok(is_listed.then(|| UserView {
        allow: (rights != 0).then(|| Rights(rights).named()),
        banned: is_banned,
    }))
}

fn read_failed(error: ReadError) -> Problem {
    Problem::of_read(error, Subject::Server)
}
