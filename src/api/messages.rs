//! `/api/servers/{server}/channels/{channel}/messages`: reads and posts messages.

use std::sync::Arc;

use accord_raft::Messages;
use accord_raft::Range;
use accord_raft::ReadMemory;
use accord_raft::machine::Pos;
use axum::Extension;
use axum::extract::RawQuery;
use axum::extract::State;
use axum::http::HeaderMap;
use axum::http::HeaderName;
use axum::http::HeaderValue;
use axum::http::StatusCode;
use axum::http::header;
use axum::response::IntoResponse as _;
use axum::response::Response;
use serde::Deserialize;
use serde_json::value::RawValue;
use uuid::Uuid;

use super::add_position;
use super::changes::HoldsMessage;
use super::conditions;
use super::conditions::Heads;
use super::extract;
use super::extract::Json;
use super::json;
use super::reads;
use super::reads::Reading;
use super::scheduled;
use super::shares;
use crate::access::Caller;
use crate::access::rights::Scope;
use crate::delivery::encode;
use crate::ops;
use crate::ops::app::App;
use crate::ops::post::NewMessage;
use crate::ops::post::Sent;
use crate::ops::schedule::Schedule;
use crate::parse::fields::PostExtras;
use crate::parse::fields::optional_data;
use crate::parse::parse_id;
use crate::parse::query::Query;
use crate::parse::query::QueryError;
use crate::protocol::era;
use crate::protocol::path::ChannelIds;
use crate::protocol::problem::Problem;

/// The header that reports the channel's head as applied on the responding node.
const ACCORD_SEQ: HeaderName = HeaderName::from_static("accord-seq");

/// The request body of a post.
#[derive(Debug, Deserialize)]
pub struct Post {
    /// The author. The default is the `username` parameter, or else the caller's name.
    username: Option<String>,
    /// Optional if the message has data or is streamed.
    message: Option<String>,
    reply_to: Option<String>,
    /// Schedules the message for this time, in Unix milliseconds.
    deliver_at: Option<u64>,
    data: Option<Box<RawValue>>,
    thread: Option<u64>,
    streaming: Option<bool>,
    timestamp: Option<u64>,
    follows: Option<String>,
    supersedes: Option<u64>,
    mentions: Option<Vec<String>>,
}

pub async fn list(
    State(app): State<Arc<App>>,
    headers: HeaderMap,
    RawQuery(query): RawQuery,
    reading: Result<Reading, Problem>,
) -> Result<Response, Problem> {
    // A malformed query is reported before an unknown channel.
    let query = Query::parse(query.as_deref())?;
    let (range, has_changes) = (range(&query)?, query.flag("changes", false)?);
    let has_replies = query.flag("replies", true)?;
    let reading = reading?;
    let (page, memory) = match has_replies {
        true => reading.run(&app, accord_raft::Query::Range(range)).await?,
        false => Box::pin(timeline(&app, &reading, range)).await?,
    };
    let (era, era_now, pos) = (reading.era, reading.era_now(&app)?, page.extent.pos);
    let (tag, is_cached) = match has_changes {
        true => {
            let tag = reading.tag(pos);
            let is_cached = era == era_now && conditions::lists_tag(&headers, &tag);
            (tag, is_cached)
        }
        // This tag contains only the head, so after a change or a recovery it may stand for other content.
        false => {
            let is_exact = era::is_first(era_now) && page.extent.changed_at == Pos::default();
            (
                conditions::etag(page.head),
                is_exact && conditions::is_cached(&headers, page.head),
            )
        }
    };
    let mut response = match is_cached {
        true => StatusCode::NOT_MODIFIED.into_response(),
        false => json(encode::array(&page.messages, &app.hub.names)),
    };
    shares::keep(&mut response, memory);
    reading.add_headers(&mut response, pos);
    let headers = response.headers_mut();
    headers.insert(ACCORD_SEQ, HeaderValue::from(page.head));
    headers.insert(header::ETAG, tag);
    if let Some(next) = next_page(range, &page, has_replies) {
        reading.link(&mut response, "messages", next);
    }
    Ok(response)
}

pub async fn post(
    State(app): State<Arc<App>>,
    Extension(caller): Extension<Caller>,
    Extension(scope): Extension<Scope>,
    ids: ChannelIds,
    headers: HeaderMap,
    RawQuery(query): RawQuery,
    Json(post): Json<Post>,
) -> Result<Response, Problem> {
    let query = Query::parse(query.as_deref())?;
    let extras = PostExtras {
        data: optional_data(post.data.as_deref())?,
        thread: post.thread,
        is_streaming: post.streaming.unwrap_or(false),
        timestamp_ms: post.timestamp,
        follows: post.follows,
        supersedes: post.supersedes,
        mentions: post.mentions.unwrap_or_default(),
    };
    let text = post
        .message
        .or_else(|| extras.allows_no_text().then(String::new));
    let text = text.ok_or_else(|| {
        Problem::bad_request("The JSON object is invalid: missing field `message`.")
    })?;
    let named = match post.username {
        None => query.text("username")?.map(str::to_owned),
        named => named,
    };
    let username = ops::post::author(&app, &caller, scope, named).await?;
    ops::post::charge(&app, &caller)?;
    let mut expected = Heads::parse(&headers)?;
    let is_weak = expected.as_ref().is_some_and(Heads::is_none);
    let message = NewMessage {
        username: &username,
        text: &text,
        extras: extras.boxed(),
        key: extract::idempotency_key(&headers)?,
        reply_to: post.reply_to.as_deref().map(reply_to).transpose()?,
    };
    let mut draft = ops::post::draft(&app, &caller, scope, message)?;
    // Keep only one copy of the text while the post waits.
    let sent = Sent::of(&draft);
    drop((text, post.data));
    draft.expected_head = expected.as_mut().map(Heads::first);
    let channel = ops::channel(&app, ids.server, ids.channel).await?;
    let era = era::check(&app.node, &channel, query.text("era")?)?;
    if draft.extras.is_some() {
        ops::change::require_level(&app).await?;
    }
    ops::calls::assign(&app, &caller, &channel, &mut draft)?;
    app.counters.messages_in.one();

    if let Some(deliver_at) = post.deliver_at {
        let schedule = Schedule {
            app: &app,
            caller: &caller,
            scope,
            channel,
        };
        let scheduled = schedule.add(draft, deliver_at).await?;
        return Ok(scheduled::accepted(
            ids,
            scheduled,
            &username,
            sent.message.as_str(),
            sent.reply_to,
            sent.extras.as_deref(),
        ));
    }
    let accepts_head = |head| expected.as_mut().is_some_and(|others| others.take(head));
    let position = ops::post::commit(&app, &channel, draft, accepts_head).await;
    let position = position.map_err(|problem| match is_weak {
        // A compressing proxy turns strong tags into weak ones.
        true => problem
            .and("A weak tag (W/) never matches; take the number from the header Accord-Seq."),
        false => problem,
    })?;

    let mut out = Vec::new();
    sent.acknowledge(&position, &username, &app.hub.names, |view| {
        view.write_object(&mut out)
    });
    let mut response = json(out);
    *response.status_mut() = StatusCode::CREATED;
    add_position(&mut response, era, Pos::of(position.seq));
    if position.stored.is_some() {
        response.extensions_mut().insert(HoldsMessage);
    }
    let headers = response.headers_mut();
    headers.insert(header::LOCATION, location(ids, position.seq));
    headers.insert(header::ETAG, conditions::etag(position.seq));
    Ok(response)
}

/// Reads a range without the replies in threads. Most pages need no deep read, which waits behind searches.
async fn timeline(
    app: &App,
    reading: &Reading,
    range: Range,
) -> Result<(Messages, ReadMemory), Problem> {
    ops::server_members::require_level(app).await?;
    let read = |is_deep| reading.run(app, accord_raft::Query::Timeline { range, is_deep });
    let (Range::Latest { limit } | Range::Before { limit, .. } | Range::After { limit, .. }) =
        range;
    let (page, memory) = read(false).await?;
    if page.next.is_none() || page.messages.len() == limit {
        return Ok((page, memory));
    }
    drop((page, memory));
    read(true).await
}

fn reply_to(text: &str) -> Result<Uuid, Problem> {
    parse_id(text)
        .ok_or_else(|| Problem::bad_request("The field \"reply_to\" must be the id of a message."))
}

fn messages_path(ids: ChannelIds) -> String {
    let ChannelIds { server, channel } = ids;
    format!("/api/servers/{server}/channels/{channel}/messages")
}

/// Returns the `Location` of a message. Released clients expect a page with only that message.
fn location(ids: ChannelIds, seq: u64) -> HeaderValue {
    let before = seq.saturating_sub(1);
    let text = format!("{}?after={before}&limit=1", messages_path(ids));
    HeaderValue::try_from(text).expect("ids and numbers are visible ASCII")
}

fn range(query: &Query) -> Result<Range, QueryError> {
    let limit = reads::limit(query)?;
    match (query.seq("before")?, query.seq("after")?) {
        (None, None) => Ok(Range::Latest { limit }),
        (Some(seq), None) => Ok(Range::Before { seq, limit }),
        (None, Some(seq)) => Ok(Range::After { seq, limit }),
        (Some(_), Some(_)) => Err(QueryError::Exclusive {
            one: "before",
            other: "after",
        }),
    }
}

/// Returns the parameters that select the next page in the same direction, if there is one.
fn next_page(range: Range, page: &Messages, has_replies: bool) -> Option<String> {
    let last = match has_replies {
        true => page.messages.last()?.seq,
        false => page.next?.seq,
    };
    let (more, limit, name) = match range {
        Range::Latest { limit } | Range::Before { limit, .. } => {
            (last > page.extent.oldest, limit, "before")
        }
        Range::After { limit, .. } => (last < page.head, limit, "after"),
    };
    more.then(|| format!("{name}={last}&limit={limit}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ranges() {
        let parse = |raw| range(&Query::parse(raw)?);
        let range = |raw| parse(raw).unwrap();
        assert_eq!(range(None), Range::Latest { limit: 50 });
        assert_eq!(range(Some("limit=1000")), Range::Latest { limit: 1_000 });
        assert_eq!(range(Some("before=7")), Range::Before { seq: 7, limit: 50 });
        assert_eq!(
            range(Some("after=0&limit=3")),
            Range::After { seq: 0, limit: 3 }
        );
        for bad in [
            "limit=0",
            "limit=1001",
            "before=1&after=1",
            "after=-1",
            "before=",
        ] {
            assert!(parse(Some(bad)).is_err(), "{bad}");
        }
    }

    #[test]
    fn a_location_is_the_page_of_one_message() {
        let ids = ChannelIds {
            server: Uuid::from_u128(1),
            channel: Uuid::from_u128(2),
        };
        assert_eq!(
            location(ids, 7),
            "/api/servers/00000000-0000-0000-0000-000000000001/channels/\
             00000000-0000-0000-0000-000000000002/messages?after=6&limit=1"
        );
    }
}
