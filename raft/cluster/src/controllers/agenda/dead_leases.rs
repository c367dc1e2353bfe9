//! Retries the jobs whose leases belong to an earlier era, after a restore or a recovery (docs/adr/0053).
//!
//! Nodes refuse such a lease, so its job would only wait for the deadline. Each node checks its own replicas, and wakes only
//! those with such a job. A replica can arrive or apply a claim late, so the passes repeat until every old lease has expired.

use std::sync::Arc;
use std::time::Duration;

use accord_machine::EncodedCommand;
use accord_machine::ToCommand as _;
use accord_machine::channel::Act;
use accord_machine::channel::Action;
use accord_machine::channel::JobRow;
use accord_machine::channel::LEASE_MS_MAX;
use accord_machine::channel::LeaseFields;
use accord_machine::channel::Stage;
use accord_machine::directory::FENCES_LEVEL;
use accord_storage::GroupId;
use tokio::time::Instant;

use super::cancel;
use super::cancel::Cursor;
use super::cancel::Found;
use super::cancel::PAGE_ROWS;
use crate::api::ReadError;
use crate::api::storage_error;
use crate::controllers::backup::hash64;
use crate::controllers::runner::Controller;
use crate::controllers::runner::Next;
use crate::groups::Groups;

/// The pause between two passes.
const INTERVAL: Duration = Duration::from_secs(5);
/// The pause after a page, as a multiple of the time for reading it.
const PAUSE_FACTOR: u32 = 10;
/// The time after which any lease has expired, with a margin for the clocks.
const EXPIRED_AFTER_MS: u64 = LEASE_MS_MAX + 60_000;

/// Returns the fields of a lease that is claimed now.
pub(crate) fn current(groups: &Groups, id: GroupId) -> LeaseFields {
    let witness = &groups.witness;
    let hash = || hash64(witness.channel_era(id).to_string());
    LeaseFields {
        era: witness.has_level(FENCES_LEVEL).then(hash),
    }
}

pub(crate) struct EndDeadLeases {
    groups: Arc<Groups>,
    after: Cursor,
}

impl EndDeadLeases {
    pub(crate) async fn start(groups: Arc<Groups>) -> Self {
        groups.wait_until_resumed().await;
        EndDeadLeases {
            groups,
            after: None,
        }
    }
}

impl Controller for EndDeadLeases {
    const NAME: &'static str = "dead-leases";

    async fn step(&mut self) -> Result<Next, ReadError> {
        let witness = &self.groups.witness;
        let repaired_ms = witness.repairs.ids().last().map_or(0, |id| id.at_ms);
        let began_ms = witness.era().since_ms.max(repaired_ms);
        let now_ms = self.groups.ctx.clocks.now_ms();
        // A node that lacks the record of a repair would take the leases of the new era for dead.
        if now_ms.saturating_sub(began_ms) > EXPIRED_AFTER_MS || witness.repairs.are_incomplete() {
            return Ok(Next::Beat(INTERVAL));
        }
        let (groups, after, began) = (Arc::clone(&self.groups), self.after, Instant::now());
        let page = accord_runtime::blocking(move || find(&groups, after, now_ms)).await;
        let (found, next) = page.unwrap_or(Err(ReadError::Stopping))?;
        let next_page = Next::after(began.elapsed() * PAUSE_FACTOR);
        cancel::commit_all(&self.groups, found).await;
        self.after = next;
        Ok(next.map_or(Next::Beat(INTERVAL), |_| next_page))
    }
}

/// Checks one page of the due-time index. Also returns the start of the next.
fn find(groups: &Groups, after: Cursor, now_ms: u64) -> Result<(Vec<Found>, Cursor), ReadError> {
    let until_ms = now_ms.saturating_add(EXPIRED_AFTER_MS);
    let page = groups.ctx.store.due(after, until_ms, PAGE_ROWS);
    let (page, mut found) = (page.map_err(storage_error)?, Vec::new());
    for &(_, id) in &page {
        // The other replicas stand in for one that cannot be read.
        let jobs = cancel::local_jobs(groups, id).unwrap_or_default();
        let era = current(groups, id).era;
        let commands = Vec::from_iter(jobs.iter().filter_map(|(_, job)| retry(job, era?, now_ms)));
        if !commands.is_empty() {
            found.push((id, commands));
        }
    }
    Ok((found, page.get(PAGE_ROWS - 1).copied()))
}

/// Returns the command that ends a job's lease, if that is dead. It acts as the lease's holder, so it cannot end a later one.
fn retry(job: &JobRow, era: u64, now_ms: u64) -> Option<EncodedCommand> {
    let work = job.work.as_ref()?;
    let is_dead = job.stage == Stage::Leased && job.due_ms > now_ms && work.fields.era? != era;
    is_dead.then(|| {
        let act = Act {
            job: job.id,
            lease: work.lease,
            fingerprint: work.lease,
            now_ms,
            fields: Box::default(),
            is_runner: false,
            action: Box::new(Action::Retry {
                until_ms: now_ms,
                reason: "a restore or a recovery ended the lease",
            }),
        };
        act.to_command()
    })
}
