//! Converts a command's outcome into the typed result of an operation.

use accord_machine::Operation;

use super::outbox::CommandOutcome;
use crate::api::ExecuteError;
use crate::api::ExecuteResult;
use crate::api::WriteError;

impl CommandOutcome {
    /// Returns the result of the operation `O`, or `None` if an earlier attempt applied the operation and the
    /// group has not stored its result.
    pub fn result<O: Operation>(&self) -> Option<ExecuteResult<O>> {
        let error = match self {
            CommandOutcome::Applied(result) => match result.decode::<O>() {
                Ok(result) => return Some(result.map_err(ExecuteError::Rejected)),
                Err(_) => unexpected::<O>(self),
            },
            CommandOutcome::Repeated(_) => return None,
            CommandOutcome::Malformed => unexpected::<O>(self),
            CommandOutcome::NoLeader => WriteError::NoLeader,
            CommandOutcome::Overloaded => WriteError::Busy,
            // Only the leader knows whose disks are full.
            CommandOutcome::NoDiskSpace => WriteError::NoDiskSpace(Vec::new()),
            CommandOutcome::Deleted => WriteError::Deleted,
            CommandOutcome::Unknown => WriteError::OutcomeUnknown,
        };
        Some(Err(error.into()))
    }
}

/// Reports a response that only a bug on this node or on the leader can cause.
fn unexpected<O>(verdict: &CommandOutcome) -> WriteError {
    let operation = std::any::type_name::<O>();
    tracing::error!(
        operation,
        ?verdict,
        "the group's response is not a result of the operation"
    );
    WriteError::OutcomeUnknown
}
