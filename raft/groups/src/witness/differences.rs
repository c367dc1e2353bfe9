//! Finds the groups whose histories have diverged (docs/adr/0027).
//!
//! Histories can diverge if a rolled-back disk is detected too late, after it has replicated with a node that
//! could not detect the rollback. Entries that only one side has must not be overwritten, and two histories
//! must not be served, so a node that finds a difference stops.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use accord_consensus::UnopenedRows;
use accord_machine::DIRECTORY;
use accord_machine::directory;
use accord_machine::directory::RULES_LEVEL;
use accord_machine::directory::moves;
use accord_runtime::pause;
use accord_storage::GroupId;
use accord_transport::NodeId;
use accord_transport::Rejection;
use accord_transport::codec;
use bytes::Bytes;
use futures_util::future::join_all;
use tokio::time::Instant;

use super::INTRODUCTION_TIMEOUT;
use super::Refusal;
use super::Witness;
use super::stamp::Stamp;
use crate::context::Context;
use crate::rpc;
use crate::rpc::Request;
use crate::rpc::format::Bincode;
use crate::rpc::format::Raw;

/// The maximum number of channels per request. Their stamps take at most 192 KiB.
const PAGE_CHANNELS: usize = 4_096;
const BYTES_MAX: usize = 256 << 10;
/// The timeout for a request. The peer reads one log entry per channel.
const DEADLINE: Duration = Duration::from_secs(5);
const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// The limit on further attempts with one peer, and the delay after each. Only attempts on a live link count.
const RETRIES_MAX: usize = 30;
const RETRY_DELAY: Duration = Duration::from_secs(2);
/// The maximum number of channels listed by name. The rest are only counted.
const LISTED_MAX: usize = 50;

/// A position in a group's log: group id, term and index.
type Position = (u64, u64, u64);

/// Checks whether the receiver has other entries at these positions. [`serve`] describes the response.
pub struct CompareLogs;

impl Request for CompareLogs {
    const KIND: u8 = 27;
    const LEVEL: u32 = RULES_LEVEL;
    type Body = Bincode<Vec<Position>, BYTES_MAX>;
    type Response = Raw;
}

/// Compares this node's applied entries with those of its peers, and stops this node if any differ. A node that has
/// just started opens no replica until it has tried each peer once. The peers that it missed are compared later.
pub(super) async fn report(witness: Arc<Witness>, rolled_back: NodeId) {
    let ctx = &witness.ctx;
    let (mut diverged, mut missed) = (BTreeSet::new(), Vec::new());
    for node in witness.others() {
        if node == rolled_back {
            continue;
        }
        if !(wait_for_link(ctx, node).await && compare(ctx, node, &mut diverged).await) {
            missed.push(node);
        }
    }
    stop_if_diverged(&witness, &diverged, rolled_back).await;
    witness.gate.send_modify(|gate| gate.comparisons -= 1);
    let retries = missed
        .into_iter()
        .map(|node| retry(&witness, node, rolled_back));
    ctx.until_stopping(join_all(retries)).await;
}

/// Compares the histories once the peer has connected.
async fn retry(witness: &Arc<Witness>, node: NodeId, rolled_back: NodeId) {
    let (ctx, mut introductions) = (&witness.ctx, witness.met.subscribe());
    for _ in 0..RETRIES_MAX {
        while !wait_for_link(ctx, node).await {
            if !ctx.nodes().contains(&node) || introductions.changed().await.is_err() {
                return;
            }
        }
        let mut diverged = BTreeSet::new();
        let is_complete = compare(ctx, node, &mut diverged).await;
        stop_if_diverged(witness, &diverged, rolled_back).await;
        if is_complete {
            return;
        }
        pause(RETRY_DELAY).await;
    }
    tracing::error!(
        "node {rolled_back} has run on two copies of its data, and this node cannot compare its histories with those \
         of node {node}"
    );
}

/// Adds the groups whose histories differ on `node`. Returns false if a request failed.
async fn compare(ctx: &Context, node: NodeId, diverged: &mut BTreeSet<GroupId>) -> bool {
    let rows = UnopenedRows::new(ctx.store.clone(), DIRECTORY);
    let mut page = Some((vec![DIRECTORY], 1));
    while let Some((groups, next)) = page {
        let Some(found) = differing(ctx, node, &groups).await else {
            return false;
        };
        diverged.extend(found);
        page = channels_with(ctx, &rows, node, next).await;
    }
    true
}

async fn stop_if_diverged(
    witness: &Arc<Witness>,
    diverged: &BTreeSet<GroupId>,
    rolled_back: NodeId,
) {
    if diverged.is_empty() {
        return;
    }
    let rows = UnopenedRows::new(witness.ctx.store.clone(), DIRECTORY);
    let (why, witness) = (describe(&rows, diverged, rolled_back), Arc::clone(witness));
    let stop = move || witness.stop_if_at_fault(Err(Refusal::SelfOutOfDate(why.into())));
    // The result repeats the reason.
    let _ = accord_runtime::blocking(stop).await;
}

fn describe(rows: &UnopenedRows, diverged: &BTreeSet<GroupId>, rolled_back: NodeId) -> String {
    let name = |group: &GroupId| match directory::channel_of_group(rows, group.0) {
        Ok(Some(it)) => format!("{:?} ({})", it.name, uuid::Uuid::from_bytes(it.id)),
        _ if *group == DIRECTORY => "the directory".to_owned(),
        _ => format!("group {group}"),
    };
    let names: Vec<_> = diverged.iter().take(LISTED_MAX).map(name).collect();
    format!(
        "{} histories differ between this node and the others, because node {rolled_back} has run on two copies of its \
         data: {}. Stop all nodes, keep their data directories, and run `accord recover` on the node whose history you \
         want to keep",
        diverged.len(),
        names.join(", ")
    )
}

/// Waits briefly for a link to the peer, since this node may have just started. Returns whether the link is
/// up.
async fn wait_for_link(ctx: &Context, node: NodeId) -> bool {
    let end = Instant::now() + INTRODUCTION_TIMEOUT;
    while !ctx.is_up(node) && Instant::now() < end {
        pause(POLL_INTERVAL).await;
    }
    ctx.is_up(node)
}

/// Returns a page of the channels that both this node and `node` replicate, starting at group `from`, and the
/// start of the next page.
async fn channels_with(
    ctx: &Context,
    rows: &UnopenedRows,
    node: NodeId,
    from: u64,
) -> Option<(Vec<GroupId>, u64)> {
    let (rows, this_node) = (rows.clone(), ctx.node());
    let read_channel_page = move || read_channel_page(&rows, &[this_node, node], from);
    accord_runtime::blocking(read_channel_page)
        .await
        .ok()?
        .ok()
        .flatten()
}

fn read_channel_page(
    rows: &UnopenedRows,
    nodes: &[NodeId],
    from: u64,
) -> Result<Option<(Vec<GroupId>, u64)>, accord_machine::MachineError> {
    let end = directory::next_group(rows)?;
    let mut channels = Vec::new();
    let mut group = from;
    while group < end && channels.len() < PAGE_CHANNELS {
        let found = moves::placed_channel(rows, group)?;
        let shared = found.filter(|(_, it)| nodes.iter().all(|node| it.voters.contains(node)));
        channels.extend(shared.map(|_| GroupId(group)));
        group += 1;
    }
    Ok((from < end).then_some((channels, group)))
}

/// Returns the groups in which `node` and this node have applied different entries, or `None` if it does not respond.
/// Logs that diverge never match again, so comparing the last index that both have applied is enough.
async fn differing(ctx: &Context, node: NodeId, groups: &[GroupId]) -> Option<Vec<GroupId>> {
    let peer = ctx.peer(node)?;
    let reported = rpc::positions::fetch(&peer, groups, DEADLINE).await.ok()?;
    let common = groups.iter().zip(reported).filter_map(|(group, theirs)| {
        let ours = ctx.store.position(*group).ok()?.applied?;
        let index = ours.index.min(theirs.position.applied?.index);
        let stamp = Stamp::read(&ctx.store, *group, index).ok()?;
        let term = stamp
            .map(|it| it.term)
            .or((index == ours.index).then_some(ours.term))?;
        Some(((group.0, term, index), stamp))
    });
    let (positions, ours): (Vec<Position>, Vec<_>) = common.unzip();
    let answer = CompareLogs::call(&peer, &positions, DEADLINE).await.ok()?;
    let (terms_differ, stamps) = answer.split_at_checked(positions.len())?;
    // Older versions send no stamps.
    let theirs = codec::decode::<Vec<Option<Stamp>>, BYTES_MAX>(stamps).unwrap_or_default();
    let differs = |at: &usize| {
        let stamps = ours[*at].zip(theirs.get(*at).copied().flatten());
        terms_differ[*at] != 0 || stamps.is_some_and(|(ours, theirs)| ours.conflicts_with(theirs))
    };
    Some(
        (0..positions.len())
            .filter(differs)
            .map(|at| GroupId(positions[at].0))
            .collect(),
    )
}

/// Returns one byte per position, which is 1 if the local log has an entry of another
/// term there, and then the stamps of those entries.
///
/// # Errors
/// If an entry cannot be read.
pub fn serve(ctx: &Arc<Context>, _: NodeId, positions: Vec<Position>) -> Result<Bytes, Rejection> {
    let (mut answer, mut stamps) = (Vec::new(), Vec::new());
    for (group, term, index) in positions {
        let stamp = Stamp::read(&ctx.store, GroupId(group), index).map_err(Rejection::of)?;
        answer.push(u8::from(stamp.is_some_and(|it| it.term != term)));
        stamps.push(stamp);
    }
    answer.extend(codec::encode(&stamps));
    Ok(answer.into())
}
