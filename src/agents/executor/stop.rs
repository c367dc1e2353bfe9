//! Keeps a graceful stop of this node from failing a job, by releasing a running attempt if it is the job's last.
//!
//! The next leader retries other attempts under a new number, which tells readers of deltas that the text restarts.

use std::time::Duration;

use accord_raft::machine::directory::STEPS_LEVEL;
use accord_raft::{Consistency, HeldJob, JobAction, JobState, Node};
use tokio::sync::watch;
use uuid::Uuid;

use super::{Executor, JobTask, Shared, WriteKind, retry_write};

/// How long releases may delay the transfer of leadership. Each takes one commit.
const RELEASE_WAIT_MAX: Duration = Duration::from_millis(1_000);

impl Executor {
    /// Starts no further attempt, and waits for the releases. Call this before the node gives up its channels.
    pub async fn stop(&self) {
        self.shared.stopping.send_replace(true);
        let released = tokio::time::timeout(RELEASE_WAIT_MAX, self.shared.stopping.closed());
        if released.await.is_err() {
            tracing::warn!("releasing agent attempts timed out");
        }
    }
}

impl Shared {
    /// Returns a receiver if a stop must release this attempt. [`Executor::stop`] waits until it is dropped.
    pub(super) fn watch_stop(
        &self,
        node: &Node,
        job_task: &JobTask,
    ) -> Option<watch::Receiver<bool>> {
        let is_last = job_task.attempt == job_task.attempts_max;
        (is_last && node.feature_level() >= STEPS_LEVEL).then(|| self.stopping.subscribe())
    }

    /// Waits for a stop, and releases the attempt. Returns `None` if the attempt goes on.
    pub(super) async fn release_on_stop(
        &self,
        node: &Node,
        held: Option<&HeldJob>,
        stopping: &mut Option<watch::Receiver<bool>>,
    ) -> Option<()> {
        let held = held?;
        stopping.as_mut()?.wait_for(|it| *it).await.map(drop).ok()?;
        let job = Uuid::from_bytes(held.detail.id);
        let stored = node.job(&held.channel, job, Consistency::Stale).await;
        if self.state().tasks.get(&job)?.is_settling {
            return None;
        }
        // The stop waits for a settlement or a release, but not for a request that stays open.
        let _stopping = stopping.take();
        // A service that has used the lease keeps it.
        if !matches!(stored.ok()??.state, JobState::Running { .. }) {
            return None;
        }
        let release = JobAction::Release { checkpoint: None };
        node.act(held, release).await.map(drop).ok()
    }
}

/// Undoes a claim, and returns true, if a new leader has judged the job before it applied the old leader's release.
/// That verdict counts the released attempt, and would fail the job.
pub(super) async fn release_if_outdated(node: &Node, job_task: &JobTask, held: &HeldJob) -> bool {
    let release = || node.act(held, JobAction::Release { checkpoint: None });
    held.detail.work.fields.releases > 0
        && held.detail.attempt < job_task.attempt
        && retry_write(WriteKind::AttemptResult, release).await.is_ok()
}
