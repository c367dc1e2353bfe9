//! The interface from a group to the owner of all groups on the node.

use std::sync::Arc;

use accord_storage::GroupId;
use futures_util::future::BoxFuture;

use super::Replica;
use super::handle::GroupHandle;
use super::lane::LaneResources;
use crate::api::Channel;
use crate::api::ReadError;
use crate::health::status::ReplicaStatus;

pub trait Host: Send + Sync + 'static {
    /// Opens the group's replica, after waiting for an opening permit.
    fn open<'a>(&'a self, group: &'a GroupHandle)
    -> BoxFuture<'a, Result<Arc<Replica>, ReadError>>;

    /// Called once the replica is open and visible to other tasks.
    fn opened(&self, group: &GroupHandle, replica: &Arc<Replica>);

    /// Called when the presumed leader has rejected a request.
    fn leader_refused(&self, group: &GroupHandle);

    /// Returns the replica's status on disk, given the group's recovery mark.
    fn status_with_mark(&self, group: GroupId, is_marked: bool) -> ReplicaStatus;

    /// Returns the group's record from the local copy of the directory.
    fn record(&self, group: GroupId) -> Option<Arc<Channel>>;

    /// Returns the resources that all lanes of the node share.
    fn lane_resources(&self) -> &LaneResources;
}
