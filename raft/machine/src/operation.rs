//! The traits that every replicated operation implements, and the macro that lists a group's operations.

use bincode::{Decode, Encode};

use crate::directory::FIRST_LEVEL;
use crate::{EncodedCommand, MachineError, codec};

/// A command with its own output and rejection types.
///
/// Its fields are encoded by position, so a released operation loses none, and gains only
/// [optional fields](crate::optional_fields).
pub trait Operation: ToCommand {
    /// The lowest feature level at which the operation may be proposed. An older program cannot decode it,
    /// and would discard the whole part that contains it.
    const LEVEL: u32;

    /// Leave this empty in new operations. The operations up to feature level 4 encode their results with
    /// fixed tags: first the tag of the output, then one tag for each variant of the rejection, in order.
    const RELEASED_TAGS: &[u8] = &[];

    /// Whether a node that is shutting down still proposes the operation, to finish work in progress.
    const RUNS_WHILE_DRAINING: bool = false;

    /// The result of an accepted operation.
    type Output: Encode + Decode<()>;

    /// An enum of the reasons for which the state machine rejects the operation.
    type Rejection: Encode + Decode<()>;

    /// Returns [`Self::LEVEL`], or the higher level of an optional field that is set, however deeply it is nested.
    fn required_level(&self) -> u32 {
        Self::LEVEL.max(codec::fields_level(&self))
    }

    /// Whether the operation deletes data or makes that possible. Only such operations run on full disks.
    fn frees_space(&self) -> bool {
        false
    }
}

/// Encodes an operation as a command of its group. Listing the operation in the group's `Command` enum
/// implements this trait.
pub trait ToCommand: Encode {
    fn to_command(&self) -> EncodedCommand;
}

/// The output or rejection of the operation `O`.
pub type OpResult<O> = Result<<O as Operation>::Output, <O as Operation>::Rejection>;

/// The return type of `apply`. The outer error means that this replica cannot read its own rows.
pub type ApplyResult<O> = Result<OpResult<O>, MachineError>;

/// The rejection type of an operation that is always accepted.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, Decode)]
pub enum NoRejection {}

/// The feature level of the operations that every released program supports.
pub(crate) const ALWAYS: u32 = FIRST_LEVEL;

/// Defines a group's `Command` enum with one variant for each operation, and the macro `dispatch!`, which
/// evaluates an expression for the operation in a command.
macro_rules! commands {
    ($(#[$meta:meta])* pub enum Command<$life:tt> { $($variant:ident($op:ty),)+ }) => {
        $(#[$meta])*
        #[derive(Debug, Clone, PartialEq, Eq, bincode::Encode, bincode::BorrowDecode)]
        pub enum Command<$life> {
            $($variant($op),)+
        }

        $(
            #[allow(clippy::extra_unused_lifetimes, reason = "some operations borrow nothing")]
            impl<$life> $crate::ToCommand for $op {
                fn to_command(&self) -> $crate::EncodedCommand {
                    $crate::EncodedCommand::new(&Command::$variant(Clone::clone(self)))
                }
            }
        )+

        macro_rules! dispatch {
            ($command:expr, $operation:ident => $body:expr) => {
                match $command {
                    $(Command::$variant($operation) => $body,)+
                }
            };
        }
    };
}

pub(crate) use commands;
