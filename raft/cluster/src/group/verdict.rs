//! Converts a lane's verdict into the typed result of an operation.

use accord_machine::Operation;

use super::outbox::Verdict;
use crate::api::ExecuteError;
use crate::api::ExecuteResult;
use crate::api::WriteError;

impl Verdict {
    /// Returns the result of the operation `O`, or `None` if an earlier attempt applied the operation and its
    /// result was lost.
    pub(crate) fn result<O: Operation>(&self) -> Option<ExecuteResult<O>> {
        let error = match self {
            Verdict::Applied(result) => match result.decode::<O>() {
                Ok(result) => return Some(result.map_err(ExecuteError::Rejected)),
                Err(_) => unexpected::<O>(self),
            },
            Verdict::Repeated => return None,
            Verdict::Malformed => unexpected::<O>(self),
            Verdict::NoLeader => WriteError::NoLeader,
            Verdict::Overloaded => WriteError::Busy,
            // Only the leader knows whose disks are full.
            Verdict::NoDiskSpace => WriteError::NoDiskSpace(Vec::new()),
            Verdict::Unknown => WriteError::OutcomeUnknown,
        };
        Some(Err(error.into()))
    }
}

/// Reports a response that only a bug on this node or on the leader can cause.
fn unexpected<O>(verdict: &Verdict) -> WriteError {
    let operation = std::any::type_name::<O>();
    tracing::error!(
        operation,
        ?verdict,
        "the group's response is not a result of the operation"
    );
    WriteError::OutcomeUnknown
}
