//! `…/channels/{channel}/scheduled`: lists, shows and cancels scheduled messages. `POST …/messages` with
//! `deliver_at` creates them.

use std::sync::Arc;

use accord_raft::Consistency;
use accord_raft::DraftExtras;
use accord_raft::Scheduled;
use accord_raft::ScheduledCursor;
use accord_raft::ScheduledReceipt;
use accord_raft::names::Username;
use axum::Extension;
use axum::extract::RawQuery;
use axum::extract::State;
use axum::http::HeaderValue;
use axum::http::StatusCode;
use axum::http::header;
use axum::response::Response;
use percent_encoding::NON_ALPHANUMERIC;
use percent_encoding::utf8_percent_encode;
use serde::Serialize;
use serde_json::value::RawValue;
use uuid::Uuid;

use super::json_of;
use super::link_next;
use super::paging::ITEMS_MAX;
use crate::access::Caller;
use crate::access::rights::Scope;
use crate::ops;
use crate::ops::app::App;
use crate::ops::schedule::Schedule;
use crate::parse::parse_id;
use crate::parse::query::Query;
use crate::parse::query::QueryError;
use crate::protocol::path::ChannelIds;
use crate::protocol::path::ScheduledIds;
use crate::protocol::problem::Problem;

/// The default page size.
const LIMIT_DEFAULT: usize = 50;

/// The JSON form of a scheduled message.
#[derive(Debug, Serialize)]
struct View<'a> {
    id: Uuid,
    deliver_at: u64,
    username: &'a str,
    message: &'a str,
    #[serde(skip_serializing_if = "Option::is_none")]
    reply_to: Option<Uuid>,
    #[serde(skip_serializing_if = "Option::is_none")]
    data: Option<&'a RawValue>,
    #[serde(skip_serializing_if = "Option::is_none")]
    thread: Option<u64>,
}

/// Builds the 202 response for a scheduled message. A retry gets the same bytes as the first request.
pub fn accepted(
    ids: ChannelIds,
    scheduled: ScheduledReceipt,
    username: &Username,
    message: &str,
    reply_to: Option<Uuid>,
    extras: Option<&DraftExtras>,
) -> Response {
    let mut response = json_of(&View {
        id: scheduled.id,
        deliver_at: scheduled.deliver_at_ms,
        username: username.as_str(),
        message,
        reply_to,
        data: extras.and_then(|extras| raw_json(extras.data.as_deref())),
        thread: extras.and_then(|extras| extras.thread),
    });
    *response.status_mut() = StatusCode::ACCEPTED;
    let location = HeaderValue::try_from(format!("{}/{}", path(ids), scheduled.id))
        .expect("ids are visible ASCII");
    response.headers_mut().insert(header::LOCATION, location);
    response
}

pub async fn list(
    State(app): State<Arc<App>>,
    Extension(caller): Extension<Caller>,
    Extension(scope): Extension<Scope>,
    ids: ChannelIds,
    RawQuery(query): RawQuery,
) -> Result<Response, Problem> {
    let query = Query::parse(query.as_deref())?;
    let limit = query
        .number("limit", 1..=ITEMS_MAX)?
        .unwrap_or(LIMIT_DEFAULT);
    let after = query.text("cursor")?.map(cursor).transpose()?;
    let consistency = query.consistency()?;
    let channel = ops::channel(&app, ids.server, ids.channel).await?;
    let schedule = Schedule {
        app: &app,
        caller: &caller,
        scope,
        channel,
    };
    let (messages, next) = schedule.list(consistency, after, limit).await?;
    let views: Vec<_> = messages.iter().map(view).collect();
    let mut response = json_of(&views);
    if let Some(next) = next {
        let ScheduledCursor { deliver_at_ms, id } = next;
        let consistency = match consistency {
            Consistency::Linearizable => "",
            Consistency::Stale => "&consistency=stale",
        };
        let mut query = format!("cursor={deliver_at_ms}.{id}&limit={limit}{consistency}");
        if let Some(user) = &caller.acting_as {
            query += &format!(
                "&username={}",
                utf8_percent_encode(user.as_str(), NON_ALPHANUMERIC)
            );
        }
        link_next(&mut response, &path(ids), &query);
    }
    Ok(response)
}

pub async fn show(
    State(app): State<Arc<App>>,
    Extension(caller): Extension<Caller>,
    Extension(scope): Extension<Scope>,
    ids: ScheduledIds,
    RawQuery(query): RawQuery,
) -> Result<Response, Problem> {
    let consistency = Query::parse(query.as_deref())?.consistency()?;
    let channel = ops::channel(&app, ids.server, ids.channel).await?;
    let schedule = Schedule {
        app: &app,
        caller: &caller,
        scope,
        channel,
    };
    Ok(json_of(&view(
        &schedule.get(ids.scheduled, consistency).await?,
    )))
}

pub async fn cancel(
    State(app): State<Arc<App>>,
    Extension(caller): Extension<Caller>,
    Extension(scope): Extension<Scope>,
    ids: ScheduledIds,
) -> Result<StatusCode, Problem> {
    let channel = ops::channel(&app, ids.server, ids.channel).await?;
    let schedule = Schedule {
        app: &app,
        caller: &caller,
        scope,
        channel,
    };
    schedule.cancel(ids.scheduled).await?;
    Ok(StatusCode::NO_CONTENT)
}

fn view(message: &Scheduled) -> View<'_> {
    View {
        id: message.id,
        deliver_at: message.deliver_at_ms,
        username: &message.username,
        message: &message.body,
        reply_to: message.reply_to,
        data: raw_json(message.data.as_deref()),
        thread: message.thread,
    }
}

fn raw_json(data: Option<&str>) -> Option<&RawValue> {
    serde_json::from_str(data?).ok()
}

fn path(ids: ChannelIds) -> String {
    let ChannelIds { server, channel } = ids;
    format!("/api/servers/{server}/channels/{channel}/scheduled")
}

/// Parses a cursor from a `Link` header: the delivery time and id of the previous page's last message.
fn cursor(text: &str) -> Result<ScheduledCursor, QueryError> {
    let parse = |text: &str| {
        let (time, id) = text.split_once('.')?;
        let digits = time.bytes().all(|byte| byte.is_ascii_digit());
        Some(ScheduledCursor {
            deliver_at_ms: time.parse().ok().filter(|_| digits)?,
            id: parse_id(id)?,
        })
    };
    parse(text).ok_or(QueryError::Invalid {
        name: "cursor",
        expected: "taken from the header Link of the previous page".to_owned(),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn golden() {
        let id = Uuid::from_u128(7);
        let message = Scheduled {
            id,
            deliver_at_ms: 1_700_000_000_000,
            created_ms: 5,
            username: "ann".to_owned(),
            body: "hi".to_owned(),
            reply_to: None,
            data: None,
            thread: None,
        };
        let json = serde_json::to_string(&view(&message)).unwrap();
        assert_eq!(
            json,
            "{\"id\":\"00000000-0000-0000-0000-000000000007\",\"deliver_at\":1700000000000,\
             \"username\":\"ann\",\"message\":\"hi\"}"
        );
    }

    #[test]
    fn cursors() {
        let id = Uuid::from_u128(7);
        let found = cursor(&format!("12.{id}")).unwrap();
        assert_eq!((found.deliver_at_ms, found.id), (12, id));
        for bad in ["", "12", &format!("+1.{id}"), "1.2", &format!("x.{id}")] {
            assert!(cursor(bad).is_err(), "{bad}");
        }
    }
}
