//! `/api/servers/{server}/channels`: lists, creates, shows and updates channels. Also opens direct
//! conversations.

use std::borrow::Cow;
use std::sync::Arc;

use accord_raft::Page;
use accord_raft::ReadError;
use accord_raft::machine::directory::Object;
use accord_raft::machine::directory::settings::Settings;
use accord_raft::machine::directory::visibility::Listed;
use accord_raft::machine::keyed_id;
use axum::Extension;
use axum::extract::RawQuery;
use axum::extract::State;
use axum::http::HeaderMap;
use axum::http::request::Parts;
use axum::response::IntoResponse as _;
use axum::response::Response;
use percent_encoding::NON_ALPHANUMERIC;
use percent_encoding::utf8_percent_encode;
use serde::Serialize;
use uuid::Uuid;

use super::extract;
use super::extract::Json;
use super::json_of;
use super::objects::RetentionView;
use super::objects::SettingsView;
use super::paging::PageQuery;
use crate::access::Caller;
use crate::access::audit::ActionDetails;
use crate::access::rights::Scope;
use crate::json::write_json;
use crate::ops;
use crate::ops::app::App;
use crate::ops::create::ChannelRequest;
use crate::ops::create::DirectRequest;
use crate::ops::lists::ChannelList;
use crate::ops::objects::Fields;
use crate::parse::query::Query;
use crate::protocol::channel::DirectUsers;
use crate::protocol::path::ChannelIds;
use crate::protocol::path::ServerId;
use crate::protocol::problem::Problem;
use crate::protocol::problem::Subject;

/// A channel with everything that its view shows.
struct Described {
    listed: Listed,
    settings: Settings,
    direct: Option<DirectUsers>,
    former_users: Vec<String>,
}

#[derive(Debug, Serialize)]
struct ChannelView<'a> {
    id: Uuid,
    name: Cow<'a, str>,
    server_id: Uuid,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    private: bool,
    #[serde(flatten)]
    direct: Option<&'a DirectUsers>,
    #[serde(skip_serializing_if = "<[_]>::is_empty")]
    former_users: &'a [String],
    #[serde(flatten)]
    settings: SettingsView<'a>,
    #[serde(skip_serializing_if = "Option::is_none")]
    effective_retention: Option<RetentionView>,
}

pub async fn list(
    State(app): State<Arc<App>>,
    Extension(caller): Extension<Caller>,
    ServerId(server): ServerId,
    RawQuery(query): RawQuery,
) -> Result<Response, Problem> {
    let parameters = Query::parse(query.as_deref())?;
    let external = parameters.text("external_id")?;
    let external = external.map(|id| keyed_id::of_external(Some(server), id).into_bytes());
    let query = PageQuery::parse(query.as_deref())?;
    let share = caller.share(Scope::Server(server.into_bytes()));
    let memory = app.node.responses().permit(share);
    // The next page must show the same user's channels.
    let mut path = format!("/api/servers/{server}/channels");
    if let Some(user) = &caller.acting_as {
        path += &format!(
            "?username={}",
            utf8_percent_encode(user.as_str(), NON_ALPHANUMERIC)
        );
    }
    let channels =
        Arc::new(ChannelList::new(app.clone(), caller, server, query.consistency).await?);
    let read = move |after, limit, _| {
        let (app, channels) = (app.clone(), channels.clone());
        async move {
            let page = match external {
                Some(first_id) => channels.one(first_id)?,
                None => channels.page(after, limit).await?,
            };
            let mut items = Vec::with_capacity(page.items.len());
            for listed in page.items {
                items.push(describe(&app, listed).await?);
            }
            Ok(Page {
                items,
                next: page.next,
            })
        }
    };
    let write = |out: &mut Vec<u8>, channel: &Described| write_json(out, &channel.view());
    let list = query.read(&path, memory, write, read).await;
    list.map_err(|error| Problem::of_read(error, Subject::Server))
}

pub async fn create(
    State(app): State<Arc<App>>,
    Extension(caller): Extension<Caller>,
    ServerId(server): ServerId,
    headers: HeaderMap,
    Json(request): Json<ChannelRequest>,
) -> Result<Response, Problem> {
    let key = extract::idempotency_key(&headers)?;
    let has_settings = request.has_settings();
    let listed = ops::create::channel(&app, &caller, server, request, key).await?;
    let channel = Uuid::from_bytes(listed.channel.id);
    let created = match has_settings {
        true => find(&app, ChannelIds { server, channel }).await?,
        false => Described {
            listed,
            settings: Settings::default(),
            direct: None,
            former_users: Vec::new(),
        },
    };
    let view = created.view();
    Ok((Extension(ActionDetails::Id(view.id)), json_of(&view)).into_response())
}

pub async fn open_direct(
    State(app): State<Arc<App>>,
    Extension(caller): Extension<Caller>,
    ServerId(server): ServerId,
    Json(request): Json<DirectRequest>,
) -> Result<Response, Problem> {
    let listed = ops::create::direct(&app, &caller, server, request).await?;
    let described = describe(&app, listed).await;
    Ok(json_of(
        &described
            .map_err(|error| Problem::of_read(error, Subject::Channel))?
            .view(),
    ))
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
    Extension(caller): Extension<Caller>,
    ids: ChannelIds,
    head: Parts,
    Json(mut fields): Json<Fields>,
) -> Result<Response, Problem> {
    // A direct conversation cannot be renamed, but a client may send back the name that it read.
    if let Some(direct) = find(&app, ids).await?.direct {
        fields.omit_name(&direct.title());
    }
    let object = Object::Channel(ids.server.into_bytes(), ids.channel.into_bytes());
    match super::objects::update(&app, &caller, object, &head, fields).await? {
        Some(preview) => Ok(preview),
        None => respond(&app, ids).await,
    }
}

async fn respond(app: &App, ids: ChannelIds) -> Result<Response, Problem> {
    Ok(json_of(&find(app, ids).await?.view()))
}

async fn find(app: &App, ids: ChannelIds) -> Result<Described, Problem> {
    let described = async {
        let listed = app
            .node
            .listed_channel((ids.server.into_bytes(), ids.channel.into_bytes()))?;
        describe(app, listed.ok_or(ReadError::NotFound)?).await
    };
    described
        .await
        .map_err(|error| Problem::of_read(error, Subject::Channel))
}

async fn describe(app: &App, listed: Listed) -> Result<Described, ReadError> {
    let direct = ops::me::direct_users(app, &listed).await?;
    let users = direct.as_ref().map_or(&[][..], |direct| &direct.users);
    Ok(Described {
        settings: app.node.settings(listed.channel.object())?,
        former_users: ops::members::former_users(app, &listed.channel, users)?,
        direct,
        listed,
    })
}

impl Described {
    fn view(&self) -> ChannelView<'_> {
        let (channel, direct) = (&self.listed.channel, self.direct.as_ref());
        ChannelView {
            id: Uuid::from_bytes(channel.id),
            name: direct.map_or(Cow::from(&channel.name), |direct| direct.title().into()),
            server_id: Uuid::from_bytes(channel.server),
            private: !self.listed.visibility.is_public(),
            direct,
            former_users: &self.former_users,
            settings: (&self.settings).into(),
            effective_retention: self.settings.effective_retention.map(RetentionView::from),
        }
    }
}
