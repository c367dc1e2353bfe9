//! Records where a pushed batch ends, so that every leader retries it with the same range (docs/adr/0054).

use accord_types::Table;
use bincode::{Decode, Encode};

use super::{ChannelOp, State};
use crate::channel::keys;
use crate::directory::subscriptions::{AcknowledgeRejection, SubscriptionId};
use crate::{ApplyResult, MachineError, Operation, Pos, View, codec};

const VERSION: u8 = 1;

#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, Decode)]
pub struct PinBatch {
    pub slot: u8,
    pub batch: PinnedBatch,
    /// The slot's position when the batch was read. It keeps a deposed leader from replacing its successor's range.
    pub replaces: Option<Pos>,
}

/// The end of the last batch that was pushed for a slot. It has no effect once the cursor has reached it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, Decode)]
pub struct PinnedBatch {
    pub subscription: SubscriptionId,
    pub era: u64,
    pub pos: Pos,
}

impl PinnedBatch {
    /// # Errors
    /// If the row cannot be read.
    pub fn of(view: &dyn View, slot: u8) -> Result<Option<PinnedBatch>, MachineError> {
        let row = view.get(Table::State, &keys::pinned_batch(slot))?;
        let batch = row.map(|row| codec::decode_record(VERSION, &row));
        (batch.transpose()).map_err(|_| MachineError::Row("pinned batch"))
    }
}

impl Operation for PinBatch {
    const LEVEL: u32 = 12;
    type Output = ();
    type Rejection = AcknowledgeRejection;
}

impl ChannelOp for PinBatch {
    fn apply(&self, state: &mut State<'_, '_>) -> ApplyResult<Self> {
        if PinnedBatch::of(state.rows, self.slot)?.map(|it| it.pos) != self.replaces {
            return Ok(Err(AcknowledgeRejection::Expired));
        }
        let row = codec::encode_record(VERSION, &self.batch);
        (state.rows).put(Table::State, keys::pinned_batch(self.slot), row);
        Ok(Ok(()))
    }
}
