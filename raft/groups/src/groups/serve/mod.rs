//! Handles the peers' requests to this node's replicas. A replica opens on demand.

pub mod append;
pub mod feed;
pub mod reads;
pub mod snapshot;
pub mod status;
pub mod submit;
pub mod votes;

use std::sync::Arc;

use accord_storage::GroupId;
use accord_storage::LogId;
use accord_transport::NodeId;
use accord_transport::Rejection;

use super::holding;
use super::recovery::rules;
use super::recovery::survivors::source::sole_source_of;
use crate::api::ReadError;
use crate::groups::Groups;
use crate::groups::group::GroupHandle;
use crate::groups::group::Replica;
use crate::groups::recovery::promise::DISK_LOST;
use crate::groups::recovery::promise::NO_REPLICA;

/// The refusal of a vote request by a replica that has not reached its admission index.
const STILL_COPYING: &str = "this node's replica is still copying the log";
/// The refusal of entries and snapshots by a node whose disk is full.
const TOO_FULL: &str = "this node's disk is too full to accept replicated writes";

/// The kind of a request, which decides in which states a replica may respond.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Purpose {
    /// The only purpose that does not delay hibernation.
    Status,
    Replication,
    /// The response depends on the replica's past votes, so a recovering replica refuses.
    Term,
    /// The response also depends on the replica's log, so a replica that is still copying refuses too.
    Vote,
    /// A vote or a pre-vote for a candidate whose log ends here.
    Ballot(Option<LogId>),
}

/// Opens the replica for a request of another replica of its group.
async fn open(
    groups: &Groups,
    from: NodeId,
    id: GroupId,
    purpose: Purpose,
) -> Result<(GroupHandle, Arc<Replica>), Rejection> {
    let group = groups.get(id);
    if purpose != Purpose::Status {
        group.touch();
    }
    group.mark_wanted();
    let needs_log = matches!(purpose, Purpose::Vote | Purpose::Ballot(_));
    // A damaged replica may still know all that the response depends on.
    let remembers = groups
        .recovery
        .only_loss(id)
        .is_some_and(|loss| match purpose {
            Purpose::Term => loss.has_vote,
            Purpose::Ballot(last) => loss.has_vote && rules::may_vote(loss.last, last),
            Purpose::Status | Purpose::Replication | Purpose::Vote => false,
        });
    let lacks_state = (needs_log || purpose == Purpose::Term)
        && !remembers
        && group.replica_status().lacks_state();
    // In recovery from quorum loss, a recovering replica may vote for the node whose copy continues.
    let is_source =
        lacks_state && Box::pin(sole_source_of(&groups.witness, id)).await == Ok(Some(from));
    // The same holds for a channel under repair. The replica then also confirms reads for any leader,
    // because the repair's source need not be the leader. It is open once it has queried its peers.
    let is_repaired = || {
        let source = groups.witness.repair_source(id);
        group.open_replica().is_some()
            && source.is_some_and(|source| source == from || purpose == Purpose::Term)
    };
    if lacks_state && group.replica_status().lacks_state() && !is_source && !is_repaired() {
        return Err(DISK_LOST.into());
    }
    let replica = match is_source || remembers {
        true => group.open_replica_once().await,
        false => group.replica().await,
    };
    let replica = replica.map_err(|error| match holding::has_replica(&groups.ctx.store, id) {
        Ok(false) if error == ReadError::NoLeader => NO_REPLICA.into(),
        _ => Rejection::of(error),
    })?;
    if needs_log && !replica.is_admitted() {
        return Err(STILL_COPYING.into());
    }
    Ok((group, replica))
}

/// Returns the group and its [`serving_replica`] replica for a read, which counts as use of the group.
async fn open_for_read(
    groups: &Groups,
    id: GroupId,
) -> Result<(GroupHandle, Arc<Replica>), ReadError> {
    let group = groups.get(id);
    group.touch();
    let replica = serving_replica(&group).await?;
    match replica.is_admitted() {
        true => Ok((group, replica)),
        false => Err(ReadError::NoLeader),
    }
}

/// Returns the replica for a forwarded client request, opening it if necessary. Fails while the replica is
/// recovering.
async fn serving_replica(group: &GroupHandle) -> Result<Arc<Replica>, ReadError> {
    match group.replica_status().lacks_state() {
        true => Err(ReadError::Recovering),
        false => group.replica().await,
    }
}
