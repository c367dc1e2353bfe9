//! Cancels the unfinished jobs of a user or an agent, after a ban or the agent's deletion.
//!
//! Each node checks its own replicas that have an agenda, and wakes only those with such a job. This is best effort, so
//! the executor checks a job again when it is due.
//!
//! A late request must spare the jobs that follow the end of a ban. So a node reads the directory after the jobs, and stops
//! if that confirms the end.

use std::sync::Arc;
use std::time::Duration;

use accord_machine::EncodedCommand;
use accord_machine::MachineError;
use accord_machine::ToCommand as _;
use accord_machine::View;
use accord_machine::channel;
use accord_machine::channel::Cancel;
use accord_machine::channel::JobRow;
use accord_machine::directory;
use accord_machine::directory::WORK_LEVEL;
use accord_machine::directory::agents;
use accord_machine::directory::rules;
use accord_machine::directory::rules::Scope;
use accord_storage::GroupId;
use accord_transport::NodeId;
use accord_transport::Rejection;
use bincode::Decode;
use bincode::Encode;
use futures_util::StreamExt as _;
use futures_util::future::join_all;
use futures_util::stream;

use crate::api::JobsOf;
use crate::api::ReadError;
use crate::api::storage_error;
use crate::groups::Groups;
use crate::groups::group::Group;
use crate::groups::group::outbox::CommandOutcome;
use crate::groups::sources;
use crate::rpc::Request;
use crate::rpc::format::Bincode;
use crate::rpc::format::Empty;

/// The time for which the caller waits. The nodes go on after it.
const DEADLINE: Duration = Duration::from_secs(3);
/// The number of index rows that are checked at a time, and of the channels that are woken at a time.
pub(super) const PAGE_ROWS: usize = 256;
const WAKES_MAX: usize = 16;

#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub(crate) struct Selection {
    pub(crate) scope: Scope,
    pub(crate) name: String,
    pub(crate) of: JobsOf,
}

pub(crate) struct CancelJobs;

impl Request for CancelJobs {
    const KIND: u8 = 53;
    const LEVEL: u32 = WORK_LEVEL;
    type Body = Bincode<Selection, 8_192>;
    type Response = Empty;
}

/// A position in the due-time index.
pub(super) type Cursor = Option<(u64, GroupId)>;
/// A group, and the commands that cancel what is selected in it.
pub(super) type Found = (GroupId, Vec<EncodedCommand>);

pub(crate) async fn everywhere(groups: &Arc<Groups>, selection: Selection) {
    let peers = groups.ctx.peers();
    let calls = peers
        .iter()
        .map(|peer| CancelJobs::call(peer, &selection, DEADLINE));
    let own = accord_runtime::spawn(serve(
        Arc::clone(groups),
        groups.ctx.node(),
        selection.clone(),
    ));
    let _ = tokio::join!(join_all(calls), tokio::time::timeout(DEADLINE, own));
}

pub(crate) async fn serve(
    groups: Arc<Groups>,
    _: NodeId,
    selection: Selection,
) -> Result<(), Rejection> {
    let (selection, mut after) = (Arc::new(selection), None);
    loop {
        let turn = groups.timers.cancellations.lock().await;
        let (all, wanted) = (Arc::clone(&groups), Arc::clone(&selection));
        let page = accord_runtime::blocking(move || find(&all, &wanted, after)).await;
        drop(turn);
        let (found, next) = page
            .unwrap_or(Err(ReadError::Stopping))
            .map_err(Rejection::of)?;
        if !found.is_empty() {
            let directory = groups.directory();
            let is_current = directory.is_caught_up().await.is_ok();
            let is_in_force = selection.is_in_force(&groups.ctx.directory_rows());
            if is_current && matches!(is_in_force, Ok(false)) {
                return Ok(());
            }
            commit_all(&groups, found).await;
        }
        after = next;
        if after.is_none() {
            return Ok(());
        }
    }
}

/// Checks one page of the due-time index. Also returns the start of the next.
fn find(
    groups: &Groups,
    selection: &Selection,
    after: Cursor,
) -> Result<(Vec<Found>, Cursor), ReadError> {
    let (store, directory) = (&groups.ctx.store, groups.ctx.directory_rows());
    let (ids, next): (Vec<GroupId>, _) = match selection.scope {
        Scope::Channel(_, id) => {
            let channel = directory::channel(&directory, &id).map_err(storage_error)?;
            (
                channel.map(|it| GroupId(it.group)).into_iter().collect(),
                None,
            )
        }
        Scope::All | Scope::Server(_) => {
            let rows = store
                .due(after, u64::MAX, PAGE_ROWS)
                .map_err(storage_error)?;
            let next = rows.get(PAGE_ROWS - 1).copied();
            (rows.into_iter().map(|(_, id)| id).collect(), next)
        }
    };
    let mut found = Vec::new();
    for id in ids {
        let channel = directory::channel_of_group(&directory, id.0).map_err(storage_error)?;
        let is_elsewhere = |it: &directory::Channel| matches!(selection.scope, Scope::Server(server) if server != it.server);
        if channel.as_ref().is_none_or(is_elsewhere) {
            continue;
        }
        // The other replicas stand in for one that cannot be read.
        let select = |jobs: Vec<_>| of_jobs(&jobs, |job| Ok(selection.has(job))).ok();
        let commands = local_jobs(groups, id).ok().and_then(select);
        found.extend(commands.filter(|it| !it.is_empty()).map(|it| (id, it)));
    }
    Ok((found, next))
}

/// Reads the jobs of a local replica without waking it.
pub(crate) fn local_jobs(groups: &Groups, id: GroupId) -> Result<Vec<(u64, JobRow)>, ReadError> {
    let read = |rows: &dyn View| channel::jobs(rows, 0, channel::JOBS_MAX).map_err(storage_error);
    match groups.registry.look(id, Group::open_replica).flatten() {
        Some(replica) => read(&replica.rows),
        None => read(&sources::rows(groups, id.0)?),
    }
}

impl Selection {
    /// Whether the agent is still deleted, or the name still banned.
    fn is_in_force(&self, directory: &dyn View) -> Result<bool, MachineError> {
        if let (JobsOf::Agent, Scope::Server(server)) = (self.of, self.scope) {
            return Ok(agents::find(directory, server, &self.name)?.is_none());
        }
        let rules = rules::in_scope(directory, &self.name, self.scope)?;
        Ok(rules
            .iter()
            .any(|it| it.is_banned && it.scope == self.scope))
    }

    fn has(&self, job: &JobRow) -> bool {
        job.agent == self.name || self.of == JobsOf::AgentOrUser && job.username == self.name
    }
}

/// Returns the commands that cancel the selected unfinished jobs.
pub(super) fn of_jobs(
    jobs: &[(u64, JobRow)],
    mut is_selected: impl FnMut(&JobRow) -> Result<bool, MachineError>,
) -> Result<Vec<EncodedCommand>, MachineError> {
    let mut commands = Vec::new();
    // The newest go first, because cancelling an older job would start the next one.
    for (_, job) in jobs.iter().rev() {
        if job.is_live() && is_selected(job)? {
            commands.push(Cancel { job: job.id }.to_command());
        }
    }
    Ok(commands)
}

/// Returns whether every command was applied.
pub(super) async fn commit_all(groups: &Groups, found: Vec<Found>) -> bool {
    let results = stream::iter(found).map(|it| commit(groups, it));
    let results: Vec<_> = results.buffer_unordered(WAKES_MAX).collect().await;
    !results.contains(&false)
}

async fn commit(groups: &Groups, (id, commands): Found) -> bool {
    let group = groups.get(id);
    group.load_record();
    group.touch();
    if group.admit().is_err() {
        return false;
    }
    group.wake();
    let count = commands.len();
    let submit = |command| group.lane().submit(command);
    let outcomes = join_all(commands.into_iter().filter_map(submit)).await;
    let is_applied = |outcome| matches!(outcome, Ok(CommandOutcome::Applied(_)));
    outcomes.len() == count && outcomes.into_iter().all(is_applied)
}
