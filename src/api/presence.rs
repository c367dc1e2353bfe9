//! `/api/servers/{server}/channels/{channel}/presence`: who is here, as this node knows it.

use std::sync::Arc;

use accord_raft::GroupId;
use axum::extract::State;
use axum::response::Response;

use super::extract::ChannelIds;
use super::json_of;
use super::problem::Problem;
use super::problem::Subject;
use crate::app::App;

pub async fn show(State(app): State<Arc<App>>, ids: ChannelIds) -> Result<Response, Problem> {
    let channel = app.node.channel(ids.server, ids.channel).await;
    let channel = channel.map_err(|error| Problem::of_read(error, Subject::Channel))?;
    Ok(json_of(&app.hub.presence.sample(GroupId(channel.group))))
}
