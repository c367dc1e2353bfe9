//! Sets a group's voters without a quorum, for `accord recover` (docs/adr/0028).

use std::io;
use std::sync::mpsc;

use accord_storage as storage;
use accord_transport::NodeId;

use crate::bootstrap::FIRST_ENTRY;
use crate::membership::Membership;
use crate::openraft::membership;

/// Appends a membership of these voters in a new term of `node`, unless it is the latest already. Blocks until the
/// fsync completes. This is safe only if the replica is closed, and no other replica of the group has any data.
///
/// # Errors
/// If the store fails.
pub fn force_voters(group: &storage::Group, node: NodeId, voters: &[NodeId]) -> io::Result<()> {
    if membership::latest(group)? == Membership::single(voters) {
        return Ok(());
    }
    let last = group.log_state().last;
    let terms = [group.vote().map(|it| it.term), last.map(|it| it.term)];
    let term = terms.into_iter().flatten().max().unwrap_or(0) + 1;
    let vote = storage::Vote {
        term,
        node,
        committed: true,
    };
    write(|done| group.save_vote(vote, done))?;
    let log_id = last.map_or(FIRST_ENTRY, |last| storage::LogId {
        term,
        index: last.index + 1,
    });
    let (entry, _) = membership::first(log_id, voters)?;
    write(|done| group.append(vec![entry], done))
}

fn write(begin: impl FnOnce(storage::Done)) -> io::Result<()> {
    let (sender, written) = mpsc::sync_channel(1);
    begin(Box::new(move |result| drop(sender.send(result))));
    let result = written.recv().unwrap_or(Err(storage::Error::Closed));
    result.map_err(io::Error::other)
}
