//! `/api/servers`: lists and creates servers.

use std::sync::Arc;

use accord_raft::Server;
use axum::Extension;
use axum::extract::RawQuery;
use axum::extract::State;
use axum::http::HeaderMap;
use axum::response::IntoResponse as _;
use axum::response::Response;
use serde::Deserialize;
use serde::Serialize;
use uuid::Uuid;

use super::extract;
use super::extract::Json;
use super::json_of;
use super::paging::PageQuery;
use super::paging::VisibleIds;
use crate::access::audit::ActionDetails;
use crate::delivery::encode::write_json;
use crate::ops;
use crate::ops::app::App;
use crate::protocol::problem::Problem;
use crate::protocol::problem::Subject;

#[derive(Debug, Deserialize)]
pub struct Create {
    name: String,
}

#[derive(Debug, Serialize)]
struct ServerView<'a> {
    id: Uuid,
    name: &'a str,
}

pub async fn list(
    State(app): State<Arc<App>>,
    Extension(VisibleIds(listed)): Extension<VisibleIds>,
    RawQuery(query): RawQuery,
) -> Result<Response, Problem> {
    let query = PageQuery::parse(query.as_deref())?;
    let responses = app.responses.clone();
    let read = move |after, limit, consistency| {
        let (app, listed) = (app.clone(), listed.clone());
        async move {
            match listed {
                None => app.node.servers(consistency, after, limit).await,
                Some(ids) => app.node.servers_among(&ids, after, limit).await,
            }
        }
    };
    let write = |out: &mut Vec<u8>, server: &Server| write_json(out, &view(server));
    let list = query.read("/api/servers", &responses, write, read).await;
    list.map_err(|error| Problem::of_read(error, Subject::Server))
}

pub async fn create(
    State(app): State<Arc<App>>,
    headers: HeaderMap,
    Json(create): Json<Create>,
) -> Result<Response, Problem> {
    let key = extract::idempotency_key(&headers)?;
    let server = ops::create::server(&app, &create.name, key).await?;
    let view = view(&server);
    Ok((Extension(ActionDetails::Id(view.id)), json_of(&view)).into_response())
}

fn view(server: &Server) -> ServerView<'_> {
    ServerView {
        id: Uuid::from_bytes(server.id),
        name: &server.name,
    }
}
