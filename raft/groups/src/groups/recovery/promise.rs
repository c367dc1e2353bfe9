//! The first step of recovery, which runs before the replica opens. It requests the terms of all other
//! voters, and saves a vote that keeps the replica from contradicting its lost votes and acknowledgements.

use std::collections::BTreeMap;
use std::time::Duration;

use accord_consensus::quorum;
use accord_machine::DIRECTORY;
use accord_storage as storage;
use accord_transport::NodeId;

use super::rules::Inquiry;
use super::rules::NoTerm;
use super::rules::Report;
use super::survivors::source::sole_source_of;
use crate::api::ReadError;
use crate::api::storage_error;
use crate::groups::group::Group;
use crate::health::recovery::Recovery;
use crate::rpc::replica::Term;
use crate::witness::Witness;

/// The timeout for a voter to report its term or its leader.
pub const INQUIRY_DEADLINE: Duration = Duration::from_secs(2);

/// The rejection text with which a replica reports its own disk loss. Released versions send the same text,
/// so it is part of the peer protocol.
pub const DISK_LOST: &str = "this node's replica is recovering after a lost disk";

/// The rejection text with which a node reports that it has no replica of the group.
pub(crate) const NO_REPLICA: &str = "this node has no replica of the group";

/// Requests the other voters' terms, and durably saves a vote for this node in the highest term.
///
/// # Errors
/// `Recovering` if the responses are not sufficient yet, `Stopping`, or `Storage` if the vote cannot be
/// saved.
pub async fn promise(
    recovery: &Recovery,
    witness: &Witness,
    group: &Group,
    stored: &storage::Group,
) -> Result<(), ReadError> {
    let ctx = &group.ctx;
    let source = match sole_source_of(witness, group.id).await {
        Ok(source) if source != Some(ctx.node()) => source,
        // The recovery task logs why there is no choice, or imports this node's copy.
        _ => return Err(ReadError::Recovering),
    };
    let others = others(group, source);
    let is_away = |node: &NodeId| !ctx.is_up(*node);
    let away: Vec<NodeId> = others.iter().copied().filter(is_away).collect();
    if !away.is_empty() {
        // An inquiry opens the group on the peers, which is wasted work while any voter is down.
        return Err(log_blocked(recovery, group, &NoTerm::Silent(away)));
    }
    if group.id == DIRECTORY && witness.repairs.are_incomplete() {
        // Clients can find channels as soon as the directory has recovered, and must then see the correct
        // eras.
        return Err(ReadError::Recovering);
    }
    let mut inquiry = Inquiry {
        others: &others,
        known_lost: &[],
        source: witness.repair_source(group.id),
    };
    let decided = match inquire(witness, group, inquiry).await {
        Err(NoTerm::NeedsSecondRound(lost)) => {
            inquiry.known_lost = &lost;
            inquire(witness, group, inquiry).await
        }
        decided => decided,
    };
    let term = decided.map_err(|why| log_blocked(recovery, group, &why))?;
    let vote = storage::Vote {
        term,
        node: ctx.node(),
        committed: false,
    };
    let (sender, saved) = tokio::sync::oneshot::channel();
    let done = move |result| {
        // The receiver is dropped only when the node stops.
        let _ = sender.send(result);
    };
    stored.save_vote(vote, Box::new(done));
    match saved.await {
        Ok(result) => result.map_err(storage_error),
        Err(_) => Err(ReadError::Stopping),
    }
}

/// Runs one round of inquiry, and returns the term to vote in.
async fn inquire(witness: &Witness, group: &Group, inquiry: Inquiry<'_>) -> Result<u64, NoTerm> {
    let calls = inquiry.others.iter().filter_map(|node| {
        let call = group.ask::<Term>(*node, INQUIRY_DEADLINE)?;
        Some(async move { (*node, call.await) })
    });
    let mut reported = BTreeMap::new();
    let placement = group.placement();
    let is_added = |node| {
        placement
            .as_ref()
            .is_some_and(|it| !it.voters.contains(&node))
    };
    for (node, answer) in futures_util::future::join_all(calls).await {
        match answer {
            Ok(term) => drop(reported.insert(node, Report::Term(term))),
            Err(error) if error.is_refusal(DISK_LOST) => {
                reported.insert(node, Report::DiskLost);
            }
            // The move has not admitted this node yet.
            Err(error) if error.is_refusal(NO_REPLICA) && is_added(node) => {
                reported.insert(node, Report::Term(0));
            }
            Err(error) => {
                tracing::debug!(group = group.id.0, node, %error, "a term request failed");
            }
        }
    }
    let term = inquiry.promised_term(|node| reported.get(&node).copied())?;
    // During a move, a majority of all holders is not enough: each voter set needs an intact majority.
    let lost = reported
        .values()
        .filter(|it| **it == Report::DiskLost)
        .count();
    let lacks_majority = placement
        .filter(|it| it.moving.is_some())
        .is_some_and(|it| {
            let smallest = it.voters_min();
            it.voters == [group.ctx.node()] || (lost > 0 && lost + 1 + quorum(smallest) > smallest)
        });
    match lacks_majority && inquiry.source.or(witness.sole_source()).is_none() {
        true => Err(NoTerm::MajorityLost),
        false => Ok(term),
    }
}

/// Logs, with a rate limit, why a group cannot recover yet. Returns `Recovering`.
fn log_blocked(recovery: &Recovery, group: &Group, why: &NoTerm) -> ReadError {
    if matches!(why, NoTerm::MajorityLost) && group.id != DIRECTORY {
        recovery.record_lost_majority();
    }
    match why {
        NoTerm::NeedsSecondRound(_) => {}
        _ if !recovery.should_log() => {}
        NoTerm::Silent(nodes) => tracing::warn!(
            group = group.id.0,
            waits_for = ?nodes,
            "a group cannot recover before these nodes answer"
        ),
        NoTerm::MajorityLost if group.id == DIRECTORY => tracing::error!(
            "a majority of the nodes lost their disks, so rejoining cannot finish: see `accord recover`"
        ),
        NoTerm::MajorityLost => tracing::error!(
            group = group.id.0,
            "a channel lost the majority of its replicas: stop this node and run `accord recover --channels`"
        ),
    }
    ReadError::Recovering
}

/// Returns the other replicas whose state matters. That is all of them, including those that a move adds, or only
/// the group's `source` after `accord recover`.
pub fn others(group: &Group, source: Option<NodeId>) -> Vec<NodeId> {
    let mut others = group.holders().unwrap_or_default();
    others.retain(|node| *node != group.ctx.node() && source.is_none_or(|source| source == *node));
    others
}
