//! Carries out the directory's tasks: cancels the scheduled messages and jobs of removed users (docs/adr/0062).
//!
//! The directory's leader passes over the server's channels. A complete replica of each is read, and only a channel with
//! something to cancel wakes. One pass serves all removals before it, and takes turns in the server's share of `scans`.
//! It is repeated until no channel has failed. Meanwhile, the agenda checks each message and job when it is due.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use accord_machine::EncodedCommand;
use accord_machine::MachineError;
use accord_machine::ToCommand as _;
use accord_machine::View;
use accord_machine::channel;
use accord_machine::channel::Unschedule;
use accord_machine::directory;
use accord_machine::directory::FinishTasks;
use accord_machine::directory::PEOPLE_LEVEL;
use accord_machine::directory::tasks;
use accord_machine::directory::tasks::Subject;
use accord_machine::directory::tasks::Task;
use accord_machine::directory::tasks::Unfinished;
use accord_storage::GroupId;
use accord_transport::NodeId;
use accord_transport::Rejection;
use bincode::Decode;
use bincode::Encode;
use futures_util::future::join_all;
use tokio::time::Instant;

use super::cancel;
use super::cancel::Found;
use crate::api::Consistency;
use crate::api::ReadError;
use crate::api::storage_error;
use crate::controllers::deletion::confirm;
use crate::controllers::directory::DirectoryWatch;
use crate::controllers::directory::Watched;
use crate::controllers::runner::Controller;
use crate::controllers::runner::Next;
use crate::fair::Share;
use crate::groups::Groups;
use crate::groups::sources;
use crate::groups::sources::Source;
use crate::rpc::Request;
use crate::rpc::format::Bincode;

/// The number of servers in one step, and of each server's channels.
const PAGE_SERVERS: usize = 16;
const PAGE_CHANNELS: usize = 256;
/// The number of scheduled messages that are in memory at a time, and the number after which a turn in `scans` ends.
const PAGE_SCHEDULED: usize = 16;
const TURN_SCHEDULED: usize = 1_000;
/// The interval at which a follower checks whether it has become the leader, and the leader whether a pass is due.
const INTERVAL: Duration = Duration::from_secs(1);
/// The pause after a pass in which a channel has failed.
const RETRY_PAUSE: Duration = Duration::from_secs(5);
/// The timeouts for a peer to apply the removal, and for its part of a page.
const SPREAD_DEADLINE: Duration = Duration::from_secs(1);
const DEADLINE: Duration = Duration::from_secs(10);

/// Cancels what removals have ended in some of the receiver's replicas. The response says whether it has succeeded in all.
pub(crate) struct CancelRemoved;

impl Request for CancelRemoved {
    const KIND: u8 = 62;
    const LEVEL: u32 = PEOPLE_LEVEL;
    type Body = Bincode<Replicas, 65_536>;
    type Response = Bincode<bool, 8>;
}

#[derive(Clone, Debug, Encode, Decode)]
pub(crate) struct Replicas {
    server: [u8; 16],
    sources: Vec<Source>,
}

pub(crate) struct Cancellations {
    directory: Watched,
    /// The server after which the next step continues.
    after: Option<[u8; 16]>,
    passes: BTreeMap<[u8; 16], Pass>,
    /// Whether a pass has advanced since `after` was `None`.
    has_advanced: bool,
}

/// One pass over a server's channels.
struct Pass {
    removals: Unfinished,
    /// The ordinal of the last channel that it has reached.
    after: Option<u64>,
    has_failed: bool,
    /// The time of the next pass, once this one has ended with a failure.
    retry_at: Option<Instant>,
}

impl Cancellations {
    pub(crate) async fn start(directory: DirectoryWatch) -> Self {
        Cancellations {
            directory: directory.of(|it| it.removals).await,
            after: None,
            passes: BTreeMap::new(),
            has_advanced: false,
        }
    }

    /// Takes the server's current pass, or begins one. Returns `None` during the pause after a failure.
    fn take_pass(&mut self, removals: Unfinished) -> Option<Pass> {
        let known = self.passes.get(&removals.server);
        let is_pausing = |it: &Pass| it.removals == removals && it.retry_at > Some(Instant::now());
        if known.is_some_and(is_pausing) {
            return None;
        }
        let running = (self.passes.remove(&removals.server)).filter(|it| it.retry_at.is_none());
        Some(running.unwrap_or(Pass {
            removals,
            after: None,
            has_failed: false,
            retry_at: None,
        }))
    }
}

impl Controller for Cancellations {
    const NAME: &'static str = "cancellations";
    const PAUSE: Duration = Duration::from_millis(5);

    async fn step(&mut self) -> Result<Next, ReadError> {
        let groups = Arc::clone(&self.directory.groups);
        let replica = Arc::clone(&self.directory.replica);
        let page = tasks::servers(&replica.rows, self.after, PAGE_SERVERS);
        let page = page.map_err(storage_error)?;
        let is_idle = page.is_empty() && self.after.is_none();
        if is_idle || !replica.consensus.leadership().is_this_node() {
            (self.after, self.passes) = (None, BTreeMap::new());
            return Ok(match is_idle {
                true => Next::Event,
                false => Next::after(INTERVAL),
            });
        }
        let passes: Vec<_> = page.iter().filter_map(|it| self.take_pass(*it)).collect();
        self.has_advanced |= !passes.is_empty();
        if passes.iter().any(|it| it.after.is_none()) {
            // A node that has not applied the removal would still accept the user's messages.
            confirm::ask_peers(&groups.ctx, SPREAD_DEADLINE).await;
        }
        let advancing = passes
            .into_iter()
            .map(|it| it.advance(&groups, &replica.rows));
        for pass in join_all(advancing).await.into_iter().flatten() {
            self.passes.insert(pass.removals.server, pass);
        }
        self.after = page.get(PAGE_SERVERS - 1).map(|it| it.server);
        Ok(
            match self.after.is_some() || std::mem::take(&mut self.has_advanced) {
                true => Next::Now,
                false => Next::after(INTERVAL),
            },
        )
    }

    async fn event(&mut self) {
        self.directory.changed().await;
    }
}

impl Pass {
    /// Processes the next page of channels. Returns `None` once the directory has recorded a complete pass.
    async fn advance(
        mut self,
        groups: &Arc<Groups>,
        directory: &(impl View + Sync),
    ) -> Option<Pass> {
        let server = self.removals.server;
        let page = directory::channels(directory, &server, self.after, PAGE_CHANNELS);
        if let Ok(page) = &page {
            let channels: Vec<_> = page.iter().map(|(_, channel)| channel).collect();
            self.has_failed |= !cancel_in(groups, server, &channels).await;
            self.after = page.get(PAGE_CHANNELS - 1).map(|(ordinal, _)| *ordinal);
            if self.after.is_some() {
                return Some(self);
            }
        }
        if page.is_ok() && !self.has_failed && finish(groups, self.removals).await.is_ok() {
            return None;
        }
        self.retry_at = Some(Instant::now() + RETRY_PAUSE);
        Some(self)
    }
}

async fn finish(groups: &Groups, removals: Unfinished) -> Result<(), ReadError> {
    let (directory, command) = (groups.directory(), FinishTasks(removals).to_command());
    let Ok(()) = directory.propose::<FinishTasks>(command).await?;
    directory.caught_up(Consistency::Stale).await.map(drop)
}

/// Returns whether the cancellations have succeeded in all of these channels.
async fn cancel_in(
    groups: &Arc<Groups>,
    server: [u8; 16],
    channels: &[&directory::Channel],
) -> bool {
    let turn = groups
        .reads
        .scans
        .take(Share::of_server(Some(&server)), 1)
        .await;
    let chosen = sources::choose(groups, channels, Consistency::Linearizable, Some(turn));
    let chosen = chosen.await.unwrap_or_default();
    let has_all = chosen.values().map(Vec::len).sum::<usize>() == channels.len();
    let ask = |(node, sources)| async move {
        let replicas = Replicas { server, sources };
        if node == groups.ctx.node() {
            return replicas.cancel(groups).await.ok();
        }
        let peer = groups.ctx.peer(node)?;
        CancelRemoved::call(&peer, &replicas, DEADLINE).await.ok()
    };
    let results = join_all(chosen.into_iter().map(ask)).await;
    has_all && results.iter().all(|it| *it == Some(true))
}

pub(crate) async fn serve(
    groups: Arc<Groups>,
    _: NodeId,
    replicas: Replicas,
) -> Result<bool, Rejection> {
    replicas.cancel(&groups).await.map_err(Rejection::of)
}

impl Replicas {
    async fn cancel(self, groups: &Arc<Groups>) -> Result<bool, ReadError> {
        let Replicas { server, sources } = self;
        groups.directory().is_caught_up().await?;
        let wanted = sources.len();
        let mut left = sources::prepare(groups, sources).await;
        let mut is_all = left.len() == wanted;
        while !left.is_empty() {
            let turn = groups
                .reads
                .scans
                .take(Share::of_server(Some(&server)), 1)
                .await;
            let all = Arc::clone(groups);
            let read = accord_runtime::blocking(move || {
                let _turn = turn;
                (find_some(&all, server, &mut left), left)
            });
            let (found, has_read_all);
            ((found, has_read_all), left) = read.await.map_err(|_| ReadError::Stopping)?;
            is_all &= cancel::commit_all(groups, found).await && has_read_all;
        }
        Ok(is_all)
    }
}

/// Takes as many replicas from `left` as one turn reads. Also returns whether all of those were readable.
fn find_some(groups: &Groups, server: [u8; 16], left: &mut Vec<Source>) -> (Vec<Found>, bool) {
    let directory = groups.ctx.directory_rows();
    let (mut found, mut has_read_all, mut scheduled) = (Vec::new(), true, 0);
    while scheduled < TURN_SCHEDULED
        && let Some(source) = left.pop()
    {
        let read =
            |rows| commands(&rows, &directory, server, &mut scheduled).map_err(storage_error);
        match sources::rows(groups, source.group).and_then(read) {
            Ok(commands) if commands.is_empty() => {}
            Ok(commands) => found.push((GroupId(source.group), commands)),
            Err(_) => has_read_all = false,
        }
    }
    (found, has_read_all)
}

/// Returns a channel's cancellations, and adds the number of its scheduled messages to `scheduled`.
fn commands(
    rows: &dyn View,
    directory: &dyn View,
    server: [u8; 16],
    scheduled: &mut usize,
) -> Result<Vec<EncodedCommand>, MachineError> {
    let is_ended = |user: &str, fence, created_ms| {
        let task = Task::unfinished(directory, server, Subject::AgendaOf(user));
        task.map(|task| task.is_some_and(|it| it.covers(fence, created_ms)))
    };
    let (mut commands, mut after) = (Vec::new(), None);
    loop {
        let page = channel::scheduled_after(rows, after, PAGE_SCHEDULED)?;
        *scheduled += page.len();
        for (id, row) in &page {
            if is_ended(&row.username, row.fence, row.created_ms)? {
                commands.push(Unschedule { id: *id }.to_command());
            }
        }
        after = page.last().map(|(id, row)| (row.due_ms, *id));
        if after.is_none() {
            let jobs = channel::jobs(rows, 0, channel::JOBS_MAX)?;
            commands.extend(cancel::of_jobs(&jobs, |job| {
                is_ended(&job.username, job.fence, job.created_ms)
            })?);
            return Ok(commands);
        }
    }
}
