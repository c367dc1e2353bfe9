//! The path of every write: admission, the feature level check, the group's lane, and the decoding of the result.
//!
//! A failover changes no result. The lane resends the command, and the group responds with the result that its
//! session has stored (docs/adr/0003).

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use accord_machine::Operation;
use accord_machine::channel::ChannelOp;
use accord_machine::directory::FIRST_LEVEL;
use futures_util::FutureExt as _;
use futures_util::future::BoxFuture;
use tokio::sync::oneshot;

use super::Node;
use super::lost_results::Recovery;
use crate::api::{Channel, Consistency, ExecuteError, ExecuteResult, QuotaExceeded, WriteError};
use crate::controllers::usage::Charge;
use crate::groups::group::GroupHandle;
use crate::groups::group::outbox::CommandOutcome;

/// The future for the result of an operation with the output `T` and the rejection `R`. The operation commits even
/// if this is dropped.
pub struct Pending<T, R> {
    submission: Submission,
    /// `None` unless the server has a size quota.
    charge: Option<Box<Charge>>,
    /// [`decode`] for the operation, whose type may borrow from the caller.
    decode: fn(Outcome) -> Result<T, ExecuteError<R>>,
}

/// The lane's outcome, or the reason why this node did not queue the command.
type Outcome = Result<CommandOutcome, WriteError>;

/// The future for the outcome of a command.
enum Submission {
    Refused(WriteError),
    Waiting(oneshot::Receiver<CommandOutcome>, Option<Recovery>),
    Recovering(BoxFuture<'static, Outcome>),
}

/// The treatment of a command under overload.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Overload {
    Refuse,
    Wait,
}

impl Node {
    /// Submits an operation to a channel without waiting for it. This node's writes to a channel commit in the order
    /// of these calls, each at most once. An overloaded node refuses the operation early.
    ///
    /// The feature level is checked on this node only. A caller that can wait calls [`Node::require_level`] first.
    pub fn submit<O: ChannelOp>(
        &self,
        channel: &Arc<Channel>,
        operation: &O,
    ) -> Pending<O::Output, O::Rejection> {
        self.submit_to(&self.group(channel), operation, Overload::Refuse)
    }

    /// Like [`Node::submit`], for a rare operation that should succeed under overload. It first confirms the feature
    /// level.
    ///
    /// # Errors
    /// The operation's rejection, or a [`WriteError`].
    pub fn execute<'a, O: ChannelOp + Sync>(
        &'a self,
        channel: &Arc<Channel>,
        operation: &'a O,
    ) -> BoxFuture<'a, ExecuteResult<O>> {
        self.execute_in(&self.group(channel), operation)
    }

    /// Like [`Node::execute`], for any group. The future is boxed, because the compiler cannot prove that an
    /// `async fn` is `Send` for an operation with two lifetimes.
    pub(super) fn execute_in<'a, O: Operation + Sync>(
        &'a self,
        group: &GroupHandle,
        operation: &'a O,
    ) -> BoxFuture<'a, ExecuteResult<O>> {
        let group = group.clone();
        Box::pin(async move {
            self.require_level(operation.required_level()).await?;
            self.submit_to(&group, operation, Overload::Wait).await
        })
    }

    fn submit_to<O: Operation>(
        &self,
        group: &GroupHandle,
        operation: &O,
        overload: Overload,
    ) -> Pending<O::Output, O::Rejection> {
        let (head, mut charge) = (group.open_head(), None);
        let queued = self.enqueue(group, head.is_some(), operation, overload, &mut charge);
        let submission = match (queued, group.record()) {
            (Ok(outcome), _) => {
                let recovery = Recovery::new(self, group, head.unwrap_or(0));
                Submission::Waiting(outcome, Some(recovery))
            }
            (Err(WriteError::Quota(full @ QuotaExceeded::StoredBytes(_))), Some(channel)) => {
                let (node, channel) = (self.clone(), Arc::clone(channel));
                let replacements = self.services().usage.replacements(&channel.server);
                let command = operation.to_command();
                let checked = node.submit_if_no_growth(channel, command, full, replacements);
                Submission::Recovering(checked.boxed())
            }
            (Err(WriteError::Quota(exceeded)), _) => Submission::Refused(self.refuse(exceeded)),
            (Err(error), _) => Submission::Refused(error),
        };
        Pending {
            submission,
            charge,
            decode: decode::<O>,
        }
    }

    fn enqueue<O: Operation>(
        &self,
        group: &GroupHandle,
        is_open: bool,
        operation: &O,
        overload: Overload,
        charge: &mut Option<Box<Charge>>,
    ) -> Result<oneshot::Receiver<CommandOutcome>, WriteError> {
        self.check_level(operation.required_level())?;
        if !O::RUNS_WHILE_DRAINING {
            self.check_serving()?;
        }
        let command = operation.to_command();
        group.admit_command(&command)?;
        if !is_open && overload == Overload::Refuse && self.groups().is_opening_overloaded(group) {
            return Err(WriteError::Busy);
        }
        if let Some(channel) = group.record() {
            let admitted = self.services().usage.admit(&channel.server, &command);
            *charge = admitted.map_err(WriteError::Quota)?;
        }
        if !is_open {
            group.wake();
        }
        let outcome = match overload {
            Overload::Refuse => group.lane().post(command),
            Overload::Wait => group.lane().submit(command),
        };
        outcome.ok_or(WriteError::Busy)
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

impl<T, R> Pending<T, R> {
    /// Tells the server's quota that the operation has stored nothing.
    pub(super) fn refund(&mut self) {
        if let Some(charge) = self.charge.take() {
            charge.refund();
        }
    }
}

impl<T, R> Future for Pending<T, R> {
    type Output = Result<T, ExecuteError<R>>;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        let outcome = ready!(self.submission.poll_unpin(context));
        let result = (self.decode)(outcome);
        if result.is_err() {
            self.refund();
        }
        Poll::Ready(result)
    }
}

impl Future for Submission {
    type Output = Outcome;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Outcome> {
        loop {
            let (outcome, recovery) = match &mut *self {
                Submission::Refused(error) => return Poll::Ready(Err(error.clone())),
                Submission::Recovering(recovering) => return recovering.poll_unpin(context),
                Submission::Waiting(outcome, recovery) => {
                    (ready!(outcome.poll_unpin(context)), recovery.take())
                }
            };
            // A lane answers all its commands before it exits. A dropped sender means an unknown outcome.
            match (outcome.unwrap_or(CommandOutcome::Unknown), recovery) {
                (CommandOutcome::Repeated(command), Some(recovery)) => {
                    *self = Submission::Recovering(recovery.run(command).map(Ok).boxed());
                }
                (outcome, _) => return Poll::Ready(Ok(outcome)),
            }
        }
    }
}

fn decode<O: Operation>(outcome: Outcome) -> ExecuteResult<O> {
    let result = outcome?.result::<O>();
    result.unwrap_or(Err(WriteError::OutcomeUnknown.into()))
}
