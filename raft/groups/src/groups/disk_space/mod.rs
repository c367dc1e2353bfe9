//! Tracks which nodes are low on disk space, and shifts their work to other nodes.
//!
//! | free space, relative to `free_bytes_min` | the node's behaviour |
//! |---|---|
//! | at least all | Normal operation. |
//! | at least half | It replicates as a follower, transfers its leadership, and forwards its clients' writes to the new leaders. |
//! | at least an eighth | It replicates only the directory, which is small and lists new channels. Channels treat it as down, and it forwards its clients' reads to peers. |
//! | less | It votes, and accepts entries but no snapshots of the directory, which may delete channels. The remaining space is reserved for flushes and compactions. |
//!
//! A group therefore accepts writes as long as a majority of its replicas has disk space. Otherwise every
//! node rejects them: they could be appended, but committing them would fill a disk. The exception is
//! commands that free space (`freeing.rs`), which replicas accept at every level.
//!
//! A report expires after a few seconds unless it is renewed. So a node that was partitioned while low on
//! disk space does not keep that status forever.

pub(crate) mod freeing;

use accord_consensus::quorum;
use accord_machine::DIRECTORY;
use accord_machine::directory::FIRST_LEVEL;
use accord_storage::GroupId;
use accord_storage::Space;
use accord_transport::NodeId;
use accord_transport::Rejection;
use bytes::Bytes;
use tokio::time::Instant;

use crate::api::WriteError;
use crate::context::Context;
use crate::rpc::Request;
use crate::rpc::format::Empty;
use crate::rpc::format::Format;

/// Reports the sender's disk space.
pub struct ReportSpace;

impl Request for ReportSpace {
    const KIND: u8 = 15;
    const LEVEL: u32 = FIRST_LEVEL;
    type Body = SpaceByte;
    type Response = Empty;
}

/// Nodes of the first release only distinguish zero from non-zero.
pub struct SpaceByte;

impl Format for SpaceByte {
    type Value = Space;

    fn encode(space: &Space) -> Bytes {
        Bytes::from_static(match space {
            Space::Ample => &[0],
            Space::Short => &[1],
            Space::Scarce => &[2],
            Space::Full => &[3],
        })
    }

    fn decode(bytes: Bytes) -> Result<Space, Rejection> {
        Ok(match bytes.first() {
            Some(0) => Space::Ample,
            Some(2) => Space::Scarce,
            Some(3) => Space::Full,
            _ => Space::Short,
        })
    }
}

/// Returns a node's disk space, as last known to this node.
pub fn of(ctx: &Context, node: NodeId) -> Space {
    match node == ctx.node() {
        true => ctx.store.space(),
        false => ctx.known_space.of(node, Instant::now()),
    }
}

/// Whether a node is too low on disk space to lead.
pub fn is_low_on_space(ctx: &Context, node: NodeId) -> bool {
    of(ctx, node) < Space::Ample
}

/// Whether a node is too low on disk space to replicate channels.
pub fn is_full(ctx: &Context, node: NodeId) -> bool {
    of(ctx, node) <= Space::Scarce
}

/// Whether this node accepts log entries for the group.
pub(crate) fn accepts_entries(ctx: &Context, group: GroupId) -> bool {
    match ctx.store.space() {
        Space::Ample | Space::Short => true,
        // Keep accepting entries until the peers have been sent the report, so that leaders need not find
        // out from a rejection.
        Space::Scarce => {
            let is_known = *ctx.known_space.own.borrow() <= Space::Scarce;
            // Also accept them if too few other nodes are available. Only the entries that were in flight
            // when the disks filled up are written then. Without them, no leader could determine the commit
            // index, and reads would fail.
            group == DIRECTORY || !is_known || !has_quorum_without_full_nodes(ctx)
        }
        Space::Full => false,
    }
}

/// Whether this node accepts the next part of a snapshot of the group. A full node learns from the directory which
/// replicas it may delete, and erasure purges the directory's log early.
pub fn accepts_snapshot(ctx: &Context, group: GroupId) -> bool {
    /// The space that must remain for deletions and the journal.
    const SPARE_BYTES: u64 = 16 << 20;
    accepts_entries(ctx, group) || group == DIRECTORY && ctx.store.has_room(SPARE_BYTES)
}

/// Whether this node's replica lags for lack of disk space while other replicas continue.
pub(crate) fn falls_behind(
    ctx: &Context,
    group: GroupId,
    replicas: impl FnOnce() -> Option<Vec<NodeId>>,
) -> bool {
    if ctx.store.space() > Space::Scarce || group == DIRECTORY {
        return false;
    }
    let replicas = replicas().unwrap_or_default();
    let mut others = replicas.iter().filter(|node| **node != ctx.node());
    others.any(|node| ctx.is_up(*node) && !is_full(ctx, *node))
}

/// Admits a write unless too many of the group's replicas are low on disk space.
///
/// # Errors
/// `NoDiskSpace`, with the nodes that are low on disk space.
pub fn admit(
    ctx: &Context,
    replicas: impl FnOnce() -> Option<Vec<NodeId>>,
) -> Result<(), WriteError> {
    if ctx.store.space() == Space::Ample && ctx.known_space.is_empty() {
        return Ok(());
    }
    let replicas = replicas().unwrap_or_default();
    let spaces = replicas.iter().map(|node| Replica {
        node: *node,
        space: of(ctx, *node),
        is_up: ctx.is_up(*node),
    });
    match blocking_nodes(&spaces.collect::<Vec<_>>()) {
        none if none.is_empty() => Ok(()),
        nodes => Err(WriteError::NoDiskSpace(nodes)),
    }
}

struct Replica {
    node: NodeId,
    space: Space,
    is_up: bool,
}

/// Returns the nodes whose lack of disk space prevents a majority from accepting a write.
fn blocking_nodes(replicas: &[Replica]) -> Vec<NodeId> {
    let is_majority = |count: usize| count >= quorum(replicas.len());
    let count = |is: fn(&&Replica) -> bool| replicas.iter().filter(is).count();
    let has_space = is_majority(count(|it| it.space == Space::Ample));
    // A node that is down counts as having space, but cannot accept entries. Nodes at `Short` can replace it
    // for a while.
    let accepts_entries = count(|it| it.space <= Space::Scarce) == 0
        || is_majority(count(|it| it.is_up && it.space > Space::Scarce));
    if has_space && accepts_entries {
        return Vec::new();
    }
    let short = replicas.iter().filter(|it| it.space < Space::Ample);
    short.map(|it| it.node).collect()
}

/// Records a peer's disk space report. Returns true if the peer accepts entries again, which the caller
/// treats as a reconnect.
pub fn receive_report(ctx: &Context, node: NodeId, space: Space) -> bool {
    ctx.known_space.record_report(node, space, Instant::now());
    update_exclusion(ctx, node)
}

/// Whether this node stays out of the group's elections because its disk is full.
pub(crate) fn abstains_from_elections(ctx: &Context, group: GroupId) -> bool {
    group != DIRECTORY && is_full(ctx, ctx.node()) && has_quorum_without_full_nodes(ctx)
}

/// Whether every group has a majority without the nodes that are unavailable or full. If not, acknowledged
/// entries may exist only on full disks. Those nodes must then lead, or the entries would be unreadable.
fn has_quorum_without_full_nodes(ctx: &Context) -> bool {
    let nodes = ctx.nodes();
    let is_away = |node: NodeId| {
        let peer = ctx.peer(node);
        node != ctx.node() && peer.is_none_or(|peer| !peer.is_up() || peer.recovers())
    };
    let is_excluded = |node: &&NodeId| is_away(**node) || is_full(ctx, **node);
    let out = nodes.iter().filter(is_excluded).count();
    let replicas = ctx.replication().min(nodes.len());
    out + quorum(replicas) <= replicas
}

/// Excludes a peer from all channels while its disk is full and enough other nodes are available. Returns
/// true if this call ends the exclusion.
pub fn update_exclusion(ctx: &Context, node: NodeId) -> bool {
    let is_excluded = is_full(ctx, node) && has_quorum_without_full_nodes(ctx);
    let was_out = ctx
        .peer(node)
        .is_some_and(|peer| peer.set_full(is_excluded));
    was_out && !is_excluded
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_report_round_trips_and_any_byte_is_one() {
        let decode = |bytes: &[u8]| SpaceByte::decode(Bytes::copy_from_slice(bytes)).unwrap();
        for space in [Space::Ample, Space::Short, Space::Scarce, Space::Full] {
            assert_eq!(decode(&SpaceByte::encode(&space)), space);
        }
        assert_eq!([decode(&[]), decode(&[77])], [Space::Short; 2]);
    }

    /// `disks`: a letter for each replica, capital while its node is down.
    #[track_caller]
    fn check(disks: &str, expected: &[NodeId]) {
        let replica = |(node, letter): (NodeId, char)| Replica {
            node,
            space: match letter.to_ascii_lowercase() {
                'a' => Space::Ample,
                's' => Space::Short,
                'c' => Space::Scarce,
                _ => Space::Full,
            },
            is_up: letter.is_ascii_lowercase(),
        };
        let replicas: Vec<_> = (1..).zip(disks.chars()).map(replica).collect();
        assert_eq!(blocking_nodes(&replicas), expected, "{disks}");
    }

    #[test]
    fn a_majority_with_disk_space_is_enough() {
        for enough in ["", "a", "aaa", "aas", "aac", "aaf", "aaacf", "Aaa", "AAa"] {
            check(enough, &[]);
        }
        check("s", &[1]);
        check("as", &[2]);
        check("ass", &[2, 3]);
        check("fac", &[1, 3]);
        check("aascf", &[3, 4, 5]);
    }

    #[test]
    fn a_disk_that_is_short_stands_in_for_a_node_that_is_down_until_its_own_reserve() {
        check("Aas", &[]);
        check("Aac", &[3]);
        check("AaaSc", &[4, 5]);
        check("Aaaac", &[]);
    }
}
