//! Submits changes of messages. Like posts, they are pipelined and commit in the order of submission.

use std::sync::Arc;

use accord_machine::EncodedCommand;
use accord_machine::Message;
use accord_machine::Operation;
use accord_machine::Pos;
use accord_machine::channel::ChangeRejection;
use accord_machine::channel::Changed;
use accord_machine::channel::Checked;
use accord_machine::channel::Edit;
use futures_util::FutureExt as _;
use futures_util::future::BoxFuture;

use super::Node;
use crate::api::Channel;
use crate::api::Consistency;
use crate::api::ExecuteError;
use crate::api::WriteError;
use crate::groups::group::outbox::CommandOutcome;

type MachineResult = Result<Changed, ExecuteError<ChangeRejection>>;
pub type ChangeResult = Result<ChangeReceipt, ExecuteError<ChangeRejection>>;
/// The future that [`Node::submit_change`] returns.
pub type PendingChange = BoxFuture<'static, ChangeResult>;

/// The result of an accepted change.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ChangeReceipt {
    /// The position of the change. If the command had no effect, this is the head.
    pub pos: Pos,
    pub timestamp_ms: u64,
    /// The current message, if the change repeats the key of an edit whose text has been replaced since.
    pub stored: Option<Box<Message>>,
}

impl Node {
    /// Like [`Node::submit_change`], but submits the [`Checked`] form once the cluster supports it.
    pub fn submit_checked<O>(
        &self,
        channel: &Arc<Channel>,
        operation: O,
        is_idempotent: bool,
    ) -> PendingChange
    where
        O: Operation<Output = Changed, Rejection = ChangeRejection>,
        Checked<O>: Operation<Output = Changed, Rejection = ChangeRejection>,
    {
        match self.check_level(Checked::<O>::LEVEL) {
            Ok(()) => self.submit_change(channel, &Checked(operation), is_idempotent),
            Err(_) => self.submit_change(channel, &operation, is_idempotent),
        }
    }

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
        let (node, channel) = (self.clone(), Arc::clone(channel));
        let retry = is_idempotent.then_some(command);
        async move {
            let mut result = result_of(submitted?.await.ok());
            if let (None, Some(command)) = (&result, retry) {
                result = Box::pin(node.repeat_change(&channel, command)).await;
            }
            let (Changed { pos, timestamp_ms }, stored) =
                match result.ok_or(WriteError::OutcomeUnknown)? {
                    Err(ExecuteError::Rejected(ChangeRejection::Superseded { seq, first })) => {
                        (first, Some(node.current_message(&channel, seq).await?))
                    }
                    result => (result?, None),
                };
            Ok(ChangeReceipt {
                pos,
                timestamp_ms,
                stored,
            })
        }
        .boxed()
    }

    async fn current_message(
        &self,
        channel: &Arc<Channel>,
        seq: u64,
    ) -> Result<Box<Message>, ExecuteError<ChangeRejection>> {
        let mut found = self
            .read_stored(channel, seq, None, Consistency::Linearizable)
            .await?;
        let oldest = found.extent.oldest;
        let trimmed = ExecuteError::Rejected(ChangeRejection::Trimmed { oldest });
        found.messages.pop().map(Box::new).ok_or(trimmed)
    }

    /// Returns `None` unless the state machine ran the command, because the first execution may have succeeded.
    async fn repeat_change(
        &self,
        channel: &Arc<Channel>,
        command: EncodedCommand,
    ) -> Option<MachineResult> {
        let response = self.enqueue(&self.group(channel), command).ok()?;
        result_of(response.await.ok()).filter(|result| {
            !matches!(
                result,
                Err(ExecuteError::Write(_) | ExecuteError::Rejected(ChangeRejection::Overloaded))
            )
        })
    }
}

/// Decodes the result of any change: they all encode it alike. Returns `None` if it was lost.
fn result_of(outcome: Option<CommandOutcome>) -> Option<MachineResult> {
    outcome
        .unwrap_or(CommandOutcome::Unknown)
        .result::<Edit<'_>>()
}
