//! Stops the groups of deleted channels on this node, and ends their subscriptions and jobs.

use std::collections::BTreeSet;
use std::sync::Arc;

use accord_machine::MachineError;
use accord_machine::directory::deletion;
use accord_machine::directory::deletion::Deletion;
use accord_runtime::vital;
use accord_storage::GroupId;
use futures_util::future::join_all;
use tokio::task::JoinHandle;

use super::blocking;
use super::persist;
use crate::api::ReadError;
use crate::api::storage_error;
use crate::controllers::directory::DirectoryWatch;
use crate::controllers::directory::Watched;
use crate::controllers::runner::Controller;
use crate::controllers::runner::Next;
use crate::groups::Groups;

/// The number of deletions whose groups have stopped. It is written only for its fsync.
const STOPPED_FACT: &str = "deletions stopped";
/// The maximum number of deletions that are read one by one. After more, checking the groups in use is
/// cheaper.
const READ_MAX: u64 = 4_096;

pub(crate) struct StopDeleted(Watched);

impl StopDeleted {
    pub(crate) async fn start(directory: DirectoryWatch) -> Self {
        StopDeleted(directory.of(|it| it.deletions).await)
    }
}

impl Controller for StopDeleted {
    const NAME: &'static str = "deletion-stop";

    async fn step(&mut self) -> Result<Next, ReadError> {
        let groups = &self.0.groups;
        let stopped = *groups.deletions_stopped.borrow();
        let count = deletion::count(&self.0.replica.rows).map_err(storage_error)?;
        if count > stopped {
            let all = Arc::clone(groups);
            let ids = blocking(move || deleted(&all, stopped, count).map_err(storage_error));
            let closing = ids.await?.into_iter().filter_map(|id| stop(groups, id));
            join_all(closing).await;
            persist(&groups.ctx, STOPPED_FACT, count).await?;
            groups.deletions_stopped.send_replace(count);
        }
        Ok(Next::Event)
    }

    async fn event(&mut self) {
        self.0.changed().await;
    }
}

/// Returns the groups that may be in use here, and that the deletions after `after` up to `last` affect.
fn deleted(groups: &Groups, after: u64, last: u64) -> Result<BTreeSet<GroupId>, MachineError> {
    if last - after > READ_MAX {
        return deleted_in_use(groups);
    }
    let (rows, mut ids) = (groups.ctx.directory_rows(), BTreeSet::new());
    for number in after + 1..=last {
        match deletion::at(&rows, number)? {
            Deletion::Group(group) => ids.insert(GroupId(group)),
            Deletion::Server(_) => return deleted_in_use(groups),
        };
    }
    Ok(ids)
}

/// Returns the deleted groups that are awake, or have subscribers or dispatched jobs.
fn deleted_in_use(groups: &Groups) -> Result<BTreeSet<GroupId>, MachineError> {
    let mut in_use = BTreeSet::from_iter(groups.registry.survey(|group| group.id));
    in_use.extend(groups.ctx.delivery.followed());
    in_use.extend(groups.timers.with_jobs());
    let (rows, mut ids) = (groups.ctx.directory_rows(), BTreeSet::new());
    for id in in_use {
        ids.extend(deletion::is_group_deleted(&rows, id.0)?.then_some(id));
    }
    Ok(ids)
}

/// Stops a group even if it is in use. Returns the task that closes it, if it was awake.
fn stop(groups: &Arc<Groups>, id: GroupId) -> Option<JoinHandle<()>> {
    let evicted = groups.registry.evict(id);
    groups.ctx.delivery.deleted(id);
    groups.timers.set_due(id, None);
    let (groups, (group, closed)) = (Arc::clone(groups), evicted?.into_parts());
    let closing = async move {
        if let Some(before) = group.before() {
            before.ended().await;
        }
        if group.stop_replica().await {
            groups.record_closed();
        }
        groups.registry.closed(id, closed);
    };
    Some(tokio::spawn(vital::task("closing", closing)))
}
