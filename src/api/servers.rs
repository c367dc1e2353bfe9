//! `/api/servers`: lists, creates, shows and updates servers, and reports their usage.

use std::sync::Arc;

use accord_raft::Consistency;
use accord_raft::Page;
use accord_raft::Server;
use accord_raft::machine::directory::Object;
use accord_raft::machine::directory::quotas::Quota;
use accord_raft::machine::directory::settings::Settings;
use accord_raft::machine::keyed_id;
use axum::Extension;
use axum::extract::RawQuery;
use axum::extract::State;
use axum::http::HeaderMap;
use axum::http::request::Parts;
use axum::response::IntoResponse as _;
use axum::response::Response;
use serde::Serialize;
use uuid::Uuid;

use super::extract;
use super::extract::Json;
use super::json_of;
use super::objects::SettingsView;
use super::paging::PageQuery;
use crate::access::Caller;
use crate::access::audit::ActionDetails;
use crate::access::rights::Scope;
use crate::config::rights::Right;
use crate::json::write_json;
use crate::ops;
use crate::ops::app::App;
use crate::ops::create::ServerRequest;
use crate::ops::lists::ChannelList;
use crate::ops::objects::Fields;
use crate::parse::query::Query;
use crate::protocol::path::ServerId;
use crate::protocol::problem::Problem;
use crate::protocol::problem::Subject;

#[derive(Debug, Serialize)]
struct ServerView<'a> {
    id: Uuid,
    name: &'a str,
    #[serde(flatten)]
    settings: SettingsView<'a>,
    #[serde(skip_serializing_if = "Option::is_none")]
    quota: Option<QuotaView>,
}

#[derive(Debug, Serialize)]
struct QuotaView {
    #[serde(skip_serializing_if = "Option::is_none")]
    stored_bytes: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    channels: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    write_bytes_per_second: Option<u64>,
}

#[derive(Debug, Serialize)]
struct UsageView {
    stored_bytes: u64,
    channels: u64,
    messages: u64,
}

pub async fn list(
    State(app): State<Arc<App>>,
    Extension(caller): Extension<Caller>,
    RawQuery(query): RawQuery,
) -> Result<Response, Problem> {
    let parameters = Query::parse(query.as_deref())?;
    let query = PageQuery::parse(query.as_deref())?;
    let memory = app.node.responses().permit(caller.share(Scope::All));
    app.access.prepare_list(query.consistency).await?;
    let visible = Arc::new(caller.visible_servers(&app.access).await?);
    let external = parameters.text("external_id")?;
    let external = external.map(|id| keyed_id::of_external(None, id).into_bytes());
    let read = move |after, limit, _| {
        let (app, visible) = (app.clone(), visible.clone());
        async move {
            let page = match external {
                Some(first_id) => ops::lists::one_server(&app, &visible, first_id)?,
                None => ops::lists::servers(&app, &visible, after, limit).await?,
            };
            let mut items = Vec::with_capacity(page.items.len());
            for server in page.items {
                let settings = app.node.settings(Object::Server(server.id))?;
                let quota = app.node.quota(server.id)?;
                items.push((server, settings, quota));
            }
            Ok(Page {
                items,
                next: page.next,
            })
        }
    };
    let write = |out: &mut Vec<u8>, (server, settings, quota): &(Server, Settings, Quota)| {
        write_json(out, &view(server, settings, *quota));
    };
    let list = query.read("/api/servers", memory, write, read).await;
    list.map_err(|error| Problem::of_read(error, Subject::Server))
}

pub async fn create(
    State(app): State<Arc<App>>,
    Extension(caller): Extension<Caller>,
    headers: HeaderMap,
    Json(request): Json<ServerRequest>,
) -> Result<Response, Problem> {
    let key = extract::idempotency_key(&headers)?;
    let has_settings = request.has_settings();
    let server = ops::create::server(&app, &caller, request, key).await?;
    let id = Uuid::from_bytes(server.id);
    let response = match has_settings {
        true => respond(&app, id).await?,
        false => json_of(&view(&server, &Settings::default(), Quota::default())),
    };
    Ok((Extension(ActionDetails::Id(id)), response).into_response())
}

pub async fn show(
    State(app): State<Arc<App>>,
    Extension(caller): Extension<Caller>,
    ServerId(id): ServerId,
    RawQuery(query): RawQuery,
) -> Result<Response, Problem> {
    let of_read = |error| Problem::of_read(error, Subject::Server);
    let consistency = Query::parse(query.as_deref())?.consistency()?;
    app.access.prepare_list(consistency).await?;
    // A user who may read one of its channels may see the server too.
    if let Err(refusal) = caller.check(&app.access, Right::Read, Scope::Server(id.into_bytes())) {
        let channels = ChannelList::new(app.clone(), caller, id, Consistency::Stale).await?;
        if channels
            .page(None, 1)
            .await
            .map_err(of_read)?
            .items
            .is_empty()
        {
            return Err(refusal.into());
        }
    }
    respond(&app, id).await
}

pub async fn update(
    State(app): State<Arc<App>>,
    Extension(caller): Extension<Caller>,
    ServerId(id): ServerId,
    head: Parts,
    Json(fields): Json<Fields>,
) -> Result<Response, Problem> {
    let object = Object::Server(id.into_bytes());
    match super::objects::update(&app, &caller, object, &head, fields).await? {
        Some(preview) => Ok(preview),
        None => respond(&app, id).await,
    }
}

pub async fn usage(
    State(app): State<Arc<App>>,
    ServerId(id): ServerId,
) -> Result<Response, Problem> {
    let usage = ops::quota::usage(&app, id).await?;
    Ok(json_of(&UsageView {
        stored_bytes: usage.stored_bytes,
        channels: usage.channels,
        messages: usage.messages,
    }))
}

pub(super) async fn respond(app: &App, id: Uuid) -> Result<Response, Problem> {
    let of_read = |error| Problem::of_read(error, Subject::Server);
    let server = app.node.server(id).await.map_err(of_read)?;
    let settings = app
        .node
        .settings(Object::Server(server.id))
        .map_err(of_read)?;
    let quota = app.node.quota(server.id).map_err(of_read)?;
    Ok(json_of(&view(&server, &settings, quota)))
}

fn view<'a>(server: &'a Server, settings: &'a Settings, quota: Quota) -> ServerView<'a> {
    ServerView {
        id: Uuid::from_bytes(server.id),
        name: &server.name,
        settings: settings.into(),
        quota: (quota != Quota::default()).then_some(QuotaView {
            stored_bytes: quota.stored_bytes,
            channels: quota.channels,
            write_bytes_per_second: quota.write_bytes_per_second,
        }),
    }
}
