//! `/api/me/blocks`: lists, sets and lifts a user's blocks.

use std::sync::Arc;

use axum::Extension;
use axum::extract::State;
use axum::http::StatusCode;
use axum::http::Uri;
use axum::response::Response;

use super::user_list::UserPage;
use super::user_list::UserView;
use crate::access::Caller;
use crate::ops::app::App;
use crate::ops::blocks;
use crate::parse::query::Query;
use crate::protocol::path::User;
use crate::protocol::problem::Problem;
use crate::protocol::problem::Subject;

pub async fn list(
    State(app): State<Arc<App>>,
    Extension(caller): Extension<Caller>,
    uri: Uri,
) -> Result<Response, Problem> {
    let query = Query::parse(uri.query())?;
    let page = UserPage::parse(&query, &uri)?;
    let own = blocks::owner(&app, &caller).await?;
    let users = app
        .node
        .blocks(own.as_str(), page.consistency, page.after, page.wanted());
    let users = users.await;
    let users = users.map_err(|error| Problem::of_read(error, Subject::Server))?;
    let names: Vec<_> = users.iter().map(String::as_str).collect();
    page.respond(&app, &names, |_| Ok(Some(UserView::default())))
}

pub async fn block(
    State(app): State<Arc<App>>,
    Extension(caller): Extension<Caller>,
    User(user): User,
) -> Result<StatusCode, Problem> {
    blocks::set(&app, &blocks::owner(&app, &caller).await?, &user, true).await?;
    Ok(StatusCode::NO_CONTENT)
}

pub async fn unblock(
    State(app): State<Arc<App>>,
    Extension(caller): Extension<Caller>,
    User(user): User,
) -> Result<StatusCode, Problem> {
    blocks::set(&app, &blocks::owner(&app, &caller).await?, &user, false).await?;
    Ok(StatusCode::NO_CONTENT)
}
