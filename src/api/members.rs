//! The routes for members, read marks and a user's own channels.

use std::sync::Arc;

use accord_raft::Consistency;
use accord_raft::machine::directory::members::ChannelIds as Ids;
use accord_raft::machine::directory::rules::List;
use axum::Extension;
use axum::extract::RawQuery;
use axum::extract::State;
use axum::http::StatusCode;
use axum::http::Uri;
use axum::response::Response;
use percent_encoding::NON_ALPHANUMERIC;
use percent_encoding::utf8_percent_encode;
use serde::Deserialize;

use super::extract::Json;
use super::extract::OptionalJson;
use super::json_of;
use super::link_next;
use super::paging;
use super::paging::ITEMS_MAX;
use crate::access::Caller;
use crate::access::rights::Scope;
use crate::config::rights::Right;
use crate::config::rights::Rights;
use crate::json::write_json;
use crate::ops::app::App;
use crate::ops::me::Me;
use crate::ops::members;
use crate::ops::members::Members;
use crate::parse::parse_id;
use crate::parse::query::Query;
use crate::protocol::path::ChannelIds;
use crate::protocol::path::User;
use crate::protocol::problem::Problem;
use crate::protocol::problem::Subject;

#[derive(Debug, Deserialize)]
pub struct Mark {
    seq: u64,
}

#[derive(Debug, Default, Deserialize)]
pub struct NewMember {
    pub(super) allow: Option<Vec<Right>>,
}

pub async fn list(
    State(app): State<Arc<App>>,
    Extension(scope): Extension<Scope>,
    uri: Uri,
) -> Result<Response, Problem> {
    members::require_level(&app).await?;
    super::rules::page(&app, List::Members, scope, &uri).await
}

pub async fn add(
    State(app): State<Arc<App>>,
    Extension(caller): Extension<Caller>,
    ids: ChannelIds,
    User(user): User,
    OptionalJson(NewMember { allow }): OptionalJson<NewMember>,
) -> Result<StatusCode, Problem> {
    members::require_available(&app, &caller).await?;
    let members = Members::of(&app, ids.server, ids.channel).await?;
    members
        .add(&caller, &user, allow.map(Rights::from_iter))
        .await?;
    Ok(StatusCode::NO_CONTENT)
}

pub async fn remove(
    State(app): State<Arc<App>>,
    Extension(caller): Extension<Caller>,
    ids: ChannelIds,
    User(user): User,
) -> Result<StatusCode, Problem> {
    members::require_available(&app, &caller).await?;
    let members = Members::of(&app, ids.server, ids.channel).await?;
    members.remove(&caller, &user).await?;
    Ok(StatusCode::NO_CONTENT)
}

pub async fn mark_read(
    State(app): State<Arc<App>>,
    Extension(caller): Extension<Caller>,
    Extension(scope): Extension<Scope>,
    ids: ChannelIds,
    Json(Mark { seq }): Json<Mark>,
) -> Result<StatusCode, Problem> {
    let user = members::acting_user(&app, &caller, scope).await?;
    let members = Members::of(&app, ids.server, ids.channel).await?;
    members.mark_read(caller.share(scope), &user, seq).await?;
    Ok(StatusCode::NO_CONTENT)
}

/// Handles `GET /api/me/channels?cursor=&limit=`. Without either parameter, it streams the whole list.
pub async fn my_channels(
    State(app): State<Arc<App>>,
    Extension(caller): Extension<Caller>,
    RawQuery(query): RawQuery,
) -> Result<Response, Problem> {
    let query = Query::parse(query.as_deref())?;
    let (consistency, limit) = (query.consistency()?, query.number("limit", 1..=ITEMS_MAX)?);
    let after = query.text("cursor")?.map(parse_cursor).transpose()?;
    let user = members::acting_user(&app, &caller, Scope::All).await?;
    app.access.prepare_list(consistency).await?;
    let me = Arc::new(Me { caller, user });
    let first = me.page(&app, after, limit.unwrap_or(ITEMS_MAX)).await;
    let (items, next) = first.map_err(|error| Problem::of_read(error, Subject::Server))?;
    if let (None, None, Some(next)) = (after, limit, next) {
        let memory = app.node.responses().permit(me.caller.share(Scope::All));
        let read = move |after| {
            let (app, me) = (Arc::clone(&app), Arc::clone(&me));
            async move { me.page(&app, Some(after), ITEMS_MAX).await }
        };
        let list = paging::stream(memory, items, next, write_json, read);
        return list.map_err(|error| Problem::of_read(error, Subject::Server));
    }
    let mut response = json_of(&items);
    if let Some((server, channel)) = next {
        let [server, channel] = [server, channel].map(uuid::Uuid::from_bytes);
        let mut link = format!(
            "cursor={server}.{channel}&limit={}",
            limit.unwrap_or(ITEMS_MAX)
        );
        if let Some(name) = query.text("username")? {
            link += &format!("&username={}", utf8_percent_encode(name, NON_ALPHANUMERIC));
        }
        if consistency == Consistency::Stale {
            link += "&consistency=stale";
        }
        link_next(&mut response, "/api/me/channels", &link);
    }
    Ok(response)
}

fn parse_cursor(cursor: &str) -> Result<Ids, Problem> {
    let ids = cursor
        .split_once('.')
        .and_then(|(server, channel)| parse_id(server).zip(parse_id(channel)));
    ids.map(|(server, channel)| (server.into_bytes(), channel.into_bytes()))
        .ok_or_else(|| {
            Problem::bad_request(
                "The parameter \"cursor\" must come from the Link header of a page.",
            )
        })
}
