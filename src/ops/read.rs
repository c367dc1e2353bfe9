//! Reads messages.

use std::sync::Arc;

use accord_raft::Channel;
use accord_raft::Consistency;
use accord_raft::Messages;
use accord_raft::Query;
use accord_raft::Range;
use accord_raft::machine::Extent;
use accord_raft::machine::Message;
use axum::http::StatusCode;

use super::app::App;
use crate::protocol::problem::Kind;
use crate::protocol::problem::Problem;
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

/// Checks that the message `seq` exists and is not trimmed.
pub fn check_retained(extent: &Extent, seq: u64) -> Result<(), Problem> {
    match seq {
        _ if seq == 0 || seq > extent.pos.seq => Err(unknown_message()),
        _ if seq < extent.oldest => Err(Problem::trimmed(extent.oldest)),
        _ => Ok(()),
    }
}

pub(super) fn unknown_message() -> Problem {
    Problem::new(UNKNOWN_MESSAGE, "The channel has no such message.")
}
