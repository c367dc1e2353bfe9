//! Adds and removes reactions.
//!
//! Invariant: the count of a key in the message's row is the number of users whose row lists that key.

use bincode::{BorrowDecode, Encode};

use super::change::or_reject;
use super::{ChangeRejection, Changed, ChannelOp, State};
use crate::channel::change_keys::{ChangeKey, Stored};
use crate::channel::message::ChangeKind;
use crate::channel::message_row::{reactions_of, set_reactions_of};
use crate::directory::{CHANGES_LEVEL, PEOPLE_LEVEL};
use crate::{ApplyResult, Operation, Text};

/// The maximum number of different keys on a message.
pub const REACTION_KEYS_MAX: usize = 20;
/// The maximum number of reactions on a message, over all keys. It bounds the rows that a deletion removes.
pub const REACTIONS_MAX: u32 = 50_000;

/// Turns a user's reaction on or off. Setting it to its current value succeeds.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, BorrowDecode)]
pub struct React<'a> {
    pub seq: u64,
    pub username: &'a str,
    /// The reaction's key, such as an emoji.
    pub reaction: &'a str,
    pub is_on: bool,
    /// The idempotency key.
    pub key: Option<&'a str>,
}

impl Operation for React<'_> {
    const LEVEL: u32 = CHANGES_LEVEL;
    type Output = Changed;
    type Rejection = ChangeRejection;
}

impl ChannelOp for React<'_> {
    fn apply(&self, state: &mut State<'_, '_>) -> ApplyResult<Self> {
        let request = ("react", self.seq, self.reaction, self.is_on);
        let key = ChangeKey::find(state.rows, self.username, self.key, &request)?;
        match key.as_ref().and_then(|key| key.stored(state.head)) {
            Some(Stored::Same(first)) => return Ok(Ok(first)),
            Some(Stored::Conflict) => return Ok(Err(ChangeRejection::KeyReused)),
            None => {}
        }
        if state.is_banned(self.username)? {
            return Ok(Err(ChangeRejection::Banned));
        }
        let changed = or_reject!(self.set(state)?);
        if let Some(key) = key {
            key.store(state.rows, state.head, changed);
        }
        Ok(Ok(changed))
    }
}

/// Removes a user's reaction on behalf of a manager, even if that user is banned.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, BorrowDecode)]
pub struct RemoveReaction<'a> {
    pub seq: u64,
    pub username: &'a str,
    pub reaction: &'a str,
}

impl Operation for RemoveReaction<'_> {
    const LEVEL: u32 = PEOPLE_LEVEL;
    type Output = Changed;
    type Rejection = ChangeRejection;

    fn frees_space(&self) -> bool {
        true
    }
}

impl ChannelOp for RemoveReaction<'_> {
    fn apply(&self, state: &mut State<'_, '_>) -> ApplyResult<Self> {
        let react = React {
            seq: self.seq,
            username: self.username,
            reaction: self.reaction,
            is_on: false,
            key: None,
        };
        react.set(state)
    }
}

impl React<'_> {
    fn set(&self, state: &mut State<'_, '_>) -> ApplyResult<Self> {
        let mut row = or_reject!(state.target(self.seq)?);
        if row.is_deleted {
            return Ok(Err(ChangeRejection::Deleted));
        }
        let mut own = match row.reactions.is_empty() {
            true => Vec::new(),
            false => reactions_of(state.rows, self.seq, self.username)?,
        };
        if own.iter().any(|key| key == self.reaction) == self.is_on {
            return Ok(Ok(state.unchanged()));
        }
        let count = or_reject!(self.count(&mut row.reactions));
        match self.is_on {
            true => own.push(self.reaction.to_owned()),
            false => own.retain(|key| key != self.reaction),
        }
        set_reactions_of(state.rows, self.seq, self.username, &own);
        let kind = ChangeKind::Reaction {
            key: Text::within(&state.batch.payload, self.reaction),
            username: Text::within(&state.batch.payload, self.username),
            is_on: self.is_on,
            count,
        };
        Ok(Ok(state.change(self.seq, row, kind)))
    }

    /// Updates the count of the key, and returns it.
    fn count(&self, counts: &mut Vec<(String, u32)>) -> Result<u32, ChangeRejection> {
        let known = counts.iter().position(|(key, _)| key == self.reaction);
        let is_full = counts.iter().map(|(_, count)| count).sum::<u32>() >= REACTIONS_MAX
            || known.is_none() && counts.len() >= REACTION_KEYS_MAX;
        if self.is_on && is_full {
            return Err(ChangeRejection::TooManyReactions);
        }
        let at = known.unwrap_or_else(|| {
            counts.push((self.reaction.to_owned(), 0));
            counts.len() - 1
        });
        let count = counts[at]
            .1
            .saturating_add_signed(if self.is_on { 1 } else { -1 });
        match count {
            0 => drop(counts.remove(at)),
            _ => counts[at].1 = count,
        }
        Ok(count)
    }
}
