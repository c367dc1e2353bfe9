//! `/api/servers/{server}/search`: searches all channels of a server that admit the caller.

use std::sync::Arc;

use accord_raft::machine::channel::Matches;
use accord_raft::machine::channel::SearchKey;
use accord_raft::machine::channel::SearchQuery;
use accord_raft::names::Username;
use axum::Extension;
use axum::extract::RawQuery;
use axum::extract::State;
use axum::response::Response;
use uuid::Uuid;

use super::json;
use super::link_next;
use super::paging;
use super::reads;
use super::shares;
use crate::access::Caller;
use crate::access::rights::Scope;
use crate::delivery::encode::MessageView;
use crate::json::write_json;
use crate::ops;
use crate::ops::app::App;
use crate::parse::parse_id;
use crate::parse::query::Query;
use crate::protocol::path::ServerId;
use crate::protocol::problem::Problem;

pub async fn in_server(
    State(app): State<Arc<App>>,
    Extension(caller): Extension<Caller>,
    Extension(scope): Extension<Scope>,
    ServerId(server): ServerId,
    RawQuery(query): RawQuery,
) -> Result<Response, Problem> {
    let query = Query::parse(query.as_deref())?;
    let author = query
        .text("author")?
        .map(Username::parse_subject)
        .transpose()?;
    let words = match (query.text("q")?, &author) {
        (None | Some(""), Some(_)) => None,
        _ => Some(reads::words(&query)?),
    };
    let before = query.text("cursor")?.map(parse_cursor).transpose()?;
    let search = SearchQuery {
        words,
        author: author.map(|it| it.as_str().to_owned()),
        before: before.unwrap_or(SearchKey::END),
        limit: reads::limit(&query)?,
        reader: reads::reader(&query, Some(&caller)),
    };
    let mut memory = shares::read_memory(&app, caller.share(scope));
    let consistency = query.consistency()?;
    let found = ops::search::in_server(&app, caller, server, &search, consistency, &mut memory);
    let found = Box::pin(found).await?;
    let mut response = json(encode(&app, &found));
    shares::keep(&mut response, memory);
    if let Some(next) = found.next {
        let (channel, at_ms) = (Uuid::from_bytes(next.channel), next.timestamp_ms);
        let kept = paging::kept(&query, &["q", "author", "limit", "username", "consistency"]);
        let link = format!("cursor={at_ms}.{channel}.{}{kept}", next.seq);
        link_next(
            &mut response,
            &format!("/api/servers/{server}/search"),
            &link,
        );
    }
    Ok(response)
}

fn encode(app: &App, found: &Matches) -> Vec<u8> {
    let mut out = vec![b'['];
    for (key, message) in found.messages.iter().rev() {
        out.extend_from_slice(if out.len() == 1 { b"{" } else { b",{" });
        let display_name = app.hub.names.of(&message.username);
        MessageView::of(message, display_name.as_ref()).write_fields(&mut out);
        out.extend_from_slice(b",\"channel\":");
        write_json(&mut out, &Uuid::from_bytes(key.channel));
        out.push(b'}');
    }
    out.push(b']');
    out
}

fn parse_cursor(cursor: &str) -> Result<SearchKey, Problem> {
    let parse = || {
        let (timestamp_ms, rest) = cursor.split_once('.')?;
        let (channel, seq) = rest.split_once('.')?;
        Some(SearchKey {
            timestamp_ms: timestamp_ms.parse().ok()?,
            channel: parse_id(channel)?.into_bytes(),
            seq: seq.parse().ok()?,
        })
    };
    parse().ok_or_else(paging::bad_cursor)
}
