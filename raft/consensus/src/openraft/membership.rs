//! The row that holds a group's applied membership.

use std::collections::BTreeMap;
use std::collections::BTreeSet;
use std::io;

use accord_storage as storage;
use accord_storage::Table;
use accord_storage::Write;
use accord_transport::NodeId;
use openraft::EmptyNode;
use openraft::EntryPayload;

use super::types;
use super::types::Entry;
use super::types::Membership;
use super::types::StoredMembership;

/// Machines' own keys never begin with 0.
const KEY: &[u8] = b"\0membership";

/// Returns the applied membership.
///
/// # Errors
/// If the row cannot be read.
pub(crate) fn applied(group: &storage::Group) -> io::Result<crate::membership::Membership> {
    Ok(types::membership_of(&load(group)?))
}

/// Returns the applied membership of a group that need not be open. It has no voters if the replica is empty.
///
/// # Errors
/// If the row cannot be read.
pub fn stored(
    store: &storage::Store,
    id: storage::GroupId,
) -> io::Result<crate::membership::Membership> {
    let row = store.state_row(id, KEY).map_err(io::Error::other)?;
    let stored = row.map(|row| types::decode_stored_membership(&row));
    Ok(types::membership_of(
        &stored.transpose()?.unwrap_or_default(),
    ))
}

/// Returns the last membership in the log, whether or not it is committed.
///
/// # Errors
/// If the log cannot be read.
pub(crate) fn latest(group: &storage::Group) -> io::Result<crate::membership::Membership> {
    let after = |id: Option<storage::LogId>| id.map_or(0, |id| id.index + 1);
    for index in (after(group.applied())..after(group.log_state().last)).rev() {
        let entries = group.entries(index..index + 1, 0);
        if let Some(found) = entries.map_err(io::Error::other)?.pop().and_then(in_entry) {
            return Ok(found);
        }
    }
    applied(group)
}

pub(crate) fn in_entry(entry: storage::Entry) -> Option<crate::membership::Membership> {
    match types::entry(entry).ok()?.payload {
        EntryPayload::Membership(it) => {
            Some(types::membership_of(&StoredMembership::new(None, it)))
        }
        EntryPayload::Blank | EntryPayload::Normal(_) => None,
    }
}

/// The entry that makes these nodes the voters, and the row that applying it writes.
///
/// # Errors
/// If there are none.
pub(crate) fn first(
    log_id: storage::LogId,
    voters: &[NodeId],
) -> io::Result<(storage::Entry, Write)> {
    let voters: BTreeSet<NodeId> = voters.iter().copied().collect();
    let nodes: BTreeMap<_, _> = voters.iter().map(|node| (*node, EmptyNode {})).collect();
    let membership = Membership::new(vec![voters], nodes).map_err(io::Error::other)?;
    let log_id = types::log_id(log_id);
    let row = row(&StoredMembership::new(Some(log_id), membership.clone()));
    let payload = EntryPayload::Membership(membership);
    Ok((types::stored_entry(Entry { log_id, payload }), row))
}

pub(super) fn load(group: &storage::Group) -> io::Result<StoredMembership> {
    match group.get(Table::State, KEY).map_err(io::Error::other)? {
        Some(bytes) => types::decode_stored_membership(&bytes),
        None => Ok(StoredMembership::default()),
    }
}

pub(super) fn row(membership: &StoredMembership) -> Write {
    Write::Put {
        table: Table::State,
        key: KEY.to_vec(),
        value: types::encode_stored_membership(membership),
    }
}
