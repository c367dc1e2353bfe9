//! Compares a local replica with its policy, without opening the replica.

use std::sync::Arc;

use accord_consensus::SnapshotRows;
use accord_machine::MachineError;
use accord_machine::View;
use accord_machine::channel;
use accord_machine::directory;
use accord_machine::directory::settings;
use accord_machine::directory::settings::Retention;
use accord_storage::GroupId;

use super::policy;
use super::policy::Contents;
use crate::api::ReadError;
use crate::api::storage_error;
use crate::context::Context;
use crate::groups::Groups;
use crate::groups::group::Group;
use crate::groups::stored;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Finding {
    /// The channel keeps all messages, or it is deleted.
    NoPolicy,
    /// Only new messages can make a trim necessary.
    WithinLimits,
    /// A trim is due at this time, which may be in the past.
    Due(u64),
}

/// Inspects groups on a blocking thread.
pub(super) async fn all(
    groups: &Arc<Groups>,
    ids: Vec<GroupId>,
) -> Result<Vec<(GroupId, Finding)>, ReadError> {
    let groups = Arc::clone(groups);
    let inspect = move || {
        ids.into_iter()
            .map(|id| match one(&groups, id) {
                // A later scan finds it again, and the other channels must not wait for its repair.
                Err(_) if groups.ctx.store.is_damaged(id) => Ok((id, Finding::WithinLimits)),
                found => Ok((id, found?)),
            })
            .collect()
    };
    let inspected = accord_runtime::blocking(inspect).await;
    inspected.unwrap_or(Err(ReadError::Stopping))
}

/// Returns a channel's policy from the local copy of the directory.
pub(super) fn policy_of(ctx: &Context, id: GroupId) -> Result<Option<Retention>, MachineError> {
    let rows = ctx.directory_rows();
    match directory::channel_of_group(&rows, id.0)? {
        Some(channel) => settings::effective_retention(&rows, channel.object()),
        None => Ok(None),
    }
}

fn one(groups: &Groups, id: GroupId) -> Result<Finding, ReadError> {
    let ctx = &groups.ctx;
    let policy = policy_of(ctx, id).map_err(storage_error)?;
    let is_open = groups
        .registry
        .look(id, Group::open_replica)
        .flatten()
        .is_some();
    if policy.is_some() && !is_open {
        // After a crash, the log may hold expired messages that the rows lack. A trim applies them first.
        let position = ctx.store.position(id).map_err(storage_error)?;
        if position.last > position.applied {
            return Ok(Finding::Due(0));
        }
    }
    let is_active = is_open || ctx.delivery.follows(id) || groups.feeds.heads.is_followed(id);
    // A replica that is still arriving needs its timer too. The trim reads a whole one.
    let snapshot = stored::own_copy(&ctx.store, id).map_err(storage_error)?;
    compare(&SnapshotRows::new(snapshot), policy, is_active).map_err(storage_error)
}

fn compare(
    rows: &dyn View,
    policy: Option<Retention>,
    is_active: bool,
) -> Result<Finding, MachineError> {
    let head = channel::head(rows)?;
    if head.has_unfinished_trim() {
        return Ok(Finding::Due(0));
    }
    let Some(policy) = policy else {
        return Ok(Finding::NoPolicy);
    };
    let contents = Contents {
        count: head.seq + 1 - head.oldest(),
        oldest_ms: match policy.max_age_ms {
            Some(_) => channel::oldest_timestamp(rows)?,
            None => None,
        },
    };
    let due_ms = policy::due_ms(policy, contents, is_active);
    Ok(due_ms.map_or(Finding::WithinLimits, Finding::Due))
}
