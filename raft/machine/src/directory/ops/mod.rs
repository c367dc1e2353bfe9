//! The operations of the directory.

mod backup;
mod ban;
mod cluster;
mod create;
mod delete;
mod forget;
mod member;
mod membership;
mod profile;
mod rule;
mod update;

pub use backup::*;
pub use ban::*;
pub use cluster::*;
pub use create::*;
pub use delete::*;
pub use forget::*;
pub use member::*;
pub use membership::*;
pub use profile::*;
pub use rule::*;
pub use update::*;

use super::Head;
use crate::operation::commands;
use crate::{ApplyResult, MachineError, Operation, Overlay, Response, View};

commands! {
    /// A command in the directory's log. The position of a variant is its encoding, so add new ones at the
    /// end.
    pub enum Command<'a> {
        CreateServer(CreateServer<'a>),
        CreateChannel(CreateChannel<'a>),
        SetNodes(SetNodes<'a>),
        RaiseLevel(RaiseLevel),
        ChangeRule(ChangeRule<'a>),
        CreateChannelAvoiding(CreateChannelAvoiding<'a>),
        Update(Update<'a>),
        Delete(Delete<'a>),
        Purge(Purge),
        Cluster(Cluster<'a>),
        Reconcile(Reconcile),
        RecordBackup(RecordBackup),
        CreateWithMembers(CreateWithMembers<'a>),
        ChangeMember(ChangeMember<'a>),
        SetDisplayName(SetDisplayName<'a>),
        ForgetNames(ForgetNames),
        ChangeBan(ChangeBan<'a>),
        FinishBanCopies(FinishBanCopies),
    }
}

/// An operation on the directory.
pub trait DirectoryOp: Operation {
    /// Checks the limits that keep rows and results small. The proposing node has validated the operation,
    /// so a violation gets the response [`Response::Malformed`].
    ///
    /// # Errors
    /// If this replica cannot read its rows.
    fn is_within_limits(&self, _rows: &dyn View) -> Result<bool, MachineError> {
        Ok(true)
    }

    /// Runs the operation. It must be deterministic, and must finish its checks before its first write,
    /// because a rejection rolls nothing back.
    ///
    /// # Errors
    /// If this replica cannot read its rows.
    fn apply(&self, state: &mut State<'_, '_>) -> ApplyResult<Self>;
}

/// The state of the directory while an operation runs.
pub struct State<'s, 'v> {
    pub(super) rows: &'s mut Overlay<'v>,
    pub(super) head: &'s mut Head,
}

impl Command<'_> {
    /// See [`Operation::frees_space`].
    #[must_use]
    pub fn frees_space(&self) -> bool {
        dispatch!(self, operation => operation.frees_space())
    }

    pub(super) fn apply(&self, state: &mut State<'_, '_>) -> Result<Response, MachineError> {
        dispatch!(self, operation => respond(operation, state))
    }
}

fn respond<O: DirectoryOp>(
    operation: &O,
    state: &mut State<'_, '_>,
) -> Result<Response, MachineError> {
    match operation.is_within_limits(state.rows)? {
        true => Ok(Response::of::<O>(&operation.apply(state)?)),
        false => Ok(Response::Malformed),
    }
}
