//! Finds and logs the channels whose histories have diverged (docs/adr/0027).
//!
//! Histories can diverge if a rolled-back disk is detected too late, after it has replicated with a node that
//! could not detect the rollback. Entries that only one side has must not be overwritten before the operator
//! has been warned.

use std::sync::Arc;
use std::time::Duration;

use accord_consensus::UnopenedRows;
use accord_machine::DIRECTORY;
use accord_machine::directory;
use accord_machine::directory::moves;
use accord_runtime::pause;
use accord_storage as storage;
use accord_storage::GroupId;
use accord_storage::LogId;
use accord_storage::Store;
use accord_transport::NodeId;
use accord_transport::codec;
use accord_transport::codec::Malformed;
use bytes::Bytes;
use tokio::time::Instant;

use super::INTRODUCTION_TIMEOUT;
use super::Witness;
use crate::api::Channel;
use crate::context::Context;
use crate::hibernation::positions;
use crate::kind;

/// The maximum number of channels per request. Their positions take at most 100 KiB.
const PAGE_CHANNELS: usize = 4_096;
const BYTES_MAX: usize = 256 << 10;
/// The timeout for a request. The peer reads one log entry per channel.
const DEADLINE: Duration = Duration::from_secs(5);
const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// The maximum number of channels listed by name. The rest are only counted.
const LISTED_MAX: usize = 50;

/// A position in a group's log: group id, term and index.
type Position = (u64, u64, u64);

/// Compares this node's applied entries with those of its peers, and logs the diverged channels. A node that
/// has just started opens no replica until this finishes.
pub(super) async fn report(witness: Arc<Witness>, rolled_back: NodeId) {
    let ctx = &witness.ctx;
    let rows = UnopenedRows::new(ctx.store.clone(), DIRECTORY);
    compare(ctx, &rows, rolled_back).await;
    let gate = &witness.gate;
    gate.send_modify(|gate| gate.is_comparing = false);
}

async fn compare(ctx: &Context, rows: &UnopenedRows, rolled_back: NodeId) {
    let (mut count, mut names) = (0_u64, Vec::new());
    for node in ctx.nodes() {
        if node == ctx.node() || node == rolled_back || !wait_for_link(ctx, node).await {
            continue;
        }
        let mut from = 1;
        while let Some((channels, next)) = channels_with(ctx, rows, node, from).await {
            from = next;
            for channel in differing(ctx, node, &channels).await {
                count += 1;
                if names.len() < LISTED_MAX {
                    names.push(format!(
                        "{:?} ({})",
                        channel.name,
                        uuid::Uuid::from_bytes(channel.id)
                    ));
                }
            }
        }
    }
    if count > 0 {
        tracing::error!(
            "the histories of {count} channels differ between this node and the others, which continued with the \
             old copy of node {rolled_back}'s data: {}. Keep the data directories of all nodes, and use \
             `accord recover` to choose the authoritative copy",
            names.join(", ")
        );
    }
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
) -> Option<(Vec<Channel>, u64)> {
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
) -> Result<Option<(Vec<Channel>, u64)>, accord_machine::MachineError> {
    let end = directory::next_group(rows)?;
    let mut channels = Vec::new();
    let mut group = from;
    while group < end && channels.len() < PAGE_CHANNELS {
        let found = moves::placed_channel(rows, group)?;
        let shared = found.filter(|(_, it)| nodes.iter().all(|node| it.voters.contains(node)));
        channels.extend(shared.map(|(channel, _)| channel));
        group += 1;
    }
    Ok((from < end).then_some((channels, group)))
}

/// Returns the channels in which `node` and this node have applied different entries. Logs that diverge never
/// match again, so comparing the last index that both have applied is enough.
async fn differing<'a>(ctx: &Context, node: NodeId, channels: &'a [Channel]) -> Vec<&'a Channel> {
    let groups: Vec<GroupId> = channels
        .iter()
        .map(|channel| GroupId(channel.group))
        .collect();
    let Some(peer) = ctx.peer(node) else {
        return Vec::new();
    };
    let Ok(reported) = positions::fetch(&peer, &groups, DEADLINE).await else {
        return Vec::new();
    };
    let (mut found, mut asked, mut positions) = (Vec::new(), Vec::new(), Vec::new());
    for (channel, theirs) in channels.iter().zip(reported) {
        let theirs = theirs.position;
        let group = GroupId(channel.group);
        let ours = ctx
            .store
            .position(group)
            .ok()
            .and_then(|position| position.applied);
        let (Some(ours), Some(theirs)) = (ours, theirs.applied) else {
            continue;
        };
        if theirs.index > ours.index {
            asked.push(channel);
            positions.push((channel.group, ours.term, ours.index));
        } else if has_conflicting_entry(&ctx.store, group, theirs).unwrap_or(false) {
            found.push(channel);
        }
    }
    if positions.is_empty() {
        return found;
    }
    let question = Bytes::from(codec::encode::<Vec<Position>>(&positions));
    if let Ok(answer) = peer.call(kind::DIFFERS, question, DEADLINE).await {
        let answers = asked.into_iter().zip(answer);
        found.extend(
            answers
                .filter(|(_, differs)| *differs != 0)
                .map(|(channel, _)| channel),
        );
    }
    found
}

/// Whether the local log has an entry with a different term at this index.
fn has_conflicting_entry(store: &Store, group: GroupId, at: LogId) -> Result<bool, storage::Error> {
    let held = store.term_at(group, at.index)?;
    Ok(held.is_some_and(|held| held != at.term))
}

/// Handles a `DIFFERS` request. Returns one byte per position: 1 if the local log has a conflicting entry
/// there, otherwise 0.
///
/// # Errors
/// If the request is malformed, or an entry cannot be read.
pub(crate) fn answer(store: &Store, body: &[u8]) -> Result<Bytes, DifferencesError> {
    let positions: Vec<Position> = codec::decode::<_, BYTES_MAX>(body)?;
    let mut answer = Vec::with_capacity(positions.len());
    for (group, term, index) in positions {
        let differs = has_conflicting_entry(store, GroupId(group), LogId { term, index })?;
        answer.push(u8::from(differs));
    }
    Ok(answer.into())
}

/// An error in handling a `DIFFERS` request.
#[derive(Debug, thiserror::Error)]
pub(crate) enum DifferencesError {
    #[error("{0}")]
    Malformed(#[from] Malformed),
    #[error("{0}")]
    Storage(#[from] storage::Error),
}
