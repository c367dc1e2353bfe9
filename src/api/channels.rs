//! `/api/servers/{server}/channels`: lists, creates, shows and updates channels.

use std::sync::Arc;

use accord_raft::Channel;
use accord_raft::machine::directory::Object;
use accord_raft::machine::directory::settings::Settings;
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
use super::objects::RetentionView;
use super::objects::SettingsView;
use super::objects::with_settings;
use super::paging::PageQuery;
use super::paging::VisibleIds;
use crate::access::audit::ActionDetails;
use crate::delivery::encode::write_json;
use crate::ops;
use crate::ops::app::App;
use crate::ops::objects::Fields;
use crate::parse::query::Query;
use crate::protocol::path::ChannelIds;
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
    #[serde(flatten)]
    settings: SettingsView<'a>,
    #[serde(skip_serializing_if = "Option::is_none")]
    effective_retention: Option<RetentionView>,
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
            let page = match listed {
                None => app.node.channels(server, consistency, after, limit).await,
                Some(ids) => app.node.channels_among(server, &ids, after, limit).await,
            };
            with_settings(&app, page?, Channel::object)
        }
    };
    let write = |out: &mut Vec<u8>, (channel, settings): &(Channel, Settings)| {
        write_json(out, &view(channel, settings));
    };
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
    let settings = Settings::default();
    let view = view(&channel, &settings);
    Ok((Extension(ActionDetails::Id(view.id)), json_of(&view)).into_response())
}

pub async fn show(
    State(app): State<Arc<App>>,
    ids: ChannelIds,
    RawQuery(query): RawQuery,
) -> Result<Response, Problem> {
    let consistency = Query::parse(query.as_deref())?.consistency()?;
    let caught_up = app.node.catch_up_directory(consistency).await;
    caught_up.map_err(|error| Problem::of_read(error, Subject::Channel))?;
    respond(&app, ids).await
}

pub async fn update(
    State(app): State<Arc<App>>,
    ids: ChannelIds,
    headers: HeaderMap,
    Json(fields): Json<Fields>,
) -> Result<Response, Problem> {
    let object = Object::Channel(ids.server.into_bytes(), ids.channel.into_bytes());
    ops::objects::update(&app, object, fields, extract::idempotency_key(&headers)?).await?;
    respond(&app, ids).await
}

async fn respond(app: &App, ids: ChannelIds) -> Result<Response, Problem> {
    let channel = ops::channel(app, ids.server, ids.channel).await?;
    let settings = app.node.settings(channel.object());
    let settings = settings.map_err(|error| Problem::of_read(error, Subject::Channel))?;
    Ok(json_of(&view(&channel, &settings)))
}

fn view<'a>(channel: &'a Channel, settings: &'a Settings) -> ChannelView<'a> {
    ChannelView {
        id: Uuid::from_bytes(channel.id),
        name: &channel.name,
        server_id: Uuid::from_bytes(channel.server),
        settings: settings.into(),
        effective_retention: settings.effective_retention.map(RetentionView::from),
    }
}
