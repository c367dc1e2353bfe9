//! Commits a controller's command.

use accord_machine::EncodedCommand;
use accord_machine::OpResult;
use accord_machine::Operation;

use super::GroupHandle;
use super::outbox::CommandOutcome;
use crate::api::ExecuteError;
use crate::api::ReadError;

impl GroupHandle {
    /// Submits a command that has the results of `O`, and waits for its result. It checks neither the disk space nor
    /// the feature level.
    ///
    /// # Errors
    /// `Busy` if the lane is full, or `NoLeader` if the command may not have committed.
    pub async fn propose<O: Operation>(
        &self,
        command: EncodedCommand,
    ) -> Result<OpResult<O>, ReadError> {
        let outcome = self.lane().submit(command).ok_or(ReadError::Busy)?;
        match outcome
            .await
            .unwrap_or(CommandOutcome::Unknown)
            .result::<O>()
        {
            Some(Ok(output)) => Ok(Ok(output)),
            Some(Err(ExecuteError::Rejected(rejection))) => Ok(Err(rejection)),
            Some(Err(ExecuteError::Write(_))) | None => Err(ReadError::NoLeader),
        }
    }
}
