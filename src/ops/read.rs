//! Reads messages.

use std::sync::Arc;

use accord_raft::Channel;
use accord_raft::Consistency;
use accord_raft::Messages;
use accord_raft::Query;
use accord_raft::Range;
use accord_raft::RetentionPreview;
use accord_raft::machine::Extent;
use accord_raft::machine::Message;
use accord_raft::machine::directory::CHECKED_LEVEL;
use accord_raft::machine::directory::Object;
use accord_raft::machine::directory::settings::Retention;
use axum::http::StatusCode;
use uuid::Uuid;

use super::app::App;
use crate::protocol::problem::Kind;
use crate::protocol::problem::Problem;
use crate::protocol::problem::RetryAdvice;
use crate::protocol::problem::Subject;

const UNKNOWN_MESSAGE: Kind =
    Kind::new("unknown-message", StatusCode::NOT_FOUND, "No such message");

/// Answers a query, and marks the reactions of `reader`.
pub async fn query(
    app: &App,
    channel: &Arc<Channel>,
    query: Query,
    reader: Option<&str>,
    consistency: Consistency,
) -> Result<Messages, Problem> {
    let found = app.node.query(channel, query, reader, consistency).await;
    found.map_err(|error| Problem::of_read(error, Subject::Channel))
}

/// Returns one message, and the bounds of the history that it was read from.
pub async fn message(
    app: &App,
    channel: &Arc<Channel>,
    seq: u64,
    reader: Option<&str>,
    consistency: Consistency,
) -> Result<(Message, Extent), Problem> {
    let range = Range::Before {
        seq: seq.saturating_add(1),
        limit: 1,
    };
    let mut found = query(app, channel, Query::Range(range), reader, consistency).await?;
    check_retained(&found.extent, seq)?;
    Ok((
        found.messages.pop().ok_or_else(unknown_message)?,
        found.extent,
    ))
}

/// Checks that the thread from which `page` was read exists: its root or one of its replies is retained.
pub async fn check_thread(
    app: &App,
    channel: &Arc<Channel>,
    root: u64,
    page: &Messages,
) -> Result<(), Problem> {
    let first = Query::Replies {
        root,
        after: 0,
        limit: 1,
    };
    let has_replies = !page.messages.is_empty()
        || root < page.extent.oldest
            && !query(app, channel, first, None, Consistency::Stale)
                .await?
                .messages
                .is_empty();
    match has_replies {
        true => Ok(()),
        false => check_retained(&page.extent, root),
    }
}

/// Checks that the message `seq` exists and is not trimmed.
pub fn check_retained(extent: &Extent, seq: u64) -> Result<(), Problem> {
    match seq {
        _ if seq == 0 || seq > extent.pos.seq => Err(unknown_message()),
        _ if seq < extent.oldest => Err(Problem::trimmed(extent.oldest)),
        _ => Ok(()),
    }
}

/// Counts the messages that an update would remove. `retention` is the update's field of that name.
///
/// Earlier versions ignore `dry_run` and apply the update. Clients therefore send an empty update first, and rely on
/// the check of the feature level: after one answer, no such node is left.
pub async fn preview_retention(
    app: &App,
    object: Object,
    retention: Option<Option<Retention>>,
) -> Result<RetentionPreview, Problem> {
    let level = app.node.require_level(CHECKED_LEVEL).await;
    level.map_err(|error| Problem::of_write(error, RetryAdvice::Idempotent))?;
    let (node, id) = (&app.node, Uuid::from_bytes);
    let preview = async {
        node.catch_up_directory(Consistency::Linearizable).await?;
        match object {
            Object::Server(server) => drop(node.server(id(server)).await?),
            Object::Channel(server, channel) => drop(node.channel(id(server), id(channel)).await?),
        }
        match retention {
            Some(policy) => node.preview_retention(object, policy).await,
            None => Ok(RetentionPreview::default()),
        }
    };
    let subject = match object {
        Object::Server(_) => Subject::Server,
        Object::Channel(..) => Subject::Channel,
    };
    Box::pin(preview)
        .await
        .map_err(|error| Problem::of_read(error, subject))
}

pub(super) fn unknown_message() -> Problem {
    Problem::new(UNKNOWN_MESSAGE, "The channel has no such message.")
}
