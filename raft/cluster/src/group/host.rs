//! What a group needs of the owner of all groups of the node.

use std::sync::Arc;

use accord_storage::GroupId;
use futures_util::future::BoxFuture;

use super::Replica;
use super::handle::GroupHandle;
use super::lane::Supplies;
use crate::api::Channel;
use crate::api::ReadError;

pub(crate) trait Host: Send + Sync + 'static {
    /// Opens the group's replica when its turn has come.
    fn open<'a>(&'a self, group: &'a GroupHandle)
    -> BoxFuture<'a, Result<Arc<Replica>, ReadError>>;

    /// From now on everybody finds the replica.
    fn opened(&self, group: &GroupHandle, replica: &Arc<Replica>);

    /// The node that the replica took for the leader has refused a request.
    fn leader_refused(&self, group: &GroupHandle);

    /// Whether this node may have forgotten what its replica has promised, unless the group's own mark says
    /// otherwise.
    fn may_have_forgotten(&self, group: GroupId) -> bool;

    /// What the directory says of the group, as far as this node's copy goes.
    fn record(&self, group: GroupId) -> Option<Arc<Channel>>;

    /// What all lanes of the node share.
    fn supplies(&self) -> &Supplies;
}
