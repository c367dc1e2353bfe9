//! `/api/servers/{server}/channels/{channel}/messages`: reads and posts messages.

use std::sync::Arc;

use accord_raft::Consistency;
use accord_raft::Messages;
use accord_raft::Range;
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
use uuid::Uuid;

use super::conditions;
use super::conditions::Heads;
use super::extract;
use super::extract::Json;
use super::json;
use super::link_next;
use super::scheduled;
use crate::access::Caller;
use crate::access::rights::Scope;
use crate::delivery::encode;
use crate::ops;
use crate::ops::app::App;
use crate::ops::post::NewMessage;
use crate::ops::schedule::Schedule;
use crate::parse::parse_id;
use crate::parse::query::Query;
use crate::parse::query::QueryError;
use crate::protocol::era;
use crate::protocol::path::ChannelIds;
use crate::protocol::problem::Problem;
use crate::protocol::problem::Subject;

/// The default page size.
const LIMIT_DEFAULT: usize = 50;
/// The maximum page size.
const LIMIT_MAX: usize = 1_000;
/// The header that reports the channel's head as applied on the responding node.
const ACCORD_SEQ: HeaderName = HeaderName::from_static("accord-seq");

/// The request body of a post.
#[derive(Debug, Deserialize)]
pub struct Post {
    /// The author. Optional if the caller's credential has a name.
    username: Option<String>,
    message: String,
    reply_to: Option<String>,
    /// Schedules the message for this time, in Unix milliseconds.
    deliver_at: Option<u64>,
}

pub async fn list(
    State(app): State<Arc<App>>,
    ids: ChannelIds,
    headers: HeaderMap,
    RawQuery(query): RawQuery,
) -> Result<Response, Problem> {
    let query = MessagesQuery::parse(query.as_deref())?;
    let of_read = |error| Problem::of_read(error, Subject::Channel);
    let channel = ops::channel(&app, ids.server, ids.channel).await?;
    let era = era::check(&app.node, &channel, query.era.as_deref())?;
    let page = app
        .node
        .messages(&channel, query.range, query.consistency)
        .await
        .map_err(of_read)?;
    // Check again, because a repair may have started during the read. The response reports the earlier era,
    // which is the safe choice.
    let era_now = era::check(&app.node, &channel, query.era.as_deref())?;
    // The tag contains only the head, so after a recovery it may refer to different messages.
    let mut response = match era::is_first(era_now) && conditions::is_cached(&headers, page.head) {
        true => StatusCode::NOT_MODIFIED.into_response(),
        false => json(encode::array(&page.messages)),
    };
    era::add_header(&mut response, era);
    let headers = response.headers_mut();
    headers.insert(ACCORD_SEQ, HeaderValue::from(page.head));
    headers.insert(header::ETAG, conditions::etag(page.head));
    // Clients may cache the page but must revalidate it each time.
    let no_cache = HeaderValue::from_static("no-cache");
    headers.insert(header::CACHE_CONTROL, no_cache);
    if let Some(next) = query.next(&page) {
        link_next(&mut response, &messages_path(ids), &next);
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
    let username = ops::post::author(&app, &caller, scope, post.username).await?;
    ops::post::charge(&app, &caller)?;
    let mut expected = Heads::parse(&headers)?;
    let is_weak = expected.as_ref().is_some_and(Heads::is_none);
    let message = NewMessage {
        username: &username,
        text: &post.message,
        key: extract::idempotency_key(&headers)?,
        reply_to: post.reply_to.as_deref().map(reply_to).transpose()?,
    };
    let mut draft = ops::post::draft(&app, message)?;
    // Keep only one copy of the text while the post waits.
    let (body, reply_to) = (draft.body.clone(), draft.reply_to);
    drop(post.message);
    draft.expected_head = expected.as_mut().map(Heads::first);
    let channel = ops::channel(&app, ids.server, ids.channel).await?;
    let era = era::check(&app.node, &channel, query.text("era")?)?;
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
            body.as_str(),
            reply_to,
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

    let view = ops::post::acknowledged(position, &username, body.as_str(), reply_to);
    let mut out = Vec::new();
    view.write_object(&mut out);
    let mut response = json(out);
    *response.status_mut() = StatusCode::CREATED;
    era::add_header(&mut response, era);
    let headers = response.headers_mut();
    headers.insert(header::LOCATION, location(ids, position.seq));
    headers.insert(header::ETAG, conditions::etag(position.seq));
    Ok(response)
}

fn reply_to(text: &str) -> Result<Uuid, Problem> {
    parse_id(text)
        .ok_or_else(|| Problem::bad_request("The field \"reply_to\" must be the id of a message."))
}

fn messages_path(ids: ChannelIds) -> String {
    let ChannelIds { server, channel } = ids;
    format!("/api/servers/{server}/channels/{channel}/messages")
}

/// Returns the `Location` of a message. A message has no route of its own, so this is a page with only that
/// message.
fn location(ids: ChannelIds, seq: u64) -> HeaderValue {
    let before = seq.saturating_sub(1);
    let text = format!("{}?after={before}&limit=1", messages_path(ids));
    HeaderValue::try_from(text).expect("ids and numbers are visible ASCII")
}

/// The query parameters of a history read.
#[derive(Clone, Debug, PartialEq, Eq)]
struct MessagesQuery {
    range: Range,
    era: Option<String>,
    consistency: Consistency,
}

impl MessagesQuery {
    fn parse(raw: Option<&str>) -> Result<MessagesQuery, QueryError> {
        let query = Query::parse(raw)?;
        let limit = query
            .number("limit", 1..=LIMIT_MAX)?
            .unwrap_or(LIMIT_DEFAULT);
        let range = match (query.seq("before")?, query.seq("after")?) {
            (None, None) => Range::Latest { limit },
            (Some(seq), None) => Range::Before { seq, limit },
            (None, Some(seq)) => Range::After { seq, limit },
            (Some(_), Some(_)) => {
                return Err(QueryError::Exclusive {
                    one: "before",
                    other: "after",
                });
            }
        };
        Ok(MessagesQuery {
            range,
            era: query.text("era")?.map(str::to_owned),
            consistency: query.consistency()?,
        })
    }

    /// Returns the query string for the next page in the same direction.
    fn next(&self, page: &Messages) -> Option<String> {
        let last = page.messages.last()?.seq;
        let (more, limit, name) = match self.range {
            Range::Latest { limit } | Range::Before { limit, .. } => (last > 1, limit, "before"),
            Range::After { limit, .. } => (last < page.head, limit, "after"),
        };
        let consistency = match self.consistency {
            Consistency::Linearizable => "",
            Consistency::Stale => "&consistency=stale",
        };
        // The era was checked to equal the channel's, so it needs no percent-encoding.
        let era = self.era.as_ref().map(|era| format!("&era={era}"));
        let era = era.unwrap_or_default();
        more.then(|| format!("{name}={last}&limit={limit}{consistency}{era}"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ranges() {
        let range = |raw| MessagesQuery::parse(raw).unwrap().range;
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
            assert!(MessagesQuery::parse(Some(bad)).is_err(), "{bad}");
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
