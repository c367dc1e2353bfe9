//! Submits transactions and reads a channel's state.

use std::sync::Arc;

use accord_machine::channel::{
    Change, ChangeKind, StateSnapshot, Transact, TransactRejection, Transacted, Transaction,
    TransactionMessage,
};
use accord_machine::directory::STATE_LEVEL;
use accord_machine::names::{IdempotencyKey, Username};
use accord_machine::{Channel, Pos};
use uuid::Uuid;

use super::write::Pending;
use super::{Node, post};
use crate::api::{Consistency, Draft, ExecuteError, Messages, Query, ReadError, WriteError};
use crate::groups::history::ReadMemory;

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

impl Node {
    /// [Submits](Node::submit) a transaction. The operation needs a key, so a draft without one gets a random key.
    pub fn transact(
        &self,
        channel: &Arc<Channel>,
        draft: &TransactionDraft,
    ) -> Pending<Transacted, TransactRejection> {
        let mut buffer = Uuid::encode_buffer();
        let key = match &draft.key {
            Some(key) => key.as_str(),
            None => accord_runtime::fresh_id()
                .simple()
                .encode_lower(&mut buffer),
        };
        let message = draft.message.as_ref().map(|draft| TransactionMessage {
            post: post::extended(draft),
            call: draft.call.as_ref().map(|it| post::call(it, self.fence())),
        });
        let operation = Transact {
            transaction: draft.transaction.clone(),
            username: draft.username.as_ref().map_or("", Username::as_str),
            key,
            message: message.map(Box::new),
            is_recall: false,
        };
        self.submit(channel, &operation)
    }

    /// Answers [`Query::State`]. Until an upgrade is finalized the state is empty, and a peer may not know the query.
    ///
    /// # Errors
    /// See [`ReadError`].
    pub async fn state(
        &self,
        memory: &mut ReadMemory,
        channel: &Arc<Channel>,
        prefix: &str,
        at: Pos,
        consistency: Consistency,
    ) -> Result<Messages, ReadError> {
        match self.require_level(STATE_LEVEL).await {
            Ok(()) => {
                let prefix = prefix.to_owned();
                self.query_within(
                    memory,
                    channel,
                    Query::State { prefix, at },
                    None,
                    consistency,
                )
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
