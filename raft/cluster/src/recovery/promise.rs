//! What a replica without a memory does before it is opened: it asks all other voters for their terms, and saves
//! the vote that keeps its forgotten promises.

use std::collections::BTreeMap;
use std::time::Duration;

use accord_storage as storage;
use accord_transport::NodeId;

use super::rules;
use super::state::Recovery;
use crate::api::ReadError;
use crate::group::Group;
use crate::group::storage_error;
use crate::kind;
use crate::witness::Witness;

/// How long another voter may take to report its term, or who leads.
pub(super) const INQUIRY_DEADLINE: Duration = Duration::from_secs(2);

/// # Errors
/// `Recovering` if not all have answered, `Stopping`, or `Storage` if the vote cannot be saved.
pub(crate) async fn promise(
    recovery: &Recovery,
    witness: &Witness,
    group: &Group,
    stored: &storage::Group,
) -> Result<(), ReadError> {
    let ctx = &group.ctx;
    let others = others(witness, group);
    let is_away = |node: &NodeId| !ctx.is_up(*node);
    let away: Vec<NodeId> = others.iter().copied().filter(is_away).collect();
    if !away.is_empty() {
        // Being asked opens the group on the others, in vain as long as one of them is missing.
        return Err(waits_for(recovery, group, &away));
    }
    let reported = inquire(group, &others).await;
    let term = match rules::promised_term(&others, |node| reported.get(&node).copied()) {
        Ok(term) => term,
        Err(silent) => return Err(waits_for(recovery, group, &silent)),
    };
    let vote = storage::Vote {
        term,
        node: ctx.node(),
        committed: false,
    };
    let (sender, saved) = tokio::sync::oneshot::channel();
    let done = move |result| {
        // A receiver that is gone belongs to a node that stops.
        let _ = sender.send(result);
    };
    stored.save_vote(vote, Box::new(done));
    match saved.await {
        Ok(result) => result.map_err(storage_error),
        Err(_) => Err(ReadError::Stopping),
    }
}

/// The terms of those that answer.
async fn inquire(group: &Group, others: &[NodeId]) -> BTreeMap<NodeId, u64> {
    let calls = others.iter().filter_map(|node| {
        let call = group.ask(*node, kind::TERM, INQUIRY_DEADLINE)?;
        Some(async move { (*node, call.await) })
    });
    let mut reported = BTreeMap::new();
    for (node, answer) in futures_util::future::join_all(calls).await {
        match answer {
            Ok(body) => match kind::number(&body) {
                Some(term) => drop(reported.insert(node, term)),
                None => tracing::warn!(node, "an answer to an inquiry cannot be read"),
            },
            Err(error) => {
                tracing::debug!(group = group.id.0, node, %error, "an inquiry was not answered");
            }
        }
    }
    reported
}

fn waits_for(recovery: &Recovery, group: &Group, nodes: &[NodeId]) -> ReadError {
    if !recovery.may_say() {
        return ReadError::Recovering;
    }
    if nodes.is_empty() {
        tracing::error!(
            group = group.id.0,
            "a group had its only replica on the disk that was lost; it cannot recover"
        );
    } else {
        tracing::warn!(
            group = group.id.0,
            waits_for = ?nodes,
            "a group cannot recover before these nodes answer"
        );
    }
    ReadError::Recovering
}

/// The other replicas that have anything which counts: all, but where an operator has decided that one node's
/// copy does.
pub(super) fn others(witness: &Witness, group: &Group) -> Vec<NodeId> {
    let source = witness.sole_source();
    let mut others = group.replicas().unwrap_or_default();
    others.retain(|node| *node != group.ctx.node() && source.is_none_or(|source| source == *node));
    others
}
