//! Changes and lists the batches that any node has handed out.

use std::sync::Arc;
use std::time::Duration;

use accord_machine::directory::subscriptions::SubscriptionId;
use accord_transport::NodeId;
use accord_transport::Rejection;
use bincode::Decode;
use bincode::Encode;
use futures_util::future::join_all;

use crate::api::BATCH_CONTROL_LEVEL;
use crate::api::BatchAction;
use crate::api::FAILING_BATCHES_MAX;
use crate::api::FailingBatch;
use crate::api::Receipt;
use crate::groups::Groups;
use crate::rpc::Request;
use crate::rpc::format::Bincode;

const DEADLINE: Duration = Duration::from_secs(2);

pub(crate) struct ControlBatches;

impl Request for ControlBatches {
    const KIND: u8 = 70;
    const LEVEL: u32 = BATCH_CONTROL_LEVEL;
    type Body = Bincode<(SubscriptionId, Control), { 128 << 10 }>;
    type Response = Bincode<Controlled, { 128 << 10 }>;
}

#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub(crate) enum Control {
    Act(BatchAction, Vec<Receipt>),
    ListFailing,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub(crate) struct Controlled {
    changed: Vec<Receipt>,
    failing: Vec<FailingBatch>,
}

/// Returns the receipts whose batches were changed.
pub(crate) async fn act(
    groups: &Arc<Groups>,
    id: SubscriptionId,
    receipts: &[Receipt],
    action: BatchAction,
) -> Vec<Receipt> {
    let mut requests = Vec::new();
    for node in groups.ctx.nodes() {
        let own: Vec<_> = receipts
            .iter()
            .filter(|it| it.node == node)
            .copied()
            .collect();
        if !own.is_empty() {
            requests.push(ask(groups, node, (id, Control::Act(action, own))));
        }
    }
    let responses = join_all(requests).await;
    responses.into_iter().flat_map(|it| it.changed).collect()
}

/// Lists the failing batches of the nodes that respond, oldest channel first.
pub(crate) async fn failing(groups: &Arc<Groups>, id: SubscriptionId) -> Vec<FailingBatch> {
    if !groups.witness.has_level(BATCH_CONTROL_LEVEL) {
        return Vec::new();
    }
    let list = |node| ask(groups, node, (id, Control::ListFailing));
    let responses = join_all(groups.ctx.nodes().into_iter().map(list)).await;
    let mut all: Vec<_> = responses.into_iter().flat_map(|it| it.failing).collect();
    // A former leader keeps its batch until the next retry is due.
    all.sort_by_key(|it| {
        (
            it.batch.receipt.group,
            std::cmp::Reverse(it.batch.receipt.expires_ms),
        )
    });
    all.dedup_by_key(|it| it.batch.receipt.group);
    all.truncate(FAILING_BATCHES_MAX);
    all
}

pub(crate) fn serve(
    groups: &Arc<Groups>,
    _: NodeId,
    (id, control): (SubscriptionId, Control),
) -> Result<Controlled, Rejection> {
    let mut response = Controlled::default();
    match control {
        Control::Act(action, mut receipts) => {
            receipts.retain(|it| groups.backlog.act(id, it, action));
            response.changed = receipts;
        }
        Control::ListFailing => response.failing = groups.backlog.failing(&id),
    }
    Ok(response)
}

/// A node that cannot be reached loses its leases anyway, so its response counts as empty.
async fn ask(groups: &Arc<Groups>, node: NodeId, request: (SubscriptionId, Control)) -> Controlled {
    match groups.ctx.peer(node) {
        Some(peer) if peer.is_up() => ControlBatches::call(&peer, &request, DEADLINE)
            .await
            .unwrap_or_default(),
        _ if node == groups.ctx.node() => serve(groups, node, request).unwrap_or_default(),
        _ => Controlled::default(),
    }
}
