//! Submits transactions and reads a channel's state.

use std::sync::Arc;

use accord_machine::channel::{
    Change, ChangeKind, Extended, StateSnapshot, Transact, TransactRejection, Transacted,
    Transaction, TransactionMessage,
};
use accord_machine::directory::STATE_LEVEL;
use accord_machine::names::{IdempotencyKey, Username};
use accord_machine::{Channel, EncodedCommand, Pos, ToCommand};
use tokio::sync::oneshot;
use uuid::Uuid;

use super::{Node, post};
use crate::api::{Consistency, Draft, ExecuteError, Messages, Query, ReadError, WriteError};
use crate::groups::group::outbox::CommandOutcome;

pub type TransactResult = Result<Transacted, ExecuteError<TransactRejection>>;

/// A validated transaction that has not been submitted yet.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TransactionDraft {
    pub transaction: Transaction,
    /// `None` for an anonymous client that gave no name.
    pub username: Option<Username>,
    pub key: Option<IdempotencyKey>,
    /// It must have the transaction's name and key.
    pub message: Option<Draft>,
}

impl TransactionDraft {
    /// `id` replaces a missing key.
    fn command(&self, id: Uuid, is_recall: bool) -> EncodedCommand {
        let mut buffer = Uuid::encode_buffer();
        let key = match &self.key {
            Some(key) => key.as_str(),
            None => id.simple().encode_lower(&mut buffer),
        };
        let message = self.message.as_ref().map(|draft| TransactionMessage {
            post: Extended {
                base: post::post(draft),
                extras: draft
                    .extras
                    .as_ref()
                    .map(|it| it.borrowed())
                    .unwrap_or_default(),
            },
            call: draft.call.as_ref().map(post::call),
        });
        let operation = Transact {
            transaction: self.transaction.clone(),
            username: self.username.as_ref().map_or("", Username::as_str),
            key,
            message: message.map(Box::new),
            is_recall,
        };
        operation.to_command()
    }
}

impl Node {
    /// Submits a transaction at once, and returns a future for its result. Like [`Node::submit_change`], it keeps
    /// the order of this node's writes, and checks the feature level on this node only.
    pub fn submit_transaction(
        &self,
        channel: &Arc<Channel>,
        draft: &Arc<TransactionDraft>,
    ) -> impl Future<Output = TransactResult> + Send + use<> {
        let id = match draft.key {
            Some(_) => Uuid::nil(),
            None => accord_runtime::fresh_id(),
        };
        let submitted = self
            .check_level(STATE_LEVEL)
            .and_then(|()| self.enqueue(&self.group(channel), draft.command(id, false)));
        let (node, channel, draft) = (self.clone(), Arc::clone(channel), Arc::clone(draft));
        async move {
            if let Some(result) = result_of(submitted?).await {
                return result;
            }
            let recalled = node.recall(&channel, draft.command(id, true)).await;
            recalled.unwrap_or(Err(WriteError::OutcomeUnknown.into()))
        }
    }

    /// Returns the stored result of a transaction that was applied before a failover.
    async fn recall(
        &self,
        channel: &Arc<Channel>,
        command: EncodedCommand,
    ) -> Option<TransactResult> {
        let response = self.enqueue(&self.group(channel), command).ok()?;
        match result_of(response).await? {
            Err(ExecuteError::Write(_) | ExecuteError::Rejected(TransactRejection::Forgotten)) => {
                None
            }
            result => Some(result),
        }
    }

    /// Answers [`Query::State`]. Until an upgrade is finalized the state is empty, and a peer may not know the query.
    ///
    /// # Errors
    /// See [`ReadError`].
    pub async fn state(
        &self,
        channel: &Arc<Channel>,
        prefix: &str,
        at: Pos,
        consistency: Consistency,
    ) -> Result<Messages, ReadError> {
        match self.require_level(STATE_LEVEL).await {
            Ok(()) => {
                let prefix = prefix.to_owned();
                self.query(channel, Query::State { prefix, at }, None, consistency)
                    .await
            }
            Err(WriteError::LevelTooLow { .. }) => {
                let mut found = self
                    .query(channel, Query::Extent, None, consistency)
                    .await?;
                // Position 0, because the upgrade may have been finalized during the read.
                let kind = ChangeKind::Snapshot(Box::<StateSnapshot>::default());
                (found.changes, found.next) = (
                    vec![Change {
                        pos: at,
                        seq: 0,
                        kind,
                    }],
                    Some(at),
                );
                Ok(found)
            }
            Err(_) => Err(ReadError::NoLeader),
        }
    }
}

/// Returns `None` if the result was lost.
async fn result_of(response: oneshot::Receiver<CommandOutcome>) -> Option<TransactResult> {
    let outcome = response.await.unwrap_or(CommandOutcome::Unknown);
    outcome.result::<Transact<'_>>()
}
