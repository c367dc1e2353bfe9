//! `/api/me/channels?order=recent`, and the user's preferences for a channel.

use std::sync::Arc;

use accord_raft::machine::channel::LastMessage;
use axum::Extension;
use axum::extract::State;
use axum::http::StatusCode;
use axum::response::Response;
use uuid::Uuid;

use super::extract::Json;
use super::json;
use super::link_next;
use super::paging;
use super::paging::ITEMS_MAX;
use super::shares;
use crate::access::Caller;
use crate::access::rights::Scope;
use crate::delivery::encode::MessageView;
use crate::json::write_json;
use crate::json::write_text;
use crate::ops::app::App;
use crate::ops::me::Me;
use crate::ops::me::inbox::Item;
use crate::ops::me::inbox::PreferenceFields;
use crate::ops::me::ranking::Cursor;
use crate::ops::members;
use crate::ops::server_members;
use crate::parse::parse_id;
use crate::parse::query::Query;
use crate::protocol::path::ChannelId;
use crate::protocol::problem::Problem;
use crate::protocol::problem::Subject;

/// The default page size. Each item costs a read of its last message.
const LIMIT_DEFAULT: usize = 100;

pub(super) async fn list(app: &App, caller: Caller, query: &Query) -> Result<Response, Problem> {
    let (consistency, limit) = (query.consistency()?, query.number("limit", 1..=ITEMS_MAX)?);
    let cursor = query.text("cursor")?.map(parse_cursor).transpose()?;
    let me = me(app, caller).await?;
    app.access.prepare_list(consistency).await?;
    let mut memory = shares::read_memory(app, me.caller.share(Scope::All));
    let page = me.inbox(
        app,
        cursor,
        limit.unwrap_or(LIMIT_DEFAULT),
        consistency,
        &mut memory,
    );
    let (items, next) = page
        .await
        .map_err(|error| Problem::of_read(error, Subject::Server))?;
    let mut out = vec![b'['];
    for item in &items {
        if out.len() > 1 {
            out.push(b',');
        }
        write_item(&mut out, app, item);
    }
    out.push(b']');
    let mut response = json(out);
    shares::keep(&mut response, memory);
    if let Some(Cursor { before, bound_ms }) = next {
        let kept = paging::kept(query, &["order", "limit", "username", "consistency"]);
        let (at_ms, channel) = (before.0, Uuid::from_bytes(before.1));
        let link = format!("cursor={at_ms}.{channel}.{bound_ms}{kept}");
        link_next(&mut response, "/api/me/channels", &link);
    }
    Ok(response)
}

pub async fn set_preferences(
    State(app): State<Arc<App>>,
    Extension(caller): Extension<Caller>,
    ChannelId(channel): ChannelId,
    Json(fields): Json<PreferenceFields>,
) -> Result<StatusCode, Problem> {
    let me = me(&app, caller).await?;
    me.set_preferences(&app, channel, fields).await?;
    Ok(StatusCode::NO_CONTENT)
}

async fn me(app: &App, caller: Caller) -> Result<Me, Problem> {
    let user = members::acting_user(app, &caller, Scope::All).await?;
    server_members::require_level(app).await?;
    Ok(Me { caller, user })
}

fn write_item(out: &mut Vec<u8>, app: &App, item: &Item) {
    write_json(out, &item.view);
    let Some(preview) = &item.preview else {
        return;
    };
    // Reopen the object.
    out.pop();
    write_text(out, format_args!(r#","mentions":{}"#, preview.mentions));
    if let Some(LastMessage {
        message,
        is_shortened,
    }) = &preview.last
    {
        out.extend_from_slice(br#","last_message":{"#);
        let display_name = app.hub.names.of(&message.username);
        MessageView::of(message, display_name.as_ref()).write_fields(out);
        if *is_shortened {
            out.extend_from_slice(br#","shortened":true"#);
        }
        out.push(b'}');
    }
    out.push(b'}');
}

fn parse_cursor(cursor: &str) -> Result<Cursor, Problem> {
    let parse = || {
        let (at_ms, rest) = cursor.split_once('.')?;
        let (channel, bound_ms) = rest.split_once('.')?;
        Some(Cursor {
            before: (at_ms.parse().ok()?, parse_id(channel)?.into_bytes()),
            bound_ms: bound_ms.parse().ok()?,
        })
    };
    parse().ok_or_else(paging::bad_cursor)
}
