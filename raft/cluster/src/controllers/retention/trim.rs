//! One attempt to trim a group.

use std::sync::Arc;

use accord_consensus::quorum;
use accord_machine::EncodedCommand;
use accord_machine::ToCommand;
use accord_machine::channel;
use accord_machine::channel::Checked;
use accord_machine::channel::Trim;
use accord_machine::directory;
use accord_storage::GroupId;

use super::inspect;
use super::inspect::Finding;
use super::is_time_known;
use super::schedule::Outcome;
use crate::api::Consistency;
use crate::api::ReadError;
use crate::api::storage_error;
use crate::controllers::agenda::process::is_responsible;
use crate::groups::Groups;
use crate::groups::group::GroupHandle;
use crate::groups::sources;

/// The maximum number of commands per attempt. Each deletes a bounded number of rows.
const COMMANDS_MAX: usize = 64;

/// Trims the group if that is due. If `is_late` is set, this node does so even if another is responsible.
pub(super) async fn run(groups: Arc<Groups>, id: GroupId, is_late: bool) -> Outcome {
    match attempt(&groups, id, is_late).await {
        Ok(outcome) => outcome,
        Err(ReadError::NotFound) => Outcome::NotDue(None),
        Err(error) => {
            tracing::debug!(group = id.0, %error, "failed to trim a channel");
            Outcome::Failed
        }
    }
}

async fn attempt(groups: &Arc<Groups>, id: GroupId, is_late: bool) -> Result<Outcome, ReadError> {
    let ctx = &groups.ctx;
    if groups.is_deleted(id)? {
        return Err(ReadError::NotFound);
    }
    match inspect::all(groups, vec![id]).await?.pop() {
        Some((_, Finding::Due(due_ms))) if due_ms <= ctx.clocks.now_ms() => {}
        Some((_, Finding::Due(due_ms))) => return Ok(Outcome::NotDue(Some(due_ms))),
        Some((_, Finding::NoPolicy | Finding::WithinLimits)) | None => {
            return Ok(Outcome::NotDue(None));
        }
    }
    if !is_late && !is_responsible(groups, id) {
        return Ok(Outcome::Elsewhere);
    }
    let group = groups.get(id);
    group.load_record();
    let replicas = group.replicas().unwrap_or_default();
    let up = replicas.iter().filter(|node| ctx.is_up(**node));
    if !group.can_serve_locally() || up.count() < quorum(replicas.len()) {
        return Ok(Outcome::Blocked);
    }
    group.caught_up(Consistency::Linearizable).await?;
    let (head, through) = expired(groups, id).await?;
    if through < head.oldest() && !head.has_unfinished_trim() {
        // Another node has trimmed the channel, or the policy has changed.
        return Ok(Outcome::Trimmed);
    }
    let level = directory::level(&ctx.directory_rows()).map_err(storage_error)?;
    let trim = match level >= directory::CHECKED_LEVEL {
        true => Checked(Trim { through }).to_command(),
        false => Trim { through }.to_command(),
    };
    let oldest = propose(&group, &trim).await?;
    if oldest == head.oldest() && !head.has_unfinished_trim() {
        let streams =
            channel::stream_deadlines(&sources::rows(groups, id.0)?).map_err(storage_error)?;
        return Ok(match streams.iter().any(|(seq, _)| *seq == oldest) {
            true => Outcome::Streaming,
            false => Outcome::Blocked,
        });
    }
    groups.record_trim();
    Ok(Outcome::Trimmed)
}

/// Returns the channel's head, and the last `seq` that has expired.
///
/// The head and the time are read before a linearizable read of the policy. Every message up to the result
/// had therefore expired while that policy was in force, however late the trim commits.
async fn expired(groups: &Arc<Groups>, id: GroupId) -> Result<(channel::Head, u64), ReadError> {
    let ctx = &groups.ctx;
    if !is_time_known(ctx) {
        return Err(ReadError::Busy);
    }
    let (rows, now_ms) = (sources::rows(groups, id.0)?, ctx.clocks.now_ms());
    groups.directory().is_caught_up().await?;
    let policy = inspect::policy_of(ctx, id).map_err(storage_error)?;
    let search = move || {
        let through = channel::expired_through(&rows, policy.unwrap_or_default(), now_ms)?;
        Ok((channel::head(&rows)?, through))
    };
    let found: Result<_, accord_machine::MachineError> = accord_runtime::blocking(search)
        .await
        .map_err(|_| ReadError::Stopping)?;
    found.map_err(storage_error)
}

/// Proposes the trim until its rows are deleted, and returns the oldest remaining `seq`. The commands bypass
/// the check for disk space, because they free space.
async fn propose(group: &GroupHandle, trim: &EncodedCommand) -> Result<u64, ReadError> {
    let mut oldest = 0;
    for _ in 0..COMMANDS_MAX {
        let Ok(trimmed) = group.propose::<Trim>(trim.clone()).await?;
        oldest = trimmed.oldest;
        if !trimmed.has_more {
            break;
        }
    }
    Ok(oldest)
}
