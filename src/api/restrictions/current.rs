//! Compares a restriction that a write cannot apply with the current value, so that a client can send back what
//! it read.

use std::collections::BTreeSet;

use accord_raft::machine::directory::Object;
use accord_raft::machine::directory::rules::List;
use accord_raft::names::Username;
use accord_raft::{Consistency, ReadError, Visibility};
use axum::extract::FromRequestParts as _;
use axum::http::Method;
use axum::http::request::Parts;
use serde::Deserialize as _;
use serde_json::{Value, json};
use uuid::Uuid;

use super::Target;
use crate::access::rights::Scope;
use crate::api::objects::RetentionView;
use crate::config::rights::{Right, Rights};
use crate::ops::{self, app::App};
use crate::parse::restriction::{Misplaced, Restriction};
use crate::protocol::problem::{Problem, Subject};
use crate::protocol::{era, path};

/// Whether the write has the requested effect without applying `given`.
pub(super) async fn matches(
    app: &App,
    head: &mut Parts,
    target: Target,
    user: Option<&Username>,
    given: &Misplaced,
) -> Result<bool, Problem> {
    use Restriction as R;
    let (scope, value) = (path::scope(head).await?, &given.value);
    let visibility = || app.access.visibility(scope).map_err(read_failed);
    Ok(match (given.restriction, target) {
        _ if value.is_null() => true,
        (_, Target::Job) => given.is_neutral(),
        (R::Era, _) => is_era(app, scope, value).await?,
        // `*` requires that the target exists, and only a PUT creates its target.
        (R::IfMatch, _) => value == "*" && head.method != Method::PUT,
        (R::Username, _) if user.is_some_and(|user| value == user.as_str()) => true,
        (R::Username, Target::Relation | Target::Ban | Target::Block) => {
            value == path_user(head).await?.as_str()
        }
        (R::Scope, _) => value == id_in(scope, given.name).as_str(),
        (R::Private | R::Direct, Target::Direct) => value == true,
        (R::Private, Target::Object) => value == (visibility()? != Some(Visibility::Public)),
        (R::Direct, Target::Object) => value == (visibility()? == Some(Visibility::Direct)),
        (R::Members | R::Users, Target::Object) => are_members(app, scope, given).await?,
        (R::MembersOnly, Target::Object) => value == is_members_only(app, scope)?,
        (R::Retention, Target::Object) => *value == retention(app, scope).await?,
        (R::Banned, Target::Ban) => value == (head.method == Method::PUT),
        (R::Banned, Target::Relation) => value == rule(app, head, scope).await?.1,
        (R::Allow, Target::Ban) => *value == json!([]),
        (R::Allow, Target::Relation) if head.method == Method::DELETE => {
            let named = Vec::<Right>::deserialize(value).ok().map(Rights::from_iter);
            *value == json!([]) || named == Some(rule(app, head, scope).await?.0)
        }
        _ => given.is_neutral(),
    })
}

/// Fails with `era-changed` for another era of the channel, like the routes that take `?era=`.
async fn is_era(app: &App, scope: Scope, value: &Value) -> Result<bool, Problem> {
    let (Scope::Channel(server, channel), Some(expected)) = (scope, value.as_str()) else {
        return Ok(false);
    };
    let channel = ops::channel(app, Uuid::from_bytes(server), Uuid::from_bytes(channel)).await?;
    era::check(&app.node, &channel, Some(expected)).map(|_| true)
}

/// Returns the scope's `server` or `channel` in the form of a token's claim.
fn id_in(scope: Scope, name: &str) -> String {
    match (scope, name) {
        (Scope::Server(id) | Scope::Channel(id, _), "server")
        | (Scope::Channel(_, id), "channel") => Uuid::from_bytes(id).to_string(),
        _ => "*".to_owned(),
    }
}

async fn are_members(app: &App, scope: Scope, given: &Misplaced) -> Result<bool, Problem> {
    let (Scope::Channel(..), Ok(named)) = (scope, BTreeSet::<String>::deserialize(&given.value))
    else {
        return Ok(given.is_neutral());
    };
    let is_direct = app.access.visibility(scope) == Ok(Some(Visibility::Direct));
    if given.restriction == Restriction::Users && !is_direct {
        return Ok(named.is_empty());
    }
    let members = app.node.listed(
        List::Members,
        scope,
        Consistency::Linearizable,
        "",
        named.len() + 1,
    );
    let members = members.await.map_err(read_failed)?;
    Ok(members.len() == named.len() && members.iter().all(|(user, _)| named.contains(user)))
}

fn is_members_only(app: &App, scope: Scope) -> Result<bool, Problem> {
    match scope {
        Scope::Server(server) => app.node.is_members_only(server).map_err(read_failed),
        Scope::All | Scope::Channel(..) => Ok(false),
    }
}

async fn retention(app: &App, scope: Scope) -> Result<Value, Problem> {
    app.access.catch_up().await.map_err(read_failed)?;
    let object = Object::of(scope).ok_or_else(Problem::unknown_server)?;
    let settings = app.node.settings(object).map_err(read_failed)?;
    Ok(json!(settings.retention.map(RetentionView::from)))
}

/// Returns the granted rights of the user in the path, and whether that user is banned, in exactly this scope.
async fn rule(app: &App, head: &mut Parts, scope: Scope) -> Result<(Rights, bool), Problem> {
    let user = path_user(head).await?;
    app.access.catch_up().await.map_err(read_failed)?;
    let rules = app.node.rules(&user, scope).map_err(read_failed)?;
    let own = || rules.iter().filter(|rule| rule.scope == scope);
    let rights = own().fold(0, |rights, rule| rights | rule.rights);
    Ok((Rights(rights), own().any(|rule| rule.is_banned)))
}

async fn path_user(head: &mut Parts) -> Result<Username, Problem> {
    Ok(path::User::from_request_parts(head, &()).await?.0)
}

fn read_failed(error: ReadError) -> Problem {
    Problem::of_read(error, Subject::Channel)
}
