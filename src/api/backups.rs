//! The routes that `accord backup create` uses, and the one that ends the pause after a restore.

use std::convert::Infallible;
use std::sync::Arc;

use accord_raft::WriteError;
use accord_raft::backup::GROUPS_MAX;
use accord_raft::backup::Request;
use accord_raft::machine::directory::RecordBackup;
use axum::body::Body;
use axum::extract::State;
use axum::http::StatusCode;
use axum::http::header;
use axum::response::IntoResponse as _;
use axum::response::Response;
use futures_util::stream;

use super::extract::Json;
use super::json_of;
use crate::ops::app::App;
use crate::protocol::problem::Problem;
use crate::protocol::problem::RetryAdvice;
use accord_common::backup::Begun;
use accord_common::backup::FinishRequest;
use accord_common::backup::Group;
use accord_common::backup::ReadRequest;

pub async fn begin(State(app): State<Arc<App>>) -> Result<Response, Problem> {
    let begun = app.node.begin_backup().await.map_err(problem)?;
    Ok(json_of(&Begun {
        cluster: app.cluster.clone(),
        cluster_id: begun.cluster_id,
        era: begun.era,
        feature_level: app.node.feature_level(),
        timestamp: begun.time_ms,
        groups: begun.groups,
    }))
}

pub async fn read(
    State(app): State<Arc<App>>,
    Json(request): Json<ReadRequest>,
) -> Result<Response, Problem> {
    if request.groups.len() > GROUPS_MAX {
        return Err(Problem::bad_request(format!(
            "The field \"groups\" may have {GROUPS_MAX} items."
        )));
    }
    let request = Request {
        cluster_id: request.cluster_id,
        groups: request.groups.iter().map(Group::wanted).collect(),
        entries: request.entries,
        base: request.base,
        skip_unreadable: request.skip_unreadable,
    };
    let frames = app.node.read_backup(request).await.map_err(problem)?;
    let pieces = stream::unfold(frames, |mut frames| async {
        let piece = frames.next().await?;
        Some((Ok::<_, Infallible>(piece), frames))
    });
    let headers = [
        (header::CONTENT_TYPE, "application/octet-stream"),
        (header::CACHE_CONTROL, "no-store"),
    ];
    Ok((headers, Body::from_stream(pieces)).into_response())
}

pub async fn finish(
    State(app): State<Arc<App>>,
    Json(request): Json<FinishRequest>,
) -> Result<StatusCode, Problem> {
    record(&app, RecordBackup::Finish(request.began)).await
}

pub async fn resume(State(app): State<Arc<App>>) -> Result<StatusCode, Problem> {
    record(&app, RecordBackup::Resume).await
}

async fn record(app: &App, change: RecordBackup) -> Result<StatusCode, Problem> {
    app.node.record_backup(change).await.map_err(problem)?;
    Ok(StatusCode::NO_CONTENT)
}

fn problem(error: WriteError) -> Problem {
    Problem::of_write(error, RetryAdvice::Idempotent)
}
