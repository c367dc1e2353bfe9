//! Middleware that shares the directory's write capacity between servers.
//!
//! All servers write to the one directory, and every node applies those writes in order. Limiting them before they
//! enter its log keeps one server's burst from delaying the others' changes, and the checks of rights.

use std::sync::Arc;

use axum::extract::Request;
use axum::extract::State;
use axum::middleware::Next;
use axum::response::IntoResponse as _;
use axum::response::Response;

use super::memory::body_bytes;
use crate::api::extract;
use crate::api::shares;
use crate::ops::app::App;
use crate::protocol::problem::Kind;
use crate::protocol::problem::Problem;

/// A body up to this size counts as one write.
const SINGLE_BYTES_MAX: usize = 128;
/// A longer body usually lists members, and each of those is a change of its own. This is the size of one.
const MEMBER_BYTES: usize = 32;

pub async fn take_turn(State(app): State<Arc<App>>, mut request: Request, next: Next) -> Response {
    let mut members = 0;
    // A slow upload must not hold a large part of the pool, and a body may not declare its length.
    if body_bytes(request.body(), app.limits.request_bytes_max) > SINGLE_BYTES_MAX {
        match extract::read_body(&app, std::mem::take(request.body_mut())).await {
            Ok(bytes) => {
                members = bytes.len().saturating_sub(SINGLE_BYTES_MAX) / MEMBER_BYTES;
                *request.body_mut() = bytes.into();
            }
            Err(error) => return Problem::from(error).into_response(),
        }
    }
    let (pool, share) = (
        &app.pools.directory_writes,
        shares::of(request.extensions()),
    );
    let turn = pool.take_within(share, 1 + members, app.node.request_timeout());
    let Some(_turn) = turn.await else {
        extract::discard(request.into_body()).await;
        let detail = "Too many changes to servers, channels and members are waiting. Nothing was changed. \
                      Retry soon.";
        return Problem::new(Kind::OVERLOADED, detail).into_response();
    };
    next.run(request).await
}
