//! Commits a webhook's reply together with its transaction.

use std::sync::Arc;

use accord_raft::{AgentReply, Channel, JobError, Node, WriteError};

use super::{JobTask, Shared, WriteKind, retry_write};
use crate::agents::retry::{Failure, FailureKind};
use crate::agents::state::{ProposedTransaction, failure_of};

impl Shared {
    /// Returns the attempt's result, and the result of its settlement. The latter is `None` if the transaction was
    /// rejected, and the caller must settle that failure.
    pub(super) async fn reply_with_state(
        &self,
        node: &Node,
        channel: &Arc<Channel>,
        job_task: &JobTask,
        reply: AgentReply,
        proposed: ProposedTransaction,
    ) -> (Result<AgentReply, Failure>, Option<Result<(), JobError>>) {
        let (job, attempt) = (job_task.job, job_task.attempt);
        self.begin_settling(job);
        let commit = || node.reply_with_state(channel, job, attempt, &reply, &proposed.transaction);
        match retry_write(WriteKind::AttemptResult, commit).await {
            Ok(Ok(())) => (Ok(reply), Some(Ok(()))),
            Ok(Err(rejection)) => (Err(failure_of(&rejection, proposed.state_at)), None),
            Err(JobError::Write(WriteError::LevelTooLow { .. })) => {
                let detail = "the cluster cannot store state until its upgrade is finalized";
                (Err(Failure::permanent(FailureKind::Internal, detail)), None)
            }
            Err(error) => (Ok(reply), Some(Err(error))),
        }
    }
}
