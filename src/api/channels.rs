//! `/api/servers/{server}/channels`: lists and creates channels.

use std::sync::Arc;

use accord_raft::Channel;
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
use crate::protocol::path::ServerId;
use crate::protocol::problem::Problem;
use crate::protocol::problem::Subject;

#[derive(Debug, Deserialize)]
pub struct Create {
    name: String,
}

#[derive(Debug, Serialize)]
struct ChannelView<'a> {
    id: Uuid,
    name: &'a str,
    server_id: Uuid,
}

pub async fn list(
    State(app): State<Arc<App>>,
    Extension(VisibleIds(listed)): Extension<VisibleIds>,
    ServerId(server): ServerId,
    RawQuery(query): RawQuery,
) -> Result<Response, Problem> {
    let query = PageQuery::parse(query.as_deref())?;
    let responses = app.responses.clone();
    let read = move |after, limit, consistency| {
        let (app, listed) = (app.clone(), listed.clone());
        async move {
            match listed {
                None => app.node.channels(server, consistency, after, limit).await,
                Some(ids) => app.node.channels_among(server, &ids, after, limit).await,
            }
        }
    };
    let write = |out: &mut Vec<u8>, channel: &Channel| write_json(out, &view(channel));
    let path = format!("/api/servers/{server}/channels");
    let list = query.read(&path, &responses, write, read).await;
    list.map_err(|error| Problem::of_read(error, Subject::Server))
}

pub async fn create(
    State(app): State<Arc<App>>,
    ServerId(server): ServerId,
    headers: HeaderMap,
    Json(create): Json<Create>,
) -> Result<Response, Problem> {
    let key = extract::idempotency_key(&headers)?;
    let channel = ops::create::channel(&app, server, &create.name, key).await?;
    let view = view(&channel);
    Ok((Extension(ActionDetails::Id(view.id)), json_of(&view)).into_response())
}

fn view(channel: &Channel) -> ChannelView<'_> {
    ChannelView {
        id: Uuid::from_bytes(channel.id),
        name: &channel.name,
        server_id: Uuid::from_bytes(channel.server),
    }
}
