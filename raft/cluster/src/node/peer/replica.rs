//! Common handling of requests that one group's replica serves. The replica is opened on demand.

use std::sync::Arc;

use accord_storage::GroupId;
use accord_transport::NodeId;
use accord_transport::Rejection;
use accord_transport::Reply;
use bytes::Bytes;

use super::Request;
use super::respond_async;
use crate::api::ReadError;
use crate::groups::group::GroupHandle;
use crate::groups::group::Replica;
use crate::groups::holding;
use crate::groups::recovery::promise::DISK_LOST;
use crate::groups::recovery::promise::NO_REPLICA;
use crate::groups::recovery::survivors::source::sole_source_of;
use crate::node::services::Services;
use crate::rpc::kind;

/// The rejection of a vote request by a replica that has not reached its admission index.
pub(super) const STILL_COPYING: &str = "this node's replica is still copying the log";

pub(super) trait ReplicaRequest: 'static {
    const KIND: u8;
    /// Whether the response depends on the replica's past votes and acknowledgements. A recovering replica
    /// rejects such requests.
    const NEEDS_RECOVERED_STATE: bool = false;
    /// Whether the request counts as use, which delays hibernation.
    const COUNTS_AS_USE: bool = true;

    /// Parses the group id from the request body.
    ///
    /// # Errors
    /// Fails if the body is malformed.
    fn group(body: &Bytes) -> Result<u64, Rejection>;

    /// Computes the response.
    ///
    /// # Errors
    /// Fails if the replica rejects the request.
    fn answer(asked: Incoming<'_>) -> impl Future<Output = Result<Bytes, Rejection>> + Send;
}

/// A request, with the group and replica that serve it.
pub(super) struct Incoming<'a> {
    pub(super) services: &'a Arc<Services>,
    pub(super) from: NodeId,
    pub(super) group: &'a GroupHandle,
    pub(super) replica: &'a Arc<Replica>,
    pub(super) body: Bytes,
}

impl<R: ReplicaRequest> Request for R {
    const KIND: u8 = R::KIND;

    fn handle(
        services: &Arc<Services>,
        from: NodeId,
        body: Bytes,
        reply: Reply,
    ) -> Result<(), Rejection> {
        let services = Arc::clone(services);
        respond_async(
            reply,
            async move { answer::<R>(&services, from, body).await },
        );
        Ok(())
    }
}

pub(super) async fn answer<R: ReplicaRequest>(
    services: &Arc<Services>,
    from: NodeId,
    body: Bytes,
) -> Result<Bytes, Rejection> {
    let group = &services.groups.get(GroupId(R::group(&body)?));
    if R::COUNTS_AS_USE {
        group.touch();
    }
    group.mark_wanted();
    // In recovery from quorum loss, a recovering replica may vote for the node whose copy continues.
    let is_source = R::NEEDS_RECOVERED_STATE
        && group.is_recovering()
        && Box::pin(sole_source_of(&services.witness, group.id)).await == Ok(Some(from));
    // The same holds for a channel under repair. The replica then also confirms reads for any leader,
    // because the repair's source need not be the leader. It is open once it has queried its peers.
    let is_repaired = || {
        let source = services.witness.repair_source(group.id);
        group.open_replica().is_some()
            && source.is_some_and(|source| source == from || R::KIND == kind::TERM)
    };
    if R::NEEDS_RECOVERED_STATE && group.is_recovering() && !is_source && !is_repaired() {
        return Err(DISK_LOST.into());
    }
    let replica = match is_source {
        true => group.open_replica_once().await,
        false => group.replica().await,
    };
    let replica =
        &replica.map_err(
            |error| match holding::has_replica(&services.ctx.store, group.id) {
                Ok(false) if error == ReadError::NoLeader => NO_REPLICA.into(),
                _ => Rejection::of(error),
            },
        )?;
    // Its term is that of its admission or later, so a replica that is still copying can report it.
    if R::NEEDS_RECOVERED_STATE && R::KIND != kind::TERM && !replica.is_admitted() {
        return Err(STILL_COPYING.into());
    }
    R::answer(Incoming {
        services,
        from,
        group,
        replica,
        body,
    })
    .await
}

/// Parses a body that contains only a group id.
pub(super) fn parse_group(body: &Bytes) -> Result<u64, Rejection> {
    match body.as_ref().try_into() {
        Ok(bytes) => Ok(u64::from_le_bytes(bytes)),
        Err(_) => Err("a request without a group".into()),
    }
}

/// Returns the group and its [`serving_replica`] replica for a read, which counts as use of the group.
pub(super) async fn open_for_read(
    services: &Services,
    id: GroupId,
) -> Result<(GroupHandle, Arc<Replica>), ReadError> {
    let group = services.groups.get(id);
    group.touch();
    let replica = serving_replica(&group).await?;
    match replica.is_admitted() {
        true => Ok((group, replica)),
        false => Err(ReadError::NoLeader),
    }
}

/// Returns the replica for a forwarded client request, opening it if necessary. Fails while the replica is
/// recovering.
pub(super) async fn serving_replica(group: &GroupHandle) -> Result<Arc<Replica>, ReadError> {
    match group.is_recovering() {
        true => Err(ReadError::Recovering),
        false => group.replica().await,
    }
}
