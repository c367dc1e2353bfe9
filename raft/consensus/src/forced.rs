//! Sets a group's log and voters without a quorum, for `accord recover` (docs/adr/0028).

use std::io;
use std::sync::mpsc;

use accord_storage as storage;
use accord_transport::NodeId;

use crate::bootstrap::FIRST_ENTRY;
use crate::membership::Membership;
use crate::openraft::membership;

/// The size of the pieces in which a replica is imported.
const PIECE_BYTES: usize = 1 << 20;

/// Copies a replica from an old store of `node` into an empty, closed one, and then forces `voters`, if given. Blocks
/// until the fsync completes. The replica has a vote only once the import is complete, and an interrupted call can be
/// repeated.
///
/// # Errors
/// If either store fails.
pub fn import_replica(
    from: &storage::Group,
    into: &storage::Group,
    node: NodeId,
    voters: Option<&[NodeId]>,
) -> io::Result<()> {
    let next = |id: Option<storage::LogId>| id.map_or(0, |id| id.index + 1);
    let snapshot = from.snapshot().map_err(io::Error::other)?;
    // These entries may be acknowledged too. Read them first, so that a damaged copy leaves the replica empty.
    let first = next(snapshot.applied()).max(next(into.log_state().last));
    let unapplied = from.entries(first..next(from.log_state().last).max(first), usize::MAX);
    let unapplied = unapplied.map_err(io::Error::other)?;
    if let Some(applied) = snapshot.applied().filter(|_| into.applied().is_none()) {
        let mut install = into.install().map_err(io::Error::other)?;
        for chunk in snapshot.chunks(storage::HeldData::default(), PIECE_BYTES) {
            let chunk = chunk.map_err(io::Error::other)?;
            write(|done| install.chunk(&chunk, done))?;
        }
        write(|done| install.finish(applied, None, done))?;
    }
    if !unapplied.is_empty() {
        write(|done| into.append(unapplied, done))?;
    }
    let term = into.log_state().last.map_or(0, |last| last.term) + 1;
    if let Some(voters) = voters
        && membership::latest(into)? != Membership::single(voters)
    {
        append_voters(into, term, voters)?;
    }
    let vote = storage::Vote {
        term: term + 1,
        node,
        committed: false,
    };
    write(|done| into.save_vote(vote, done))
}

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
    append_voters(group, term, voters)
}

fn append_voters(group: &storage::Group, term: u64, voters: &[NodeId]) -> io::Result<()> {
    let last = group.log_state().last;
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
