//! The operations of the directory.

mod admit;
mod agent;
mod backup;
mod ban;
mod block;
mod cluster;
mod create;
mod delete;
mod forget;
mod marks;
mod member;
mod membership;
mod profile;
mod replace;
mod rule;
mod server_member;
mod subscription;
mod update;
mod user;

pub use admit::*;
pub use agent::*;
pub use backup::*;
pub use ban::*;
pub use block::*;
pub use cluster::*;
pub use create::*;
pub use delete::*;
pub use forget::*;
pub use marks::*;
pub use member::*;
pub use membership::*;
pub use profile::*;
pub use replace::*;
pub use rule::*;
pub use server_member::*;
pub use subscription::*;
pub use update::*;
pub use user::*;

use super::{Head, keys};
use crate::operation::commands;
use crate::session::{Executed, SessionCommand, StoredResult};
use crate::{
    Applied, ApplyResult, Batch, EncodedResult, MachineError, OpResult, Operation, Overlay,
    Response, View,
};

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
        MarkRead(MarkRead<'a>),
        UpdateWithQuota(UpdateWithQuota<'a>),
        Undrain(Undrain<'a>),
        Replace(Replace),
        SetAgent(SetAgent<'a>),
        CountCall(CountCall),
        Subscribe(Subscribe<'a>),
        Unsubscribe(Unsubscribe<'a>),
        AcknowledgeDeletion(AcknowledgeDeletion),
        AddToServer(AddToServer<'a>),
        RemoveFromServer(RemoveFromServer<'a>),
        ContinueRemoval(ContinueRemoval),
        CreateInvite(CreateInvite),
        DeleteInvite(DeleteInvite),
        AcceptInvite(AcceptInvite<'a>),
        SetBlock(SetBlock<'a>),
        CreateServerWith(CreateServerWith<'a>),
        CreateAdmitting(CreateAdmitting<'a>),
        AdmitMember(AdmitMember<'a>),
        UpdateWithMembersOnly(UpdateWithMembersOnly<'a>),
        SetPreferences(SetPreferences<'a>),
        DeleteUser(DeleteUser<'a>),
        ContinueUserDeletion(ContinueUserDeletion),
        FinishTasks(FinishTasks),
    }
}

/// An operation on the directory.
pub trait DirectoryOp: Operation {
    /// Whether the operation may delete or replace a name or a text, which erasure must then remove from the files.
    const LEAVES_TEXT: bool = true;

    /// Replaces [`Self::LEAVES_TEXT`] if the answer depends on the operation's fields or its result.
    fn leaves_text(&self, _response: &Response) -> bool {
        Self::LEAVES_TEXT
    }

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

    /// Returns the name in an output, and the name that the operation asked for. Sessions store results without
    /// names, which erasure must remove. An operation whose output holds a name must implement this.
    fn names<'o>(&self, _output: &'o mut Self::Output) -> Option<(&'o mut String, &str)> {
        None
    }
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

    pub(super) fn apply(&self, state: &mut State<'_, '_>) -> Result<Executed, MachineError> {
        dispatch!(self, operation => respond(operation, state))
    }
}

impl<'a> SessionCommand<'a> for Command<'a> {
    const RESULTS_TAG: u8 = keys::PART_RESULTS_TAG;

    fn restore_response(&self, stored: StoredResult) -> Option<Response> {
        match stored {
            StoredResult::Whole(response) => Some(response),
            StoredResult::Unnamed(Response::Applied(result)) => {
                dispatch!(self, operation => with_name(operation, &result))
            }
            StoredResult::Unnamed(_) | StoredResult::Posted { .. } => None,
        }
    }
}

/// Returns whether any command of an applied batch [leaves text](DirectoryOp::leaves_text).
pub(crate) fn leaves_text(payload: &[u8], applied: &Applied) -> bool {
    Batch::read(payload).is_ok_and(|batch| {
        let mut parts = batch.parts().iter().zip(applied.by_part());
        parts.any(|(part, (_, responses))| {
            let commands = part.commands::<Command<'_>>().into_iter().flatten();
            let mut answered = commands.zip(responses);
            answered.any(|(command, response)| dispatch!(command, it => it.leaves_text(response)))
        })
    })
}

fn respond<O: DirectoryOp>(
    operation: &O,
    state: &mut State<'_, '_>,
) -> Result<Executed, MachineError> {
    if !operation.is_within_limits(state.rows)? {
        return Ok((Response::Malformed, None));
    }
    let result = operation.apply(state)?;
    let response = Response::of::<O>(&result);
    Ok((response, without_name(operation, result)))
}

/// Returns the stored form of a result that holds a name.
fn without_name<O: DirectoryOp>(operation: &O, result: OpResult<O>) -> Option<StoredResult> {
    let mut output = result.ok()?;
    let (name, requested) = operation.names(&mut output)?;
    let is_requested = std::mem::take(name) == requested;
    let response = Response::of::<O>(&Ok(output));
    Some(match is_requested {
        true => StoredResult::Unnamed(response),
        // The creation has reused an idempotency key. Its proposer only needs to see that the name differs.
        false => StoredResult::Whole(response),
    })
}

fn with_name<O: DirectoryOp>(operation: &O, unnamed: &EncodedResult) -> Option<Response> {
    let mut output = unnamed.decode::<O>().ok()?.ok()?;
    let (name, requested) = operation.names(&mut output)?;
    requested.clone_into(name);
    Some(Response::of::<O>(&Ok(output)))
}
