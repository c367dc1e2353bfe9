//! Submits changes of messages. Like posts, they are pipelined and commit in the order of submission.

use std::sync::Arc;

use accord_machine::EncodedCommand;
use accord_machine::Operation;
use accord_machine::channel::ChangeRejection;
use accord_machine::channel::Changed;
use accord_machine::channel::Edit;
use futures_util::FutureExt as _;
use futures_util::future::BoxFuture;

use super::Node;
use crate::api::Channel;
use crate::api::ExecuteError;
use crate::api::WriteError;
use crate::group::outbox::CommandOutcome;

pub type ChangeResult = Result<Changed, ExecuteError<ChangeRejection>>;
/// The future that [`Node::submit_change`] returns.
pub type PendingChange = BoxFuture<'static, ChangeResult>;

impl Node {
    /// Submits a change without waiting for it. Changes and posts from this node commit in the order of these
    /// calls. If a failover loses the result, a change that `is_idempotent` is executed again to get it.
    ///
    /// The feature level is checked on this node only. A caller that can wait calls [`Node::require_level`] first.
    pub fn submit_change<O>(
        &self,
        channel: &Arc<Channel>,
        operation: &O,
        is_idempotent: bool,
    ) -> PendingChange
    where
        O: Operation<Output = Changed, Rejection = ChangeRejection>,
    {
        let command = operation.to_command();
        let group = self.group(channel);
        let submitted = self
            .check_level(O::LEVEL)
            .and_then(|()| self.enqueue(&group, command.clone()));
        let retry = is_idempotent.then(|| (self.clone(), Arc::clone(channel), command));
        async move {
            if let Some(result) = result_of(submitted?.await.ok()) {
                return result;
            }
            let (node, channel, command) = retry.ok_or(WriteError::OutcomeUnknown)?;
            let result = Box::pin(node.repeat_change(&channel, command)).await;
            result.unwrap_or(Err(WriteError::OutcomeUnknown.into()))
        }
        .boxed()
    }

    /// Returns `None` unless the state machine ran the command, because the first execution may have succeeded.
    async fn repeat_change(
        &self,
        channel: &Arc<Channel>,
        command: EncodedCommand,
    ) -> Option<ChangeResult> {
        let response = self.enqueue(&self.group(channel), command).ok()?;
        result_of(response.await.ok())
            .filter(|result| !matches!(result, Err(ExecuteError::Write(_))))
    }
}

/// Decodes the result of any change: they all encode it alike. Returns `None` if it was lost.
fn result_of(outcome: Option<CommandOutcome>) -> Option<ChangeResult> {
    outcome
        .unwrap_or(CommandOutcome::Unknown)
        .result::<Edit<'_>>()
}
