//! Applies a transaction to the channel's state, alone or together with a message or an agent's reply.

use bincode::{BorrowDecode, Decode, Encode};

use super::change::or_reject;
use super::{
    AgentCall, ChannelOp, Content, Extended, JobRejection, Post, PostRejection, Posted, Reply,
    State,
};
use crate::channel::values::results::{ResultKey, Stored};
use crate::channel::values::{StateRejection, Transaction};
use crate::channel::window::{KeyLookup, Replay};
use crate::directory::STATE_LEVEL;
use crate::{ApplyResult, MachineError, Operation, Pos};

/// Applies a transaction, and stores its result under `key`.
#[derive(Debug, Clone, PartialEq, Eq, Encode, BorrowDecode)]
pub struct Transact<'a> {
    pub transaction: Transaction,
    pub username: &'a str,
    /// The client's idempotency key, or else an id that the proposer has generated.
    pub key: &'a str,
    pub message: Option<Box<TransactionMessage<'a>>>,
    /// Only returns the stored result. A proposer whose result was lost must not apply the transaction again,
    /// because the key may have expired meanwhile.
    pub is_recall: bool,
}

/// The message of a transaction. Its post has the transaction's key if the client chose that key.
#[derive(Debug, Clone, PartialEq, Eq, Encode, BorrowDecode)]
pub struct TransactionMessage<'a> {
    pub post: Extended<'a, Post<'a>>,
    pub call: Option<AgentCall<'a>>,
}

#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct Transacted {
    /// The new version of the written keys. If no key changed, this is the head.
    pub pos: Pos,
    /// The result of each addition, in order of key.
    pub sums: Vec<i64>,
    pub posted: Option<Posted>,
}

#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub enum TransactRejection {
    State(StateRejection),
    /// A ban, a reused key, or the rejection of the message.
    Post(PostRejection),
    /// A recall found no result.
    Forgotten,
}

/// The results that are stored, and so are the same for every repeat.
pub(in crate::channel) type StoredTransaction = Result<Transacted, StateRejection>;

impl Operation for Transact<'_> {
    const LEVEL: u32 = STATE_LEVEL;
    type Output = Transacted;
    type Rejection = TransactRejection;
}

impl ChannelOp for Transact<'_> {
    fn apply(&self, state: &mut State<'_, '_>) -> ApplyResult<Self> {
        state.batch.transaction_bytes += self.transaction.text_bytes();
        let request = (&self.transaction, self.message.is_some());
        let key = ResultKey::find(state.rows, self.username, self.key, &request)?;
        let is_conflict = match key.stored(state.head) {
            Some(Stored::Same(first)) if !self.has_other_message(state)? => {
                return Ok(first.clone().map_err(TransactRejection::State));
            }
            Some(_) => true,
            None => false,
        };
        if self.is_recall {
            return Ok(Err(TransactRejection::Forgotten));
        }
        if is_conflict {
            return Ok(Err(TransactRejection::Post(PostRejection::KeyReused)));
        }
        let result = or_reject!(self.run(state)?.map_err(TransactRejection::Post));
        Ok(key.store(state, result)?.map_err(TransactRejection::State))
    }

    fn message(&self) -> Option<Content<'_>> {
        self.message.as_ref()?.post.content()
    }

    fn clear_text(&mut self) {
        if let Some(message) = &mut self.message {
            message.post.clear_text_and_data();
        }
    }

    fn clear_state(&mut self) {
        (self.transaction, self.username, self.key) = (Transaction::default(), "", "");
    }
}

impl Transact<'_> {
    fn run(
        &self,
        state: &mut State<'_, '_>,
    ) -> Result<Result<StoredTransaction, PostRejection>, MachineError> {
        if state.is_banned(self.username)? {
            return Ok(Err(PostRejection::Banned));
        }
        let plan = match self.transaction.plan(state)? {
            Ok(plan) => plan,
            Err(rejection) => return Ok(Ok(Err(rejection))),
        };
        let mut posted = None;
        if let Some(message) = &self.message {
            let Extended { base, extras } = &message.post;
            posted = Some(or_reject!(base.add(state, message.call, extras)?));
        }
        if posted.is_some_and(|posted| posted.repeated) {
            // An earlier post has the key, and nothing was added.
            return Ok(Err(PostRejection::KeyReused));
        }
        let sums = plan.commit(state)?;
        let pos = state.head.pos();
        Ok(Ok(Ok(Transacted { pos, sums, posted })))
    }

    /// Whether the key was first used with another message. The post's own record tells, because only that one
    /// forgets the hash of a deleted text.
    fn has_other_message(&self, state: &mut State<'_, '_>) -> Result<bool, MachineError> {
        let Some(message) = &self.message else {
            return Ok(false);
        };
        let Extended { base, extras } = &message.post;
        let found = KeyLookup::of(state, base, None, extras)?;
        let first = found.as_ref().and_then(KeyLookup::replay);
        Ok(matches!(first, Some(Replay::Conflict)))
    }
}

/// Adds an agent's reply, ends its job and applies its transaction, or does none of these.
#[derive(Debug, Clone, PartialEq, Eq, Encode, BorrowDecode)]
pub struct ReplyWithState<'a> {
    pub reply: Extended<'a, Reply<'a>>,
    pub transaction: Transaction,
}

impl Operation for ReplyWithState<'_> {
    const LEVEL: u32 = STATE_LEVEL;
    const RUNS_WHILE_DRAINING: bool = true;
    /// If the state rejects the transaction, the attempt is still running.
    type Output = Result<Posted, StateRejection>;
    type Rejection = JobRejection;
}

impl ChannelOp for ReplyWithState<'_> {
    fn apply(&self, state: &mut State<'_, '_>) -> ApplyResult<Self> {
        state.batch.transaction_bytes += self.transaction.text_bytes();
        or_reject!(self.reply.base.check_running(state));
        let plan = match self.transaction.plan(state)? {
            Ok(plan) => plan,
            Err(rejection) => return Ok(Ok(Err(rejection))),
        };
        let posted = or_reject!(self.reply.apply(state)?);
        plan.commit(state)?;
        Ok(Ok(Ok(posted)))
    }

    fn message(&self) -> Option<Content<'_>> {
        self.reply.message()
    }

    fn clear_text(&mut self) {
        self.reply.clear_text();
    }

    fn clear_state(&mut self) {
        self.transaction = Transaction::default();
    }
}
