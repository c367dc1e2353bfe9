//! `/api/dev/nodes`: adds and removes nodes for the page's buttons. Available only under `accord dev`.
//!
//! This node makes the change and then tells the supervisor, so that a refusal reaches the page in the response.

use std::net::SocketAddr;
use std::net::TcpListener;
use std::net::ToSocketAddrs as _;
use std::sync::Arc;

use accord_raft::ClusterChange;
use accord_raft::NodeState;
use accord_raft::Roster;
use axum::extract::State;
use axum::http::HeaderMap;
use axum::http::StatusCode;
use serde_json::json;
use tokio::sync::watch;

use super::HandlerResult;
use super::dev;
use crate::api::json_of;
use crate::config::supervisor::NODES_MAX;
use crate::config::supervisor::Supervisor;
use crate::config::supervisor::SupervisorCommand;
use crate::ops::app::App;
use crate::ops::membership;
use crate::protocol::path::NodeInPath;
use crate::protocol::problem::Problem;

/// The number of ports tried for each address of a new node.
const PORTS_TRIED_MAX: usize = 200;

/// Registers a node on free ports. The supervisor then starts it.
pub async fn add(State(app): State<Arc<App>>, request: HeaderMap) -> HandlerResult {
    let supervisor = dev::admit(&app, &request)?;
    let refusal = |detail: String| Problem::new(membership::IMPOSSIBLE_CHANGE, detail);
    let (roster, own) = (app.roster(), app.node.id());
    if roster.nodes.len() >= usize::from(NODES_MAX) {
        return Err(refusal(format!(
            "A local cluster has at most {NODES_MAX} nodes."
        )));
    }
    let found = accord_raft::blocking(move || free_addresses(&roster, own)).await;
    let Ok(Some((api, peer))) = found else {
        return Err(refusal(format!(
            "No port is free after those of node {own}."
        )));
    };
    let change = ClusterChange::Add {
        id: None,
        api: api.clone(),
        peer: peer.clone(),
        zone: None,
    };
    // A task, because the supervisor must hear of the node even if the client disconnects.
    let adding = accord_raft::spawn(async move {
        let added = membership::change(&app, change, None, false).await?;
        let node = added.node.expect("an addition returns its node");
        dev::send(supervisor, &SupervisorCommand::Join { node, api, peer })?;
        Ok::<_, Problem>(node)
    });
    let node = adding.await.map_err(|_| Problem::stopping())??;
    let mut response = json_of(&json!({ "id": node }));
    *response.status_mut() = StatusCode::CREATED;
    Ok(response)
}

pub async fn remove(
    State(app): State<Arc<App>>,
    NodeInPath(node): NodeInPath,
    request: HeaderMap,
) -> Result<StatusCode, Problem> {
    let supervisor = dev::admit(&app, &request)?;
    let was_leaving = app.roster().state(node) == Some(NodeState::Leaving);
    membership::change(&app, ClusterChange::Remove(node), None, false).await?;
    if !was_leaving {
        accord_raft::spawn(report_removal(app.node.roster(), supervisor, node));
    }
    Ok(StatusCode::ACCEPTED)
}

/// Tells the supervisor when the node is gone. A node that is down cannot tell it by its exit code.
async fn report_removal(
    mut roster: watch::Receiver<Arc<Roster>>,
    supervisor: Supervisor,
    node: u64,
) {
    if roster
        .wait_for(|it| it.removed.contains(&node))
        .await
        .is_ok()
    {
        // The pipe breaks only when the supervisor exits.
        let _ = supervisor.send(&SupervisorCommand::Removed(node));
    }
}

/// Returns free client and peer addresses on the hosts of node `own`. Where possible, ports rise with the ids.
fn free_addresses(roster: &Roster, own: u64) -> Option<(String, String)> {
    let model = roster.nodes.get(&own)?;
    let highest = roster.nodes.keys().chain(&roster.removed).max()?;
    let step = u16::try_from(highest - own + 1).unwrap_or(1);
    // The ports of a killed node can be bound, but it needs them again.
    let members = roster.nodes.values();
    let addresses = members.flat_map(|member| [&member.api, &member.peer]);
    let mut taken: Vec<u16> = addresses.filter_map(|it| Some(split(it)?.1)).collect();
    let mut after = |address: &str| {
        let (host, port) = split(address)?;
        let local = address.to_socket_addrs().ok()?.next()?.ip();
        let mut ports = (port.checked_add(step)?..=u16::MAX).take(PORTS_TRIED_MAX);
        let can_bind = |port| TcpListener::bind(SocketAddr::new(local, port)).is_ok();
        let free = ports.find(|port| !taken.contains(port) && can_bind(*port))?;
        taken.push(free);
        Some(format!("{host}:{free}"))
    };
    Some((after(&model.api)?, after(&model.peer)?))
}

fn split(address: &str) -> Option<(&str, u16)> {
    let (host, port) = address.rsplit_once(':')?;
    Some((host, port.parse().ok()?))
}
