//! `/livez` and `/readyz`, for load balancers and supervisors.

use std::sync::Arc;

use axum::extract::State;
use axum::response::Response;

use super::json;
use crate::ops::app::App;
use crate::protocol::problem::Kind;
use crate::protocol::problem::Problem;

/// Reports that the process is responsive. It checks nothing else, because restarting a node does not help
/// when its peers are down.
pub async fn live() -> Response {
    json(b"{\"live\":true}".to_vec())
}

/// Reports whether this node can serve writes and linearizable reads.
pub async fn ready(State(app): State<Arc<App>>) -> Result<Response, Problem> {
    match app.ready() {
        Ok(()) => Ok(json(b"{\"ready\":true}".to_vec())),
        Err(reason) => Err(Problem::new(Kind::NOT_READY, reason)),
    }
}
