//! `/api/servers`: lists, creates, shows and updates servers.

use std::sync::Arc;

use accord_raft::Consistency;
use accord_raft::Page;
use accord_raft::Server;
use accord_raft::machine::directory::Object;
use accord_raft::machine::directory::settings::Settings;
use axum::Extension;
use axum::extract::RawQuery;
use axum::extract::State;
use axum::http::HeaderMap;
use axum::http::request::Parts;
use axum::response::IntoResponse as _;
use axum::response::Response;
use serde::Deserialize;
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
use crate::ops::lists::ChannelList;
use crate::ops::objects::Fields;
use crate::parse::query::Query;
use crate::protocol::path::ServerId;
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
    #[serde(flatten)]
    settings: SettingsView<'a>,
}

pub async fn list(
    State(app): State<Arc<App>>,
    Extension(caller): Extension<Caller>,
    RawQuery(query): RawQuery,
) -> Result<Response, Problem> {
    let query = PageQuery::parse(query.as_deref())?;
    let memory = app.node.responses().permit(caller.share(Scope::All));
    app.access.prepare_list(query.consistency).await?;
    let visible = Arc::new(caller.visible_servers(&app.access).await?);
    let read = move |after, limit, _| {
        let (app, visible) = (app.clone(), visible.clone());
        async move {
            let page = ops::lists::servers(&app, &visible, after, limit).await?;
            let mut items = Vec::with_capacity(page.items.len());
            for server in page.items {
                let settings = app.node.settings(Object::Server(server.id))?;
                items.push((server, settings));
            }
            Ok(Page {
                items,
                next: page.next,
            })
        }
    };
    let write = |out: &mut Vec<u8>, (server, settings): &(Server, Settings)| {
        write_json(out, &view(server, settings));
    };
    let list = query.read("/api/servers", memory, write, read).await;
    list.map_err(|error| Problem::of_read(error, Subject::Server))
}

pub async fn create(
    State(app): State<Arc<App>>,
    headers: HeaderMap,
    Json(create): Json<Create>,
) -> Result<Response, Problem> {
    let key = extract::idempotency_key(&headers)?;
    let server = ops::create::server(&app, &create.name, key).await?;
    let settings = Settings::default();
    let view = view(&server, &settings);
    Ok((Extension(ActionDetails::Id(view.id)), json_of(&view)).into_response())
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
    ServerId(id): ServerId,
    head: Parts,
    Json(fields): Json<Fields>,
) -> Result<Response, Problem> {
    let object = Object::Server(id.into_bytes());
    match super::objects::update(&app, object, &head, fields).await? {
        Some(preview) => Ok(preview),
        None => respond(&app, id).await,
    }
}

async fn respond(app: &App, id: Uuid) -> Result<Response, Problem> {
    let of_read = |error| Problem::of_read(error, Subject::Server);
    let server = app.node.server(id).await.map_err(of_read)?;
    let settings = app
        .node
        .settings(Object::Server(server.id))
        .map_err(of_read)?;
    Ok(json_of(&view(&server, &settings)))
}

fn view<'a>(server: &'a Server, settings: &'a Settings) -> ServerView<'a> {
    ServerView {
        id: Uuid::from_bytes(server.id),
        name: &server.name,
        settings: settings.into(),
    }
}
