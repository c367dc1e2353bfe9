//! The deterministic state machines of the directory and of channels.
//!
//! A state machine applies its group's batches in log order: `(rows, batch) -> (writes, responses)`. It uses
//! no clock, randomness or I/O; timestamps and ids come from the log entries. The caller passes in each
//! entry, stores the writes atomically with the applied index, and sends the responses to the proposers.
//! Blank entries and membership changes never reach a state machine.
//!
//! Invariants:
//! - The same batches in the same order produce identical rows and responses on every replica, whether it
//!   applies them one at a time, all together, or starting from a snapshot.
//! - The rows, and the log entries that they point to, hold all state that affects a response.
//!   Memory holds only copies of rows, so [`Machine::load`]
//!   may be called again after any batch.
//! - Undecodable input gets the response [`Response::Malformed`] on every replica.
//! - A [`MachineError`] means that this replica cannot read its own rows. The node must stop, or the replica
//!   would diverge.

mod batch;
pub mod channel;
mod cluster;
mod codec;
pub mod directory;
#[cfg(test)]
mod expect;
pub mod fields;
pub mod keyed_id;
pub mod names;
mod operation;
mod overlay;
mod part;
mod pos;
pub mod reply_id;
mod response;
mod scan_cursor;
mod session;
#[cfg(any(test, feature = "fuzzing"))]
#[allow(
    clippy::unwrap_used,
    reason = "replicas that do not agree must end the run"
)]
pub mod testing;
mod text;

use std::error::Error as StdError;
use std::ops::{Bound, Range};

use accord_types::{Order, Table};
use bytes::Bytes;
use thiserror::Error;

pub use batch::{
    BATCH_BYTES_MAX, BATCH_HEADER_BYTES, Batch, BatchBuilder, COMMANDS_PER_BATCH_MAX,
    PART_LENGTH_BYTES, PARTS_MAX,
};
pub use channel::{AgendaSummary, ChannelMachine, Committed, Extent, IndexRow, Message, Post};
pub use cluster::{CLOCK_ERROR_MS, DIRECTORY, NODES_MAX};
pub use codec::{DecodeError, PART_BYTES_MAX};
pub use directory::{Channel, DirectoryMachine, Node, Server};
pub use operation::{ApplyResult, NoRejection, OpResult, Operation, ToCommand};
pub use overlay::Overlay;
pub use part::{
    BatchError, COMMANDS_PER_PART_MAX, EncodedCommand, KEPT_PARTS_MAX, PART_HEADER_BYTES, Part,
    PartBuilder, PartHeader, PartRef, SessionId,
};
pub use pos::{Pos, PosError};
pub use response::{EncodedResult, Response, decode_responses, encode_responses};
pub use scan_cursor::{ScanCursor, ScanPlace};
#[cfg(any(test, feature = "fuzzing"))]
pub use testing::{digest, encode_part};
pub use text::Text;

/// A key and its value.
pub type Row = (Vec<u8>, Vec<u8>);

/// Read access to the rows of one group. Storage implements it for stored rows, and [`Overlay`] adds pending
/// writes on top.
pub trait View {
    /// Returns the value of a key.
    ///
    /// # Errors
    /// If the rows cannot be read.
    fn get(&self, table: Table, key: &[u8]) -> Result<Option<Vec<u8>>, ViewError>;

    /// Returns up to `limit` rows in a key range, in the given order.
    ///
    /// # Errors
    /// If the rows cannot be read.
    fn scan(
        &self,
        table: Table,
        from: Bound<&[u8]>,
        to: Bound<&[u8]>,
        order: Order,
        limit: usize,
    ) -> Result<Vec<Row>, ViewError>;

    /// Returns the payload of the log entry that an index row points to, or `None` if it is missing.
    ///
    /// # Errors
    /// If the log cannot be read, or the view has none.
    fn entry(&self, _log_index: u64) -> Result<Option<Bytes>, ViewError> {
        Err(ViewError::new("this view has no log"))
    }

    /// Reads entries ahead, which is faster than one at a time. It starts at one end of `indexes`, and may stop anywhere.
    /// The caller reads the rest with [`View::entry`], which also reports the errors.
    fn entries(&self, _indexes: Range<u64>, _order: Order) -> Vec<(u64, Bytes)> {
        Vec::new()
    }
}

/// A storage error that occurred while reading rows.
#[derive(Debug, Error)]
#[error("cannot read the group's rows")]
pub struct ViewError(#[source] Box<dyn StdError + Send + Sync>);

impl ViewError {
    /// Wraps an error from the underlying store.
    pub fn new(source: impl Into<Box<dyn StdError + Send + Sync>>) -> Self {
        Self(source.into())
    }
}

/// A fatal error: this replica cannot read its own rows or log entries, and the node must stop.
#[derive(Debug, Error)]
pub enum MachineError {
    /// A read from storage failed.
    #[error(transparent)]
    View(#[from] ViewError),
    /// A row cannot be decoded, or is inconsistent with other rows.
    #[error("a row of the group is damaged: {0}")]
    Row(&'static str),
    /// A log entry does not contain the messages that its index row refers to.
    #[error("log entry {log_index} does not contain the messages that its index row refers to")]
    Entry { log_index: u64 },
}

/// The result of applying one batch.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Applied {
    /// One response for each slot of the batch, in order.
    pub responses: Vec<Response>,
    /// The range of responses for each part, in order. A batch that cannot be parsed counts as one part
    /// without a header.
    pub parts: Vec<PartResponses>,
    /// The messages and changes of the batch, if it has any.
    pub committed: Option<Committed>,
    /// The ids of the jobs that the batch cancelled. Their executor must stop running them.
    pub cancelled: Vec<[u8; 16]>,
    /// The cursors of subscriptions that the batch has moved.
    pub acknowledged: Vec<channel::Acknowledged>,
    /// The size of the batch's transactions, checkpoints and message parts, which the log no longer needs, and of the
    /// texts of jobs that the batch has removed.
    pub transaction_bytes: usize,
}

/// The location of one part's responses.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PartResponses {
    /// The part's header, or `None` if it is invalid.
    pub header: Option<PartHeader>,
    /// The part's range in [`Applied::responses`]. Never empty.
    pub slots: Range<usize>,
}

impl Applied {
    /// Returns each part's header and responses, in order.
    pub fn by_part(&self) -> impl Iterator<Item = (Option<PartHeader>, &[Response])> {
        self.parts
            .iter()
            .map(|part| (part.header, &self.responses[part.slots.clone()]))
    }

    /// Returns the result for a payload that is not a valid batch.
    fn malformed() -> Self {
        Self {
            responses: vec![Response::Malformed],
            parts: vec![PartResponses {
                header: None,
                slots: 0..1,
            }],
            committed: None,
            cancelled: Vec::new(),
            acknowledged: Vec::new(),
            transaction_bytes: 0,
        }
    }
}

/// The kind of state machine that a group runs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Kind {
    /// Group 0: servers, channels and replica placement.
    Directory,
    /// Any other group: the messages of one channel.
    Channel,
}

/// A state machine of either kind, for callers that treat all groups alike.
#[derive(Debug)]
#[allow(clippy::large_enum_variant, reason = "all groups but one are channels")]
pub enum Machine {
    Directory(DirectoryMachine),
    Channel(ChannelMachine),
}

impl Machine {
    /// Loads the state machine from a group's rows. A new group has no rows.
    ///
    /// # Errors
    /// If the rows cannot be read.
    pub fn load(kind: Kind, view: &dyn View) -> Result<Self, MachineError> {
        Ok(match kind {
            Kind::Directory => Self::Directory(DirectoryMachine::load(view)?),
            Kind::Channel => Self::Channel(ChannelMachine::load(view)?),
        })
    }

    /// Applies the next entry and records its writes in `overlay`. Several entries may share one overlay and
    /// be written together.
    ///
    /// # Errors
    /// If this replica cannot read its rows. The caller must then discard the state machine and the overlay.
    pub fn apply(
        &mut self,
        overlay: &mut Overlay<'_>,
        log_index: u64,
        payload: &Bytes,
    ) -> Result<Applied, MachineError> {
        match self {
            Self::Directory(machine) => machine.apply(overlay, payload),
            Self::Channel(machine) => machine.apply(overlay, log_index, payload),
        }
    }

    /// Returns whether an applied batch may have left text for erasure to remove.
    #[must_use]
    pub fn leaves_text(&self, payload: &[u8], applied: &Applied) -> bool {
        match self {
            Self::Directory(_) => directory::leaves_text(payload, applied),
            Self::Channel(_) => channel::leaves_text(payload, applied),
        }
    }

    /// Returns a summary of the group's agenda. The directory's agenda is always empty.
    #[must_use]
    pub fn agenda_summary(&self) -> AgendaSummary {
        match self {
            Self::Directory(_) => AgendaSummary::default(),
            Self::Channel(machine) => machine.agenda_summary(),
        }
    }
}
