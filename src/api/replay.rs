//! `…/events?follow=false`: returns one page of a replay.
//!
//! A page comes from one storage snapshot. If it reaches the head, the client's copy is therefore exactly the
//! channel at that position, however busy the channel is. A stream never shows such a point.

use std::sync::Arc;

use accord_raft::Channel;
use accord_raft::Consistency;
use accord_raft::Replay;
use accord_raft::Share;
use accord_raft::machine::Pos;
use accord_raft::machine::channel::Event;
use accord_raft::machine::channel::Included;
use axum::response::Response;

use super::add_position;
use super::json;
use super::shares;
use crate::delivery::encode;
use crate::ops::app::App;
use crate::parse::query::Query;
use crate::protocol::era;
use crate::protocol::problem::Problem;
use crate::protocol::problem::RetryAdvice;
use crate::protocol::problem::Subject;
use crate::protocol::resume::Resume;

/// These equal the limits of a page of messages. A reader must outpace the writers to reach the head.
const EVENTS_MAX: usize = 1_000;
const PAGE_BYTES_MAX: usize = 4 << 20;

pub(super) async fn page(
    app: &App,
    share: Share,
    channel: &Arc<Channel>,
    resume: &Resume,
    query: &Query,
    reader: Option<&str>,
) -> Result<Response, Problem> {
    let after = resume.after.unwrap_or_default();
    let state_at = query.text("state_at")?.map_or(Ok(after), str::parse::<Pos>);
    let state_at = state_at.map_err(|_| {
        Problem::bad_request("The parameter \"state_at\" must be a position such as 7 or 7.3.")
    })?;
    let reached = app.node.require_level(Included::NO_REACTIONS_LEVEL).await;
    reached.map_err(|error| Problem::of_write(error, RetryAdvice::Idempotent))?;
    let replay = Replay {
        after,
        has_changes: true,
        included: Some(Included::NO_REACTIONS),
        limit: EVENTS_MAX,
        bytes_max: PAGE_BYTES_MAX,
    };
    let read = accord_raft::Query::ReplayAfterSnapshot { replay, state_at };
    let mut memory = shares::read_memory(app, share);
    let found = app
        .node
        .query_within(
            &mut memory,
            channel,
            read,
            reader,
            Consistency::Linearizable,
        )
        .await;
    let era = era::check(&app.node, channel, resume.era.as_deref())?;
    let found = found.map_err(|error| Problem::of_read(error, Subject::Channel))?;
    let (head, page) = (found.extent.pos, found.into_replayed(after));
    if after > head {
        return Err(Problem::bad_request(format!(
            "The parameter \"after\" is beyond the channel's newest position, {head}."
        )));
    }
    let through = page.through;
    let mut out = format!(r#"{{"pos":"{head}","through":"{through}","events":["#).into_bytes();
    for (event, frame) in page.events().zip(encode::frames(&page, &app.hub.names)) {
        out.extend_from_slice(&match event {
            Event::Message(message) => encode::positioned(&frame, Pos::of(message.seq)),
            Event::Change(_) => frame,
        });
        out.push(b',');
    }
    out.pop_if(|last| *last == b',');
    out.extend_from_slice(b"]}");
    let mut response = json(out);
    shares::keep(&mut response, memory);
    add_position(&mut response, era, head);
    Ok(response)
}
