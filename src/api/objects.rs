//! The parts that the routes of servers and channels share: settings, updates and deletion.

use std::sync::Arc;

use accord_raft::machine::directory::Object;
use accord_raft::machine::directory::settings::Retention;
use accord_raft::machine::directory::settings::Settings;
use axum::Extension;
use axum::extract::State;
use axum::http::HeaderMap;
use axum::http::StatusCode;
use axum::http::request::Parts;
use axum::response::IntoResponse as _;
use axum::response::Response;
use serde::Serialize;
use serde_json::value::RawValue;

use super::extract;
use super::json_of;
use crate::access::Caller;
use crate::access::audit::ActionDetails;
use crate::access::rights::Scope;
use crate::ops;
use crate::ops::app::App;
use crate::ops::objects::Fields;
use crate::parse::query::Query;
use crate::protocol::problem::Problem;

/// The optional fields of a server or channel.
#[derive(Debug, Default, Serialize)]
pub(super) struct SettingsView<'a> {
    #[serde(skip_serializing_if = "Option::is_none")]
    topic: Option<&'a str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    data: Option<&'a RawValue>,
    #[serde(skip_serializing_if = "Option::is_none")]
    retention: Option<RetentionView>,
    #[serde(skip_serializing_if = "Option::is_none")]
    external_id: Option<&'a str>,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    members_only: bool,
}

#[derive(Debug, Serialize)]
pub(super) struct RetentionView {
    #[serde(skip_serializing_if = "Option::is_none")]
    max_age_ms: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    max_messages: Option<u64>,
}

impl<'a> From<&'a Settings> for SettingsView<'a> {
    fn from(settings: &'a Settings) -> Self {
        let data = settings.description.data.as_deref();
        SettingsView {
            topic: settings.description.topic.as_deref(),
            // The data was validated before it was stored.
            data: data.and_then(|data| serde_json::from_str(data).ok()),
            retention: settings.retention.map(RetentionView::from),
            external_id: settings.external_id.as_deref(),
            members_only: settings.is_members_only,
        }
    }
}

impl From<Retention> for RetentionView {
    fn from(retention: Retention) -> Self {
        RetentionView {
            max_age_ms: retention.max_age_ms,
            max_messages: retention.max_messages,
        }
    }
}

/// Updates a server or channel. Returns a response only for a dry run.
pub(super) async fn update(
    app: &App,
    caller: &Caller,
    object: Object,
    head: &Parts,
    fields: Fields,
) -> Result<Option<Response>, Problem> {
    let is_dry_run = Query::parse(head.uri.query())?.flag("dry_run", false)?;
    let key = extract::idempotency_key(&head.headers)?;
    let preview = ops::objects::update(app, caller, object, fields, key, is_dry_run).await?;
    Ok(preview.map(|preview| {
        let view = serde_json::json!({
            "dry_run": true,
            "messages_removed": preview.messages,
            "channels_affected": preview.channels,
        });
        (Extension(ActionDetails::DryRun(true)), json_of(&view)).into_response()
    }))
}

/// Deletes the server or channel in the path.
pub async fn delete(
    State(app): State<Arc<App>>,
    Extension(scope): Extension<Scope>,
    headers: HeaderMap,
) -> Result<StatusCode, Problem> {
    let object = Object::of(scope).ok_or_else(Problem::unknown_server)?;
    ops::objects::delete(&app, object, extract::idempotency_key(&headers)?).await?;
    Ok(StatusCode::NO_CONTENT)
}
