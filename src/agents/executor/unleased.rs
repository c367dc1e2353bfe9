//! Commits a reply in a cluster whose feature level has no leases.

use accord_raft::machine::directory::CHANGES_LEVEL;
use accord_raft::names::MessageBody;
use accord_raft::{AgentReply, AttemptResult, JobError, WriteError};

use super::leased::{Answer, Unfinished};
use super::{JobTask, Shared, WriteKind, retry_write};
use crate::agents::retry::{Failure, FailureKind};
use crate::agents::runner::AttemptContext;
use crate::agents::state::failure_of;

impl Shared {
    pub(super) async fn reply_without_lease(
        &self,
        context: &AttemptContext<'_>,
        job_task: &JobTask,
        body: MessageBody,
        answer: Answer,
    ) -> Result<(), Unfinished> {
        let (node, channel, data) = (context.node, context.channel, answer.data);
        if data.is_some()
            && let Err(WriteError::LevelTooLow { .. }) = node.require_level(CHANGES_LEVEL).await
        {
            return Err(not_finalized("data"));
        }
        let reply = AgentReply { body, data };
        let Some(proposed) = answer.transaction else {
            let settlement = AttemptResult::Reply(reply);
            let settled = self.settle(node, channel, job_task, &settlement).await;
            return settled.map_err(Unfinished::Lost);
        };
        let (job, attempt) = (job_task.job, job_task.attempt);
        let commit = || node.reply_with_state(channel, job, attempt, &reply, &proposed.transaction);
        match retry_write(WriteKind::AttemptResult, commit).await {
            Ok(Ok(())) => Ok(()),
            Ok(Err(rejection)) => Err(failure_of(&rejection, proposed.state_at).into()),
            Err(JobError::Write(WriteError::LevelTooLow { .. })) => Err(not_finalized("state")),
            Err(error) => Err(Unfinished::Lost(error)),
        }
    }
}

fn not_finalized(what: &str) -> Unfinished {
    let detail = format!("the cluster cannot store {what} until its upgrade is finalized");
    Failure::permanent(FailureKind::Internal, detail).into()
}
