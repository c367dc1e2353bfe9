//! `/api/users/{user}`: deletes and exports all data of one user.

mod cursor;
pub mod export;

use std::sync::Arc;

use accord_raft::DeletionProgress;
use accord_raft::DeletionState;
use axum::Extension;
use axum::extract::State;
use axum::http::StatusCode;
use axum::response::Response;
use serde::Serialize;
use uuid::Uuid;

use super::json_of;
use crate::access::Caller;
use crate::ops::app::App;
use crate::ops::users;
use crate::protocol::path::User;
use crate::protocol::problem::Problem;

#[derive(Serialize)]
struct DeletionView {
    #[serde(flatten)]
    state: StateView,
    requested_at: u64,
    #[serde(skip_serializing_if = "Option::is_none")]
    deleted_at: Option<u64>,
    messages: u64,
    reactions: u64,
    scheduled: u64,
    jobs: u64,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    unreadable_channels: Vec<UnreadableView>,
}

#[derive(Serialize)]
struct UnreadableView {
    id: Uuid,
    server_id: Uuid,
    name: String,
}

#[derive(Serialize)]
#[serde(tag = "state", rename_all = "snake_case")]
enum StateView {
    Queued {
        ahead: u64,
    },
    Deleting {
        channels_scanned: u64,
        channels: u64,
        #[serde(skip_serializing_if = "Option::is_none")]
        channel: Option<Uuid>,
    },
    Erasing {
        nodes_down: Vec<u64>,
    },
    Done,
}

pub async fn delete(
    State(app): State<Arc<App>>,
    Extension(caller): Extension<Caller>,
    User(user): User,
) -> Result<(StatusCode, Response), Problem> {
    let progress = Box::pin(users::delete(&app, &caller, &user)).await?;
    Ok((StatusCode::ACCEPTED, respond(progress)))
}

pub async fn deletion(State(app): State<Arc<App>>, User(user): User) -> Result<Response, Problem> {
    users::progress(&app, &user).await.map(respond)
}

fn respond(progress: DeletionProgress) -> Response {
    let record = progress.record;
    let unreadable = progress.unreadable.into_iter().map(|it| UnreadableView {
        id: Uuid::from_bytes(it.id),
        server_id: Uuid::from_bytes(it.server),
        name: it.name,
    });
    let state = match progress.state {
        DeletionState::Queued { ahead } => StateView::Queued { ahead },
        DeletionState::Deleting {
            channels_scanned,
            channels,
            channel,
        } => StateView::Deleting {
            channels_scanned,
            channels,
            channel: channel.map(|it| Uuid::from_bytes(it.id)),
        },
        DeletionState::Erasing { nodes_down } => StateView::Erasing { nodes_down },
        DeletionState::Done => StateView::Done,
    };
    json_of(&DeletionView {
        state,
        requested_at: record.requested_ms,
        deleted_at: record.finished_ms,
        messages: record.removed.messages,
        reactions: record.removed.reactions,
        scheduled: record.removed.scheduled,
        jobs: record.removed.jobs,
        unreadable_channels: unreadable.collect(),
    })
}
