//! The path of every replicated operation except posts: admission, the feature level check, the proposal,
//! and recovery of a lost result. Posts and changes of messages are pipelined, so they have their own
//! entry points.

use std::sync::Arc;

use accord_machine::EncodedCommand;
use accord_machine::Operation;
use accord_machine::channel::ChannelOp;
use accord_machine::directory::FIRST_LEVEL;

use super::Node;
use crate::api::Channel;
use crate::api::Consistency;
use crate::api::ExecuteResult;
use crate::api::WriteError;
use crate::groups::group::GroupHandle;
use crate::groups::group::outbox::CommandOutcome;

impl Node {
    /// Commits an operation in a channel's log and returns its result. The operation is applied at most once,
    /// even if the leader changes.
    ///
    /// # Errors
    /// The operation's rejection, or a [`WriteError`].
    pub async fn execute<O: ChannelOp>(
        &self,
        channel: &Arc<Channel>,
        operation: &O,
    ) -> ExecuteResult<O> {
        self.execute_in(&self.group(channel), operation).await
    }

    /// Like [`Node::execute`], for any group.
    pub(super) async fn execute_in<O: Operation>(
        &self,
        group: &GroupHandle,
        operation: &O,
    ) -> ExecuteResult<O> {
        let recover = async {
            operation
                .output_if_lost()
                .ok_or(WriteError::OutcomeUnknown.into())
        };
        self.execute_or_recover(group, operation, recover).await
    }

    /// Like [`Node::execute_in`]. If the operation was applied but its result was lost, awaits `recover`, which
    /// derives the result from the group's state.
    pub(super) async fn execute_or_recover<O: Operation>(
        &self,
        group: &GroupHandle,
        operation: &O,
        recover: impl Future<Output = ExecuteResult<O>>,
    ) -> ExecuteResult<O> {
        self.execute_command::<O>(group, operation.to_command(), O::LEVEL, recover)
            .await
    }

    /// Like [`Node::execute_or_recover`], for a command of the feature level `level` that has the results of `O`:
    /// the operation itself, or its extended form.
    pub(super) async fn execute_command<O: Operation>(
        &self,
        group: &GroupHandle,
        command: EncodedCommand,
        level: u32,
        recover: impl Future<Output = ExecuteResult<O>>,
    ) -> ExecuteResult<O> {
        if !O::RUNS_WHILE_DRAINING {
            self.check_serving()?;
        }
        group.admit_command(&command)?;
        self.require_level(level).await?;
        group.wake();
        let response = group.lane().submit(command).ok_or(WriteError::Busy)?;
        let verdict = response.await.unwrap_or(CommandOutcome::Unknown);
        if let Some(result) = verdict.result::<O>() {
            return result;
        }
        recover.await
    }

    /// Checks that this node accepts new writes.
    pub(super) fn check_serving(&self) -> Result<(), WriteError> {
        if self.ctx().is_draining() {
            return Err(WriteError::Stopping);
        }
        if self.services().witness.is_left_behind() {
            return Err(WriteError::NoLeader);
        }
        Ok(())
    }

    /// Checks that the cluster has reached a feature level. It never raises the level, because that would
    /// prevent a rollback.
    ///
    /// # Errors
    /// `LevelTooLow`, or `NoLeader` if this node cannot confirm the level.
    pub async fn require_level(&self, level: u32) -> Result<(), WriteError> {
        if self.check_level(level).is_ok() {
            return Ok(());
        }
        // The level may have risen in an entry that this node has not applied yet.
        let directory = self.groups().directory();
        let caught_up = Box::pin(directory.caught_up(Consistency::Linearizable)).await;
        caught_up.map_err(|_| WriteError::NoLeader)?;
        self.check_level(level)
    }

    /// Like [`Node::require_level`], but relies on this node's copy of the directory.
    pub(super) fn check_level(&self, level: u32) -> Result<(), WriteError> {
        match level <= FIRST_LEVEL || self.services().witness.has_level(level) {
            true => Ok(()),
            false => Err(WriteError::LevelTooLow { needed: level }),
        }
    }
}
