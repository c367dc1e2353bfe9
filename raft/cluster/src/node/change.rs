//! Submits changes of messages, and adds the current message to the result of an outdated repeat.

use std::sync::Arc;

use accord_machine::channel::{ChangeRejection, Changed, ChannelOp, Checked};
use accord_machine::{Message, Operation, Pos};
use futures_util::FutureExt as _;
use futures_util::future::BoxFuture;

use super::Node;
use crate::api::{Channel, Consistency, ExecuteError};

pub type ChangeResult = Result<ChangeReceipt, ExecuteError<ChangeRejection>>;
/// The future that [`Node::change`] returns.
pub type PendingChange = BoxFuture<'static, ChangeResult>;

/// The result of an accepted change.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ChangeReceipt {
    /// The position of the change. If the command had no effect, this is the head.
    pub pos: Pos,
    pub timestamp_ms: u64,
    /// The current message, if the change repeats the key of an edit whose text has been replaced since.
    pub stored: Option<Box<Message>>,
}

impl Node {
    /// [Submits](Node::submit) a change of a message.
    pub fn change<O>(&self, channel: &Arc<Channel>, operation: &O) -> PendingChange
    where
        O: ChannelOp<Output = Changed, Rejection = ChangeRejection>,
    {
        let pending = self.submit(channel, operation);
        let (node, channel) = (self.clone(), Arc::clone(channel));
        async move {
            let (Changed { pos, timestamp_ms }, stored) = match pending.await {
                Err(ExecuteError::Rejected(ChangeRejection::Superseded { seq, first })) => {
                    (first, Some(node.current_message(&channel, seq).await?))
                }
                result => (result?, None),
            };
            Ok(ChangeReceipt {
                pos,
                timestamp_ms,
                stored,
            })
        }
        .boxed()
    }

    /// Like [`Node::change`], but submits the [`Checked`] form once the cluster supports it.
    pub fn change_checked<O>(&self, channel: &Arc<Channel>, operation: O) -> PendingChange
    where
        O: ChannelOp<Output = Changed, Rejection = ChangeRejection>,
        Checked<O>: ChannelOp<Output = Changed, Rejection = ChangeRejection>,
    {
        match self.check_level(Checked::<O>::LEVEL) {
            Ok(()) => self.change(channel, &Checked(operation)),
            Err(_) => self.change(channel, &operation),
        }
    }

    async fn current_message(
        &self,
        channel: &Arc<Channel>,
        seq: u64,
    ) -> Result<Box<Message>, ExecuteError<ChangeRejection>> {
        let mut found = self
            .read_stored(channel, seq, None, Consistency::Linearizable)
            .await?;
        let oldest = found.extent.oldest;
        let trimmed = ExecuteError::Rejected(ChangeRejection::Trimmed { oldest });
        found.messages.pop().map(Box::new).ok_or(trimmed)
    }
}
