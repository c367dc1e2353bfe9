//! Requests about one group that this node's replica of it answers: it is opened for them.

use std::sync::Arc;

use accord_storage::GroupId;
use accord_transport::NodeId;
use accord_transport::Rejection;
use accord_transport::Reply;
use bytes::Bytes;

use super::Request;
use super::answer_later;
use crate::api::ReadError;
use crate::group::GroupHandle;
use crate::group::Replica;
use crate::kind;
use crate::recovery::promise::DISK_LOST;
use crate::services::Services;

pub(super) trait ReplicaRequest: 'static {
    const KIND: u8;
    /// Whether it depends on what the replica has promised: one that has lost its memory must not answer.
    const NEEDS_MEMORY: bool = false;
    /// Whether it keeps the group from hibernating.
    const IS_USE: bool = true;

    /// Which group it is about.
    ///
    /// # Errors
    /// If the body is malformed.
    fn group(body: &Bytes) -> Result<u64, Rejection>;

    /// # Errors
    /// Why the replica does not do it.
    fn answer(asked: Asked<'_>) -> impl Future<Output = Result<Bytes, Rejection>> + Send;
}

/// A request, and who is to answer it.
pub(super) struct Asked<'a> {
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
        answer_later(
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
    if R::IS_USE {
        group.touch();
    }
    group.want();
    // One that never promised anything that counts may vote for the only node that has what does.
    let is_source = R::NEEDS_MEMORY && services.witness.sole_source() == Some(from);
    // So may one whose channel an operator repairs. It also confirms the reads of any leader, since the source need
    // not lead. It is open once it has inquired.
    let is_repaired = || {
        let source = services.witness.repair_source(group.id);
        group.open_replica().is_some()
            && source.is_some_and(|source| source == from || R::KIND == kind::TERM)
    };
    if R::NEEDS_MEMORY && group.is_recovering() && !is_source && !is_repaired() {
        return Err(DISK_LOST.into());
    }
    let replica = match is_source {
        true => group.open_replica_once().await,
        false => group.replica().await,
    };
    let replica = &replica.map_err(Rejection::of)?;
    R::answer(Asked {
        services,
        from,
        group,
        replica,
        body,
    })
    .await
}

/// The group of a request that says nothing else.
pub(super) fn only_group(body: &Bytes) -> Result<u64, Rejection> {
    match body.as_ref().try_into() {
        Ok(bytes) => Ok(u64::from_le_bytes(bytes)),
        Err(_) => Err("a request without a group".into()),
    }
}

/// The group and its [`serving`] replica, for a read: that counts as a use of the group.
pub(super) async fn open_for_read(
    services: &Services,
    id: GroupId,
) -> Result<(GroupHandle, Arc<Replica>), ReadError> {
    let group = services.groups.get(id);
    group.touch();
    let replica = serving(&group).await?;
    Ok((group, replica))
}

/// The replica, opened if need be, for another node's client: one that recovers serves nobody.
pub(super) async fn serving(group: &GroupHandle) -> Result<Arc<Replica>, ReadError> {
    match group.is_recovering() {
        true => Err(ReadError::Recovering),
        false => group.replica().await,
    }
}
