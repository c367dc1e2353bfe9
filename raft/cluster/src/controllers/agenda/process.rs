//! Processes a group's due work: delivers scheduled messages, interrupts idle streams, and dispatches jobs to
//! the executor.
//!
//! The group's current or last leader does this. That node knows its role without a request to a peer, and a
//! hibernating group wakes on it without an election. The other replicas check again a little later, and take
//! over if the work is still pending.

use std::collections::BTreeMap;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use accord_consensus::Leadership;
use accord_machine::EncodedCommand;
use accord_machine::ToCommand;
use accord_machine::channel;
use accord_machine::channel::Deliver;
use accord_machine::channel::DeliverRejection;
use accord_machine::channel::ExpireStream;
use accord_machine::channel::Extended;
use accord_machine::channel::JOBS_MAX;
use accord_machine::channel::JobRow;
use accord_machine::channel::ScheduledRow;
use accord_machine::channel::Stage;
use accord_machine::channel::Unschedule;
use accord_machine::directory;
use accord_machine::directory::PEOPLE_LEVEL;
use accord_machine::directory::rules;
use accord_machine::directory::rules::Rule;
use accord_machine::directory::rules::Scope;
use accord_machine::directory::tasks::Subject;
use accord_machine::directory::tasks::Task;
use accord_machine::directory::visibility;
use accord_machine::directory::visibility::Visibility;
use accord_storage::GroupId;
use accord_transport::NodeId;
use uuid::Uuid;

use super::timetable::ProcessResult;
use crate::api::Consistency;
use crate::api::ExecuteError;
use crate::api::ReadError;
use crate::api::storage_error;
use crate::budget::memory_of;
use crate::groups::Groups;
use crate::groups::agenda;
use crate::groups::group::Group;
use crate::groups::group::GroupHandle;
use crate::groups::group::Replica;
use crate::groups::group::outbox::CommandOutcome;
use crate::groups::timers::Timers;
use crate::groups::timers::waits;

/// The maximum number of scheduled messages in one delivery batch. Their bodies are held in memory.
const DELIVERIES_MAX: usize = 64;
/// The grace period after startup, during which this node waits for peers that have not connected yet.
const START_GRACE_MS: u64 = 10_000;
/// The timeout for finding a group's leader.
const LEADER_TIMEOUT: Duration = Duration::from_secs(4);

/// Processes a group's due work. If `is_late` is set, this node does so even if another node is responsible.
pub(super) async fn process(groups: &Arc<Groups>, id: GroupId, is_late: bool) -> ProcessResult {
    if groups.is_deleted(id) == Ok(true) {
        groups.timers.set_due(id, None);
        return ProcessResult::Elsewhere;
    }
    if !is_late && !is_responsible(groups, id) {
        return ProcessResult::Elsewhere;
    }
    let group = groups.get(id);
    group.load_record();
    if group.replica_status().lacks_state() || !group.has_local_replica() {
        return ProcessResult::Elsewhere;
    }
    match process_due_work(groups, &group).await {
        Ok(attended) => attended,
        Err(error) => {
            tracing::debug!(group = id.0, %error, "failed to process a group's due work");
            ProcessResult::Failed
        }
    }
}

/// Whether this node is responsible for the group's due work, as far as it can determine without opening the
/// group.
pub(crate) fn is_responsible(groups: &Groups, id: GroupId) -> bool {
    let ctx = &groups.ctx;
    let open = groups.registry.look(id, Group::open_replica).flatten();
    let likely = open.and_then(|replica| replica.consensus.leadership().likely());
    let voted = || {
        let vote = ctx.store.vote(id).ok().flatten();
        vote.map(|vote| vote.node)
    };
    match likely.or_else(voted) {
        Some(leader) if leader == ctx.node() => true,
        Some(leader) if ctx.takes_part(id, leader) => false,
        // Nodes that start together need some time to connect.
        _ if ctx.now_ms() < START_GRACE_MS => false,
        // The first live replica takes over. The others follow once the work is overdue.
        Some(_) | None => {
            let group = groups.get(id);
            group.load_record();
            group.up(0) == Some(ctx.node())
        }
    }
}

async fn process_due_work(
    groups: &Groups,
    group: &GroupHandle,
) -> Result<ProcessResult, ReadError> {
    let timers = &groups.timers;
    let replica = group.replica().await?;
    let (leader, term) = known_leader(group, &replica)
        .await
        .ok_or(ReadError::NoLeader)?;
    if leader != group.ctx.node() {
        if has_overdue_work(group, &replica, leader, term)? {
            // This read wakes the leader, which then finds the due work.
            group.caught_up(Consistency::Linearizable).await?;
            let delivered = deliver(groups, group, &replica).await?;
            if !(expire_streams(group, &replica).await? && delivered.is_all) {
                return Ok(ProcessResult::Failed);
            }
        }
        return Ok(ProcessResult::Elsewhere);
    }
    let delivered = deliver(groups, group, &replica).await?;
    let has_expired_all = expire_streams(group, &replica).await?;
    // With two readings of the clock, a job that falls due between them would be missed by both functions.
    let now_ms = group.ctx.clocks.now_ms();
    let dispatched = dispatch_jobs(timers, group, &replica, now_ms)?;
    let next_ms = next_due(&replica, delivered.up_to, now_ms)?;
    Ok(match (delivered.is_all && has_expired_all, dispatched) {
        (false, _) => ProcessResult::Failed,
        (true, DispatchResult::All) => ProcessResult::Accepted { next_ms },
        (true, DispatchResult::NotAll) => ProcessResult::Refused { next_ms },
        (true, DispatchResult::Nothing) => ProcessResult::Served { next_ms },
    })
}

/// Waits for the group's leader and returns it with its term. The result is certain only if the leader is
/// this node.
pub(crate) async fn known_leader(group: &Group, replica: &Replica) -> Option<(NodeId, u64)> {
    let ctx = &group.ctx;
    let mut changes = replica.consensus.leader_changes();
    let leader = async {
        loop {
            match changes.leadership() {
                Leadership::ThisNode { node, term } | Leadership::Confirmed { node, term } => {
                    return Some((node, term));
                }
                Leadership::FromDisk { node, term } if ctx.takes_part(group.id, node) => {
                    return Some((node, term));
                }
                Leadership::FromDisk { .. }
                | Leadership::ThisNodeUnconfirmed { .. }
                | Leadership::Unknown { .. } => {}
            }
            if !changes.changed().await {
                return None;
            }
        }
    };
    tokio::time::timeout(LEADER_TIMEOUT, leader)
        .await
        .ok()
        .flatten()
}

/// Whether the remote leader has left due work unprocessed.
fn has_overdue_work(
    group: &Group,
    replica: &Replica,
    leader: NodeId,
    term: u64,
) -> Result<bool, ReadError> {
    let now_ms = group.ctx.clocks.now_ms();
    let first = channel::next_scheduled_time(&replica.rows, None).map_err(storage_error)?;
    if first.is_some_and(|due_ms| due_ms <= now_ms) || !due_streams(replica, now_ms)?.is_empty() {
        return Ok(true);
    }
    let jobs = channel::jobs(&replica.rows, 0, JOBS_MAX).map_err(storage_error)?;
    let is_left = |row: &JobRow| match row.stage {
        // Only the leader's executor knows whether an attempt of the current term is still running.
        Stage::Running { term: of, node } => (of, node) != (term, leader),
        _ => should_offer(row, now_ms),
    };
    Ok(jobs.iter().any(|(_, row)| is_left(row)))
}

/// The sort key of a scheduled message: its due time and id.
type ScheduleKey = (u64, [u8; 16]);

/// The progress of one delivery pass over a group's scheduled messages.
#[derive(Default)]
struct DeliveryProgress {
    up_to: Option<ScheduleKey>,
    /// No message up to `up_to` needs a retry before the group's agenda changes.
    is_all: bool,
}

/// Delivers the due messages in order of due time.
///
/// Agent commands that exceed the channel's job limit are skipped and do not block later messages. They are
/// retried when the replica reports that a job has ended.
async fn deliver(
    groups: &Groups,
    group: &GroupHandle,
    replica: &Replica,
) -> Result<DeliveryProgress, ReadError> {
    let (timers, clocks) = (&groups.timers, &group.ctx.clocks);
    let mut delivered = DeliveryProgress::default();
    let mut full = JobLimits::default();
    let mut is_known = true;
    let mut memory = groups.reads.responses.permit(group.share());
    loop {
        let now_ms = clocks.now_ms();
        let after = delivered.up_to;
        let due = channel::scheduled_until(&replica.rows, after, now_ms, DELIVERIES_MAX);
        let mut due = due.map_err(storage_error)?;
        let size = |row: &ScheduledRow| row.body.len() + row.data.as_ref().map_or(0, String::len);
        let bytes = memory_of(due.iter().map(|(_, row)| size(row)).sum());
        // Many channels can be due at once. One that lacks the memory must not wait, because it holds one of the
        // agenda's places.
        if !memory.try_resize(bytes) {
            due.truncate(1);
        }
        let Some((id, last)) = due.last() else {
            delivered.is_all = is_known;
            return Ok(delivered);
        };
        delivered.up_to = Some((last.due_ms, *id));
        due.retain(|(_, row)| full.may_accept(row));
        if due.is_empty() {
            continue;
        }
        if group.admit().is_err() {
            return Ok(delivered);
        }
        // The grant may be so new that this node has not applied it.
        let lacks_grant = |row: &ScheduledRow| {
            row.needs_grant && has_author_lost_access(groups, group, row) != Ok(false)
        };
        if may_have_missed_removals(groups) || due.iter().any(|(_, row)| lacks_grant(row)) {
            groups.directory().is_caught_up().await?;
        }
        let dropped = due
            .iter()
            .map(|(_, row)| has_author_lost_access(groups, group, row));
        let dropped = dropped.collect::<Result<Vec<_>, _>>()?;
        group.touch();
        let submitted: Vec<_> = due
            .iter()
            .zip(dropped)
            .map(|((id, row), is_dropped)| {
                (
                    is_dropped,
                    group.lane().submit(delivery_command(*id, row, is_dropped)),
                )
            })
            .collect();
        for ((_, row), (is_dropped, response)) in due.iter().zip(submitted) {
            let Some(response) = response else {
                return Ok(delivered);
            };
            let verdict = response.await.unwrap_or(CommandOutcome::Unknown);
            if is_dropped && matches!(verdict, CommandOutcome::Applied(_)) {
                continue;
            }
            match verdict.result::<Deliver<'_>>() {
                Some(Ok(_)) => timers.delivered(clocks.now_ms().saturating_sub(row.due_ms)),
                Some(Err(ExecuteError::Rejected(DeliverRejection::NotFound))) => {}
                Some(Err(ExecuteError::Rejected(DeliverRejection::TooManyJobs))) => {
                    full.refused(row)
                }
                // The message was either delivered or rejected. The next pass shows which.
                None => is_known = false,
                Some(Err(
                    error @ (ExecuteError::Rejected(DeliverRejection::NotDue)
                    | ExecuteError::Write(_)),
                )) => {
                    tracing::debug!(group = group.id.0, ?error, "a message was not delivered");
                    return Ok(delivered);
                }
            }
        }
        // Wait for the deliveries to be applied, so that the next read does not return them again.
        group.caught_up(Consistency::Stale).await?;
    }
}

/// The job limits that a channel has reached during one delivery pass.
#[derive(Default)]
struct JobLimits {
    for_outward: bool,
    for_all: bool,
}

impl JobLimits {
    fn may_accept(&self, row: &ScheduledRow) -> bool {
        match &row.call {
            None => true,
            Some(call) => !(self.for_all || (call.is_external && self.for_outward)),
        }
    }

    fn refused(&mut self, row: &ScheduledRow) {
        match &row.call {
            // Outward jobs have a lower limit than other jobs.
            Some(call) if call.is_external => self.for_outward = true,
            Some(_) | None => self.for_all = true,
        }
    }
}

/// Whether a delivery waits for the directory. A channel that has just regained its majority would otherwise deliver the
/// messages of a user who was removed meanwhile. A node in a minority cannot learn more, and goes by its own copy.
fn may_have_missed_removals(groups: &Groups) -> bool {
    let (ctx, directory) = (&groups.ctx, groups.directory().open_replica());
    let is_up = |node| node == ctx.node() || ctx.is_up(node);
    groups.witness.has_level(PEOPLE_LEVEL)
        && directory.is_some_and(|it| it.consensus.membership().is_quorum(is_up))
}

/// Whether a message's author is banned, blocked or removed, or has lost the grant that the message needs. The channel's state
/// machine knows only the channel's own bans, and none that admits an import.
fn has_author_lost_access(
    groups: &Groups,
    group: &Group,
    row: &ScheduledRow,
) -> Result<bool, ReadError> {
    let rows = group.ctx.directory_rows();
    let Some(channel) = group.record() else {
        // The channel is gone, unless its row is unreadable.
        let found = directory::channel_of_group(&rows, group.id.0);
        return found.map(|_| false).map_err(storage_error);
    };
    let own = channel.object().scope();
    let found = rules::in_scope(&rows, &row.username, own).map_err(storage_error)?;
    let visibility = visibility::of(&rows, &channel.server, &channel.id);
    let Some(visibility) = visibility.map_err(storage_error)? else {
        return Ok(false);
    };
    let is_wider = |scope| scope == Scope::All || scope == Scope::Server(channel.server);
    let inherited = match visibility {
        Visibility::Public => rules::WRITE | rules::MANAGE,
        Visibility::Private => rules::MANAGE,
        Visibility::Direct => 0,
    };
    let allows_writing = |rule: &Rule| match rule.scope == own {
        true => rule.rights & (rules::WRITE | rules::MANAGE) != 0,
        false => is_wider(rule.scope) && rule.rights & inherited != 0,
    };
    Ok(found
        .iter()
        .any(|rule| rule.is_banned && (rule.scope == own || is_wider(rule.scope)))
        || Task::unfinished(&rows, channel.server, Subject::AgendaOf(&row.username))
            .map_err(storage_error)?
            .is_some_and(|it| it.covers(row.fence, row.created_ms))
        || row.needs_grant && !found.iter().any(allows_writing)
        || visibility == Visibility::Direct
            && groups.is_blocked_in(&row.username, (channel.server, channel.id))?)
}

/// Returns the command that delivers a due message, or that drops it.
fn delivery_command(id: [u8; 16], row: &ScheduledRow, is_dropped: bool) -> EncodedCommand {
    let base = Deliver {
        id,
        username: &row.username,
        body: &row.body,
        reply_to: row.reply_to,
    };
    match (is_dropped, row.extras()) {
        (true, _) => Unschedule { id }.to_command(),
        (false, None) => base.to_command(),
        (false, Some(extras)) => Extended { base, extras }.to_command(),
    }
}

/// Interrupts the streams that have reached their deadline. Returns false if one needs a retry.
async fn expire_streams(group: &GroupHandle, replica: &Replica) -> Result<bool, ReadError> {
    let now_ms = group.ctx.clocks.now_ms();
    let due = due_streams(replica, now_ms)?;
    if due.is_empty() {
        return Ok(true);
    }
    if group.admit().is_err() {
        return Ok(false);
    }
    group.touch();
    let submit = |seq| group.lane().submit(ExpireStream { seq }.to_command());
    futures_util::future::join_all(due.into_iter().filter_map(submit)).await;
    group.caught_up(Consistency::Stale).await?;
    Ok(due_streams(replica, now_ms)?.is_empty())
}

fn due_streams(replica: &Replica, now_ms: u64) -> Result<Vec<u64>, ReadError> {
    let deadlines = channel::stream_deadlines(&replica.rows).map_err(storage_error)?;
    let due = deadlines
        .into_iter()
        .filter(|(_, due_ms)| *due_ms <= now_ms);
    Ok(due.map(|(seq, _)| seq).collect())
}

/// The result of dispatching a group's due and running jobs to the executor.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum DispatchResult {
    /// There was no job to dispatch.
    Nothing,
    /// The executor accepted all jobs.
    All,
    /// The executor had no capacity for some jobs.
    NotAll,
}

/// Dispatches the due jobs to the executor.
fn dispatch_jobs(
    timers: &Timers,
    group: &Group,
    replica: &Replica,
    now_ms: u64,
) -> Result<DispatchResult, ReadError> {
    let rows = channel::jobs(&replica.rows, 0, JOBS_MAX).map_err(storage_error)?;
    let live: Vec<_> = rows.into_iter().filter(|(_, row)| row.is_live()).collect();
    let (record, mut turns) = (group.record(), first_turns(&live, now_ms));
    let mut dispatched = DispatchResult::Nothing;
    turns.retain(|agent, _| {
        let is_serial = record.and_then(|channel| timers.is_serial(channel, agent));
        // An agent that cannot be read yet may be serial, so its later jobs need another pass.
        if is_serial.is_none() {
            dispatched = DispatchResult::NotAll;
        }
        is_serial != Some(false)
    });
    let is_in_turn = |seq: u64, row: &JobRow| turns.get(&row.agent).is_none_or(|turn| *turn == seq);
    // A job loses its turn when an earlier one ends its wait.
    let ids: BTreeSet<Uuid> = live
        .iter()
        .filter(|(seq, row)| is_in_turn(*seq, row) || is_in_progress(row))
        .map(|(_, row)| Uuid::from_bytes(row.id))
        .collect();
    timers.release_ended_jobs(group.id, &ids);
    if live.is_empty() {
        return Ok(DispatchResult::Nothing);
    }
    // The record has already been looked up. It is missing only briefly, while this node's directory lags.
    let channel = record.ok_or(ReadError::NoLeader)?;
    for (seq, row) in live {
        if !is_in_turn(seq, &row) {
            // The end of the earlier job changes the agenda, which runs this function again.
            if dispatched == DispatchResult::Nothing {
                dispatched = DispatchResult::All;
            }
            continue;
        }
        if !should_offer(&row, now_ms) {
            continue;
        }
        let job = agenda::job(replica, seq, row)?;
        match (timers.dispatch_job(group.id, channel, job), dispatched) {
            (true, DispatchResult::Nothing | DispatchResult::All) => {
                dispatched = DispatchResult::All
            }
            (true, DispatchResult::NotAll) | (false, _) => dispatched = DispatchResult::NotAll,
        }
    }
    Ok(dispatched)
}

/// Returns the job that each agent would run if it were serial: the one in progress, or else the first that is not paused.
fn first_turns(live: &[(u64, JobRow)], now_ms: u64) -> BTreeMap<String, u64> {
    let in_progress = live.iter().filter(|(_, row)| is_in_progress(row));
    let awake = (live.iter()).filter(|(_, row)| row.stage != Stage::Paused || row.due_ms <= now_ms);
    let mut turns = BTreeMap::new();
    for (seq, row) in in_progress.chain(awake) {
        if !turns.contains_key(&row.agent) {
            turns.insert(row.agent.clone(), *seq);
        }
    }
    turns
}

fn is_in_progress(row: &JobRow) -> bool {
    matches!(row.stage, Stage::Running { .. } | Stage::Leased)
}

/// Whether to offer a job to the leader's executor.
///
/// Running jobs are offered too. The attempt may belong to the leader of an earlier term, or this executor
/// may have abandoned it. No other node would resume the job while this node leads.
fn should_offer(row: &JobRow, now_ms: u64) -> bool {
    match row.stage {
        Stage::Pending | Stage::Waiting | Stage::Leased => waits::is_over(row.due_ms, now_ms),
        Stage::Paused => row.due_ms <= now_ms,
        Stage::Running { .. } => true,
        Stage::Done { .. } | Stage::Failed { .. } | Stage::Cancelled { .. } => false,
    }
}

/// Returns the next due time among the jobs that are not due yet, the messages scheduled after
/// `after`, and the open streams.
fn next_due(
    replica: &Replica,
    after: Option<ScheduleKey>,
    now_ms: u64,
) -> Result<Option<u64>, ReadError> {
    let scheduled = channel::next_scheduled_time(&replica.rows, after).map_err(storage_error)?;
    let jobs = channel::jobs(&replica.rows, 0, JOBS_MAX).map_err(storage_error)?;
    let jobs = jobs
        .into_iter()
        .filter(|(_, row)| row.is_live() && !should_offer(row, now_ms))
        .map(|(_, row)| row.due_ms);
    let streams = channel::stream_deadlines(&replica.rows).map_err(storage_error)?;
    let streams = streams.into_iter().map(|(_, due_ms)| due_ms);
    Ok(jobs.chain(scheduled).chain(streams).min())
}

#[cfg(test)]
mod tests {
    use accord_machine::channel::AgentCallRow;
    use accord_machine::directory::tasks::Fence;

    use super::*;

    fn job(stage: Stage, due_ms: u64) -> JobRow {
        JobRow {
            id: [1; 16],
            agent: "ask".to_owned(),
            username: "ada".to_owned(),
            attempt: 1,
            attempts_max: 8,
            created_ms: 5,
            fence: Fence::NONE,
            due_ms,
            stage,
            last_error: None,
            input: None,
            work: None,
        }
    }

    #[test]
    fn an_attempt_is_offered_whichever_node_has_begun_it() {
        let now_ms = 1_000;
        for (term, node) in [(1, 1), (1, 2), (7, 1)] {
            assert!(should_offer(&job(Stage::Running { term, node }, 0), now_ms));
        }
        assert!(should_offer(&job(Stage::Pending, 0), now_ms));
        assert!(should_offer(&job(Stage::Waiting, now_ms), now_ms));
        assert!(!should_offer(&job(Stage::Waiting, now_ms + 1), now_ms));
        let ended_ms = 3;
        for over in [
            Stage::Done { reply: 2, ended_ms },
            Stage::Failed { reply: 2, ended_ms },
            Stage::Cancelled { ended_ms },
        ] {
            assert!(!should_offer(&job(over, 0), now_ms));
        }
    }

    #[test]
    fn only_commands_wait_for_capacity_and_outward_ones_first() {
        let row = |call: Option<bool>| ScheduledRow {
            data: None,
            thread: None,
            needs_grant: false,
            due_ms: 1,
            created_ms: 1,
            fence: Fence::NONE,
            username: "ada".to_owned(),
            body: "/x".to_owned(),
            reply_to: None,
            call: call.map(|is_external| AgentCallRow {
                agent: "ask".to_owned(),
                attempts_max: 1,
                is_external,
            }),
        };
        let [message, inward, outward] = [None, Some(false), Some(true)].map(row);
        let mut full = JobLimits::default();
        let may = |full: &JobLimits| [&message, &inward, &outward].map(|row| full.may_accept(row));
        assert_eq!(may(&full), [true, true, true]);
        full.refused(&outward);
        assert_eq!(may(&full), [true, true, false]);
        full.refused(&inward);
        assert_eq!(may(&full), [true, false, false]);
    }
}
