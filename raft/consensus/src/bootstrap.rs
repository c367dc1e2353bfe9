//! How a channel's group begins: without an election.
//!
//! The directory, which is replicated itself, says which nodes hold a channel, in an order. So all of
//! them can write the same first state by themselves: the membership as entry 0, applied, and the
//! vote of a leader of term 1, which is the first of them. No node is ever a candidate in that term,
//! since a replica that has a membership has that vote as well. A quorum's promise not to elect another
//! leader in it is thus given by the directory's entry (docs/adr/0018).

use std::io;

use accord_storage as storage;
use accord_transport::NodeId;

use crate::openraft::membership;
use crate::store::completion;

/// The term without an election.
const FIRST_TERM: u64 = 1;
pub(crate) const FIRST_ENTRY: storage::LogId = storage::LogId { term: 0, index: 0 };

/// Bootstraps a group that holds nothing. True on the node that leads it now.
///
/// # Errors
/// If the store fails, or `replicas` is empty.
pub(super) async fn bootstrap(
    node: NodeId,
    group: &storage::Group,
    replicas: &[NodeId],
) -> io::Result<bool> {
    let Some(leader) = replicas.first().copied() else {
        return Err(io::Error::other("a group without replicas"));
    };
    let (entry, row) = membership::first(FIRST_ENTRY, replicas)?;
    let vote = storage::Vote {
        term: FIRST_TERM,
        node: leader,
        committed: true,
    };
    let (done, written) = completion();
    group.bootstrap(vote, entry, vec![row], done);
    if leader != node {
        // Not on the disk yet, but ordered before whatever this replica promises.
        written.wait().await?;
        return Ok(false);
    }
    // On the disk before anything is appended by it: a node that lost this would bootstrap the group
    // again, and give the places of its first entries to others.
    let (done, durable) = completion();
    group.save_vote(vote, done);
    durable.wait().await?;
    Ok(true)
}
