//! `/api/dev`: kills and starts nodes for the page's buttons. Available only under `accord dev`.

use std::sync::Arc;

use axum::extract::Path;
use axum::extract::State;
use axum::extract::rejection::PathRejection;
use axum::http::HeaderMap;
use axum::http::StatusCode;
use axum::http::header;
use axum::response::IntoResponse as _;

use super::HandlerResult;
use crate::access::origin;
use crate::config::supervisor::Supervisor;
use crate::config::supervisor::SupervisorCommand;
use crate::config::supervisor::running_min;
use crate::ops::app::App;
use crate::protocol::problem::Kind;
use crate::protocol::problem::Problem;

type NodeInPath = Result<Path<u64>, PathRejection>;

/// Kills a node. If the target is this node, it may exit before the response is sent.
pub async fn kill(
    State(app): State<Arc<App>>,
    node: NodeInPath,
    request: HeaderMap,
) -> HandlerResult {
    let (supervisor, node) = (admit(&app, &request)?, member(&app, node)?);
    let members = app.node.status().nodes;
    let others = members
        .iter()
        .filter(|other| other.up && other.record.node != node);
    if others.count() < running_min(members.len(), app.access.config.is_open()) {
        let detail = format!("Node {node} stays up: the page needs it to restart the other nodes.");
        return Err(Problem::new(Kind::FORBIDDEN, detail));
    }
    send(supervisor, &SupervisorCommand::Kill(node))
}

pub async fn start(
    State(app): State<Arc<App>>,
    node: NodeInPath,
    request: HeaderMap,
) -> HandlerResult {
    let (supervisor, node) = (admit(&app, &request)?, member(&app, node)?);
    send(supervisor, &SupervisorCommand::Start(node))
}

/// Whether the request comes from this cluster's own page or from a client that is not a browser. Ignores
/// `allowed_origins`. Checks `Host` to prevent DNS rebinding, in which another site resolves its name to
/// 127.0.0.1.
pub fn is_own_page(app: &App, request: &HeaderMap) -> bool {
    let is_known_host =
        !app.siblings.visible_to(request).is_empty() || origin::is_for_loopback(request);
    is_known_host
        && (!request.contains_key(header::ORIGIN)
            || origin::is_same_origin(request, app.tls.clients.is_some())
            || app.siblings.is_sibling_page(request))
}

pub fn admit(app: &App, request: &HeaderMap) -> Result<Supervisor, Problem> {
    let Some(supervisor) = app.supervisor else {
        return Err(Problem::new(
            Kind::UNKNOWN_PATH,
            "This path exists under `accord dev` only.",
        ));
    };
    if !is_own_page(app, request) {
        return Err(Problem::new(
            Kind::FORBIDDEN,
            "Only the cluster's own page may control its nodes.",
        ));
    }
    Ok(supervisor)
}

fn member(app: &App, node: NodeInPath) -> Result<u64, Problem> {
    match node {
        Ok(Path(id)) if app.roster().nodes.contains_key(&id) => Ok(id),
        _ => Err(Problem::bad_request(
            "The cluster has no node with this id.",
        )),
    }
}

pub fn send(supervisor: Supervisor, order: &SupervisorCommand) -> HandlerResult {
    // The pipe breaks only when the supervisor exits, which also stops this node.
    supervisor.send(order).map_err(|_| Problem::stopping())?;
    Ok(StatusCode::ACCEPTED.into_response())
}
