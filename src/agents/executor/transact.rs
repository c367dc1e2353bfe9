//! Commits a webhook's reply together with its transaction.

use std::sync::Arc;

use accord_raft::names::MessageBody;
use accord_raft::{Channel, JobError, Node, WriteError};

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
        body: MessageBody,
        proposed: ProposedTransaction,
    ) -> (Result<MessageBody, Failure>, Option<Result<(), JobError>>) {
        let (job, attempt) = (job_task.job, job_task.attempt);
        self.begin_settling(job);
        let reply =
            || node.reply_with_state(channel, job, attempt, body.as_str(), &proposed.transaction);
        match retry_write(WriteKind::AttemptResult, reply).await {
            Ok(Ok(())) => (Ok(body), Some(Ok(()))),
            Ok(Err(rejection)) => (Err(failure_of(&rejection, proposed.state_at)), None),
            Err(JobError::Write(WriteError::LevelTooLow { .. })) => {
                let detail = "the cluster cannot store state until its upgrade is finalized";
                (Err(Failure::permanent(FailureKind::Internal, detail)), None)
            }
            Err(error) => (Ok(body), Some(Err(error))),
        }
    }
}
