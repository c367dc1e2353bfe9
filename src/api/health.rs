//! `/livez` and `/readyz`, for load balancers and supervisors.

use std::sync::Arc;

use axum::extract::State;
use axum::response::Response;

use super::json;
use crate::ops::app::App;
use crate::protocol::problem::Kind;
use crate::protocol::problem::Problem;

/// The process answers. Nothing else is asked: restarting a node because its peers are away would
/// not help.
pub async fn live() -> Response {
    json(b"{\"live\":true}".to_vec())
}

/// This node can serve writes and fresh reads now.
pub async fn ready(State(app): State<Arc<App>>) -> Result<Response, Problem> {
    match app.ready() {
        Ok(()) => Ok(json(b"{\"ready\":true}".to_vec())),
        Err(reason) => Err(Problem::new(Kind::NOT_READY, reason)),
    }
}
