//! Creates, changes and deletes subscriptions, and acknowledges the deletions that they report.

use accord_types::Table;
use bincode::{BorrowDecode, Decode, Encode};

use super::{DirectoryOp, State};
use crate::directory::subscriptions::{
    self, AcknowledgeRejection, SUBSCRIPTIONS_MAX, Selection, Subscription, SubscriptionId,
};
use crate::directory::{NAME_BYTES_MAX, SUBSCRIPTIONS_LEVEL, has_server, keys};
use crate::{ApplyResult, MachineError, NoRejection, Operation, View};

/// Creates a subscription, or replaces the selection of the one with this name.
#[derive(Debug, Clone, PartialEq, Eq, Encode, BorrowDecode)]
pub struct Subscribe<'a> {
    pub server: Option<[u8; 16]>,
    pub name: &'a str,
    /// The id and the time of a new subscription.
    pub id: SubscriptionId,
    pub now_ms: u64,
    /// `None` accepts the value of an existing subscription.
    pub has_history: Option<bool>,
    pub selection: Selection,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, Decode)]
pub enum SubscribeRejection {
    NoSuchServer,
    TooManySubscriptions,
    OtherStart,
}

impl Operation for Subscribe<'_> {
    const LEVEL: u32 = SUBSCRIPTIONS_LEVEL;
    type Output = ();
    type Rejection = SubscribeRejection;
}

impl DirectoryOp for Subscribe<'_> {
    const LEAVES_TEXT: bool = false;

    fn is_within_limits(&self, _: &dyn View) -> Result<bool, MachineError> {
        let endpoint = self.selection.endpoint.as_deref().unwrap_or_default();
        Ok(self.name.len().max(endpoint.len()) <= NAME_BYTES_MAX)
    }

    fn apply(&self, state: &mut State<'_, '_>) -> ApplyResult<Self> {
        if let Some(server) = &self.server
            && !has_server(state.rows, server)?
        {
            return Ok(Err(SubscribeRejection::NoSuchServer));
        }
        let mut all = subscriptions::list(state.rows, self.server)?;
        let revision = subscriptions::revision(state.rows)? + 1;
        match all.binary_search_by(|it| it.name.as_str().cmp(self.name)) {
            Ok(index) => {
                let existing = &mut all[index];
                if self.has_history == Some(!existing.has_history) {
                    return Ok(Err(SubscribeRejection::OtherStart));
                }
                if existing.selection == self.selection {
                    return Ok(Ok(()));
                }
                (existing.selection, existing.revision) = (self.selection.clone(), revision);
            }
            Err(index) => {
                // A channel has the cursors of the cluster's subscriptions and of its server's.
                let first = self.server.map_or(0, |_| SUBSCRIPTIONS_MAX);
                let is_free = |slot: &u8| all.iter().all(|it| it.slot != *slot);
                let Some(slot) = (first..first + SUBSCRIPTIONS_MAX).find(is_free) else {
                    return Ok(Err(SubscribeRejection::TooManySubscriptions));
                };
                let subscription = Subscription {
                    id: self.id,
                    server: self.server,
                    name: self.name.to_owned(),
                    slot,
                    revision,
                    created_ms: self.now_ms,
                    first_group: state.head.next_group,
                    has_history: self.has_history.unwrap_or(false),
                    selection: self.selection.clone(),
                };
                all.insert(index, subscription);
            }
        }
        subscriptions::store(state.rows, self.server, &all).map(Ok)
    }
}

/// Deletes a subscription. One with many undelivered deletions takes several commands, and only the last has the
/// output `true`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, BorrowDecode)]
pub struct Unsubscribe<'a> {
    pub server: Option<[u8; 16]>,
    pub name: &'a str,
}

impl Operation for Unsubscribe<'_> {
    const LEVEL: u32 = SUBSCRIPTIONS_LEVEL;
    type Output = bool;
    type Rejection = NoRejection;

    fn frees_space(&self) -> bool {
        true
    }
}

impl DirectoryOp for Unsubscribe<'_> {
    const LEAVES_TEXT: bool = false;

    fn apply(&self, state: &mut State<'_, '_>) -> ApplyResult<Self> {
        let mut all = subscriptions::list(state.rows, self.server)?;
        if let Some(index) = all.iter().position(|it| it.name == self.name) {
            if !subscriptions::remove_deleted_channels(state.rows, &all.remove(index))? {
                return Ok(Ok(false));
            }
            subscriptions::store(state.rows, self.server, &all)?;
        }
        Ok(Ok(true))
    }
}

/// Records that a subscription has reported the deletion of a channel.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, BorrowDecode)]
pub struct AcknowledgeDeletion {
    pub server: Option<[u8; 16]>,
    pub subscription: SubscriptionId,
    pub group: u64,
    /// Whether the lease has ended by the proposer's clock. Only a repeat succeeds then.
    pub is_expired: bool,
}

impl Operation for AcknowledgeDeletion {
    const LEVEL: u32 = SUBSCRIPTIONS_LEVEL;
    const RUNS_WHILE_DRAINING: bool = true;
    type Output = ();
    type Rejection = AcknowledgeRejection;

    fn frees_space(&self) -> bool {
        true
    }
}

impl DirectoryOp for AcknowledgeDeletion {
    const LEAVES_TEXT: bool = false;

    fn apply(&self, state: &mut State<'_, '_>) -> ApplyResult<Self> {
        let scope = subscriptions::scope_of(self.server);
        let key = keys::undelivered(scope, &self.subscription, Some(self.group));
        match state.rows.get(Table::State, &key)? {
            None => Ok(Ok(())),
            Some(_) if self.is_expired => Ok(Err(AcknowledgeRejection::Expired)),
            Some(_) => subscriptions::acknowledge(state.rows, key).map(Ok),
        }
    }
}
