//! Which nodes are short of disk space, and what they leave to the others.
//!
//! | free, of `free_bytes_min` | what the node still does |
//! |---|---|
//! | all of it | everything |
//! | half | It follows, and has others lead what it led. Its clients' writes go to those. |
//! | an eighth | It follows the directory, which is small, and without which it would know no new channel. In channels the others go on as if it were gone, and its clients read there what they ask it for. |
//! | less | It votes. What is left is for flushes and compactions. |
//!
//! So a group can be written to as long as a majority of its replicas has disk space. Where none has, writes are
//! refused on every node: they could be appended, but committed only by filling a disk.
//!
//! A node's report is valid for a few seconds and is renewed while it holds, so a node that was cut off while short
//! of disk space is not taken for that for ever.

pub(crate) mod known;
pub(crate) mod run;
mod sockets;

use accord_consensus::quorum;
use accord_machine::DIRECTORY;
use accord_storage::GroupId;
use accord_storage::Space;
use accord_transport::NodeId;
use tokio::time::Instant;

use crate::api::WriteError;
use crate::context::Context;

/// A request of [`kind::DISK_SPACE`](crate::kind::DISK_SPACE). Nodes of the first release know only whether it
/// is 0.
fn encode(space: Space) -> u8 {
    match space {
        Space::Ample => 0,
        Space::Short => 1,
        Space::Scarce => 2,
        Space::Full => 3,
    }
}

fn decode(body: &[u8]) -> Space {
    match body.first() {
        Some(0) => Space::Ample,
        Some(2) => Space::Scarce,
        Some(3) => Space::Full,
        _ => Space::Short,
    }
}

/// How much space there is on a node's disk, as far as is known here.
pub(crate) fn of(ctx: &Context, node: NodeId) -> Space {
    match node == ctx.node() {
        true => ctx.store.space(),
        false => ctx.known_space.of(node, Instant::now()),
    }
}

/// Whether this node should leave it to others to lead.
pub(crate) fn is_short(ctx: &Context, node: NodeId) -> bool {
    of(ctx, node) < Space::Ample
}

/// Whether a node's replicas fall behind, since its disk has no space for more.
pub(crate) fn is_full(ctx: &Context, node: NodeId) -> bool {
    of(ctx, node) <= Space::Scarce
}

/// Whether this node takes entries of the group.
pub(crate) fn takes_entries(ctx: &Context, group: GroupId) -> bool {
    match ctx.store.space() {
        Space::Ample | Space::Short => true,
        // The other nodes get the report first, so that leaders need not find out by a refusal.
        Space::Scarce => {
            let is_known = *ctx.known_space.own.borrow() <= Space::Scarce;
            // Where the others are too few, nothing is written but what was under way when the disks filled up.
            // Without it no leader knows what is committed, and nobody reads.
            group == DIRECTORY || !is_known || !are_dispensable(ctx)
        }
        Space::Full => false,
    }
}

/// Whether this node's replica falls behind while others go on.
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

/// Lets a write pass unless disks are in its way.
///
/// # Errors
/// `NoRoom`, with the nodes whose disks they are.
pub(crate) fn admit(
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
    match in_the_way(&spaces.collect::<Vec<_>>()) {
        none if none.is_empty() => Ok(()),
        nodes => Err(WriteError::NoRoom(nodes)),
    }
}

struct Replica {
    node: NodeId,
    space: Space,
    is_up: bool,
}

/// The nodes whose disks keep a majority of the replicas from taking a write.
fn in_the_way(replicas: &[Replica]) -> Vec<NodeId> {
    let is_majority = |count: usize| count >= quorum(replicas.len());
    let count = |is: fn(&&Replica) -> bool| replicas.iter().filter(is).count();
    let has_space = is_majority(count(|it| it.space == Space::Ample));
    // A node that is down has disk space, and is of no use now. Those that are short can stand in for it for a while.
    let takes_entries = count(|it| it.space <= Space::Scarce) == 0
        || is_majority(count(|it| it.is_up && it.space > Space::Scarce));
    if has_space && takes_entries {
        return Vec::new();
    }
    let short = replicas.iter().filter(|it| it.space < Space::Ample);
    short.map(|it| it.node).collect()
}

/// Notes what another node says of its disk. True if it takes entries again: as if it were back.
pub(crate) fn receive_report(ctx: &Context, node: NodeId, body: &[u8]) -> bool {
    ctx.known_space.note(node, decode(body), Instant::now());
    judge(ctx, node)
}

/// Whether this node leaves it to the others to find a leader for the group.
pub(crate) fn stands_aside(ctx: &Context, group: GroupId) -> bool {
    group != DIRECTORY && is_full(ctx, ctx.node()) && are_dispensable(ctx)
}

/// Whether every group has a majority without the nodes that are away and those that take no entries. Where one
/// may not, what a majority has acknowledged may be on full disks alone: they have to lead then, or nobody reads it.
fn are_dispensable(ctx: &Context) -> bool {
    let nodes = ctx.nodes();
    let is_away = |node: NodeId| {
        let peer = ctx.peer(node);
        node != ctx.node() && peer.is_none_or(|peer| !peer.is_up() || peer.recovers())
    };
    let is_out = |node: &&NodeId| is_away(**node) || is_full(ctx, **node);
    let out = nodes.iter().filter(is_out).count();
    let replicas = ctx.options.replication.min(nodes.len());
    out + quorum(replicas) <= replicas
}

/// Counts a node as gone from all channels while it takes no entries of theirs and the others are enough. True if
/// it did until now.
fn judge(ctx: &Context, node: NodeId) -> bool {
    let is_out = is_full(ctx, node) && are_dispensable(ctx);
    let was_out = ctx.peer(node).is_some_and(|peer| peer.set_full(is_out));
    was_out && !is_out
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_report_round_trips_and_any_byte_is_one() {
        for space in [Space::Ample, Space::Short, Space::Scarce, Space::Full] {
            assert_eq!(decode(&[encode(space)]), space);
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
        assert_eq!(in_the_way(&replicas), expected, "{disks}");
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
