//! Asks every node for its part of a server's usage.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use accord_machine::directory::QUOTA_LEVEL;
use accord_runtime::lock::lock;
use accord_transport::NodeId;
use accord_transport::Peer;
use accord_transport::Rejection;
use futures_util::future::join_all;

use super::Question;
use super::ServerId;
use super::Usage;
use super::shares;
use super::shares::Shares;
use crate::api::ServerUsage;
use crate::rpc::Request;
use crate::rpc::format::Bincode;

/// The time for which a node's meter is awaited. The other replicas then stand in for it.
const MEASURE_TIMEOUT: Duration = Duration::from_secs(3);
const PEER_DEADLINE: Duration = Duration::from_secs(4);
/// The decoding limit. A share takes under 100 bytes, and a node has one for each set of voters.
const RESPONSE_BYTES_MAX: usize = 8 << 20;

/// Measures the receiver's replicas of a server. The response is `None` if that takes too long.
pub(crate) struct ReadUsage;

impl Request for ReadUsage {
    const KIND: u8 = 45;
    const LEVEL: u32 = QUOTA_LEVEL;
    type Body = Bincode<ServerId, 64>;
    type Response = Bincode<Option<Shares>, RESPONSE_BYTES_MAX>;
}

pub(crate) async fn serve(
    usage: Arc<Usage>,
    _: NodeId,
    server: ServerId,
) -> Result<Option<Shares>, Rejection> {
    let holding = usage.ask(server, Question::Everything, MEASURE_TIMEOUT);
    Ok(holding.await.map(|holding| holding.shares))
}

/// Returns `None` if no replica of some channel has been measured in time.
pub(crate) async fn of(usage: &Usage, server: ServerId) -> Option<ServerUsage> {
    let ctx = &usage.groups.ctx;
    let peers = ctx.peers().into_iter().filter(Peer::is_up);
    let calls = peers.map(|peer| async move {
        let shares = ReadUsage::call(&peer, &server, PEER_DEADLINE).await;
        Some((peer.node(), shares.ok()??))
    });
    let (listed, measured, responses) = tokio::join!(
        usage.ask(server, Question::Channels, MEASURE_TIMEOUT),
        usage.ask(server, Question::Everything, MEASURE_TIMEOUT),
        join_all(calls),
    );
    let mut nodes: BTreeMap<NodeId, Shares> = responses.into_iter().flatten().collect();
    nodes.extend(measured.map(|holding| (ctx.node(), holding.shares)));
    let listed = listed?;
    let size = shares::sum(Some(&listed.counts), nodes.values());
    let is_covered = |voters: &Vec<NodeId>| voters.iter().any(|node| nodes.contains_key(node));
    let is_complete = listed.counts.keys().all(is_covered);
    fill_gaps(usage, server, nodes);
    is_complete.then_some(ServerUsage {
        stored_bytes: size.bytes,
        channels: listed.channels,
        messages: size.messages,
    })
}

/// Gives a new quota the shares that have not been reported yet. It replaces none, because a report may be newer.
fn fill_gaps(usage: &Usage, server: ServerId, nodes: BTreeMap<NodeId, Shares>) {
    let state = &mut *lock(&usage.state);
    if state.limits_size(&server) {
        let reports = state.reports.entry(server).or_default();
        for (node, shares) in nodes {
            reports.entry(node).or_insert(shares);
        }
        state.sum(&server);
    }
}
