//! Searches the channels of a server that a caller may read.

use std::sync::Arc;

use accord_raft::Consistency;
use accord_raft::ReadMemory;
use accord_raft::SEARCH_CHANNELS_MAX;
use accord_raft::machine::channel::Matches;
use accord_raft::machine::channel::SearchQuery;
use axum::http::StatusCode;
use uuid::Uuid;

use super::app::App;
use super::lists::ChannelList;
use super::server_members;
use super::server_members::read_failed;
use crate::access::Caller;
use crate::access::rights::Scope;
use crate::protocol::problem::Kind;
use crate::protocol::problem::Problem;

/// The number of channels per read of the directory. Each further one takes a turn in the pool `scans`.
const PAGE_CHANNELS: usize = 500;

const TOO_MANY_CHANNELS: Kind = Kind::new(
    "too-many-channels",
    StatusCode::CONFLICT,
    "Too many channels",
);

pub async fn in_server(
    app: &Arc<App>,
    caller: Caller,
    server: Uuid,
    query: &SearchQuery,
    consistency: Consistency,
    memory: &mut ReadMemory,
) -> Result<Matches, Problem> {
    server_members::require_level(app).await?;
    // A list ignores a name that the caller may not use. Here the caller would take its own matches for that user's.
    if let Some(user) = caller.acting_user() {
        let scope = Scope::Server(server.into_bytes());
        caller.require_user(&app.access, user, scope).await?;
    }
    let list = ChannelList::new(Arc::clone(app), caller, server, consistency).await?;
    let (mut listed, mut after, mut turn) = (Vec::new(), None, None);
    loop {
        let page = list.page(after, PAGE_CHANNELS).await.map_err(read_failed)?;
        drop(turn);
        listed.extend(page.items);
        if listed.len() > SEARCH_CHANNELS_MAX {
            let detail = format!(
                "A search covers at most {SEARCH_CHANNELS_MAX} channels, and this caller can read more in this server. \
                 Search single channels instead."
            );
            return Err(Problem::new(TOO_MANY_CHANNELS, detail));
        }
        after = page.next;
        if after.is_none() {
            break;
        }
        tokio::task::yield_now().await;
        turn = Some(app.node.scan_turn(memory).await.map_err(read_failed)?);
    }
    let channels: Vec<_> = listed.iter().map(|it| &it.channel).collect();
    let found = app.node.search(memory, &channels, query, consistency).await;
    found.map_err(read_failed)
}
