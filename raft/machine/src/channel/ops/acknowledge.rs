//! Advances the cursor of a durable subscription. That is no event, and takes no position.

use bincode::{Decode, Encode};

use super::{ChannelOp, State};
use crate::channel::cursors::Cursor;
use crate::directory::SUBSCRIPTIONS_LEVEL;
use crate::directory::subscriptions::{AcknowledgeRejection, SubscriptionId};
use crate::{ApplyResult, MachineError, Operation, Pos, View};

/// The number of acknowledged leases that a cursor remembers, so that a repeat succeeds after its lease has ended.
const LEASES_KEPT: usize = 16;

#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, Decode)]
pub struct Acknowledge {
    pub slot: u8,
    pub subscription: SubscriptionId,
    pub era: u64,
    /// The owner of the slot when the batch was read. It keeps a late command of a deleted subscription, or of an
    /// earlier era, from replacing a newer cursor.
    pub replaces: Option<u64>,
    pub pos: Pos,
    pub lease: u32,
    /// Whether the lease has ended by the proposer's clock. Only a repeat succeeds then. Only earlier versions set it.
    pub is_expired: bool,
}

/// An accepted acknowledgement, with the position of its cursor.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Acknowledged {
    pub subscription: SubscriptionId,
    pub lease: u32,
    pub pos: Pos,
}

impl Acknowledge {
    /// Whether the cursor has reached this position. If the lease has ended, it must also have been acknowledged.
    ///
    /// # Errors
    /// If the rows cannot be read.
    pub fn is_stored(&self, view: &dyn View) -> Result<bool, MachineError> {
        Ok(Cursor::of(view, self.slot)?.is_some_and(|cursor| {
            (cursor.subscription, cursor.era) == (self.subscription, self.era)
                && self.pos <= cursor.pos
                && (!self.is_expired || cursor.leases.contains(&self.lease))
        }))
    }
}

impl Operation for Acknowledge {
    const LEVEL: u32 = SUBSCRIPTIONS_LEVEL;
    const RUNS_WHILE_DRAINING: bool = true;
    type Output = ();
    type Rejection = AcknowledgeRejection;
}

impl ChannelOp for Acknowledge {
    fn apply(&self, state: &mut State<'_, '_>) -> ApplyResult<Self> {
        let mut cursor = match Cursor::of(state.rows, self.slot)? {
            Some(own) if (own.subscription, own.era) == (self.subscription, self.era) => own,
            other if other.as_ref().map(Cursor::owner) == self.replaces => Cursor {
                subscription: self.subscription,
                era: self.era,
                pos: Pos::default(),
                leases: Vec::new(),
            },
            _ => return Ok(Err(AcknowledgeRejection::Expired)),
        };
        if cursor.leases.contains(&self.lease) && self.pos <= cursor.pos {
            return Ok(Ok(()));
        }
        if self.is_expired || self.pos > state.head.pos() {
            return Ok(Err(AcknowledgeRejection::Expired));
        }
        if cursor.leases.len() == LEASES_KEPT {
            cursor.leases.remove(0);
        }
        cursor.leases.push(self.lease);
        cursor.pos = cursor.pos.max(self.pos);
        cursor.store(state.rows, self.slot);
        state.batch.acknowledged.push(Acknowledged {
            subscription: self.subscription,
            lease: self.lease,
            pos: cursor.pos,
        });
        Ok(Ok(()))
    }
}
