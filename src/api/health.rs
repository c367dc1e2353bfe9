//! `/livez` and `/readyz`, for load balancers and supervisors, and `/stoppable`, for rolling restarts.

use std::sync::Arc;

use axum::extract::RawQuery;
use axum::extract::State;
use axum::http::StatusCode;
use axum::response::Response;
use serde::Serialize;

use super::json;
use super::json_of;
use crate::ops::app::App;
use crate::ops::membership::UNKNOWN_NODE;
use crate::parse::query::Query;
use crate::protocol::problem::Kind;
use crate::protocol::problem::Number;
use crate::protocol::problem::Problem;

const NOT_STOPPABLE: Kind = Kind::new(
    "not-stoppable",
    StatusCode::SERVICE_UNAVAILABLE,
    "The node is needed",
);

#[derive(Debug, Serialize)]
struct Stoppable {
    stoppable: bool,
    node: u64,
    small_groups: u64,
}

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

/// Reports whether every group of a node keeps a majority of complete replicas without it.
pub async fn stoppable(
    State(app): State<Arc<App>>,
    RawQuery(query): RawQuery,
) -> Result<Response, Problem> {
    let query = Query::parse(query.as_deref())?;
    // With a mistyped name, the caller would take this node's answer for another's.
    if (query.pairs()).any(|(name, _)| !["node", "token"].contains(&name)) {
        return Err(Problem::bad_request(
            "The only query parameter is \"node\".",
        ));
    }
    let node = query.number("node", 1..=u64::MAX)?;
    let node = node.unwrap_or_else(|| app.node.id());
    match app.node.redundancy_without(node).await {
        None => Err(Problem::new(
            UNKNOWN_NODE,
            format!("The cluster has no node {node}."),
        )),
        Some(Err(why)) => {
            let detail = format!("It is not known whether node {node} can stop: {why}.");
            Err(Problem::new(NOT_STOPPABLE, detail))
        }
        Some(Ok(found)) if found.without_majority > 0 => {
            let (groups, reason) = (found.without_majority, found.reason());
            let noun = if groups == 1 { "group" } else { "groups" };
            let detail = format!(
                "Without node {node}, {groups} {noun} would lack a majority of complete replicas: {reason}."
            );
            Err(Problem::new(NOT_STOPPABLE, detail).with_number(Number::Groups(groups)))
        }
        Some(Ok(found)) => Ok(json_of(&Stoppable {
            stoppable: true,
            node,
            small_groups: found.small,
        })),
    }
}
