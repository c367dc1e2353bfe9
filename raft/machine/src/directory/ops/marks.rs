//! Advances many read marks with one command (docs/adr/0048).
//!
//! A mark reads and writes only its relation. It enters no change log, because nodes follow marks in the
//! directory's own log.

use bincode::{BorrowDecode, Encode};

use super::{Command, DirectoryOp, State};
use crate::directory::members::{self, ChannelIds};
use crate::directory::{MARKS_LEVEL, USERNAME_BYTES_MAX};
use crate::{ApplyResult, Batch, MachineError, NoRejection, Operation, View};

/// The maximum number of marks in a command. With the longest names, they fill half of a part.
pub const MARKS_PER_COMMAND_MAX: usize = 500;

/// Advances the read marks of members, and ignores other users. It is idempotent.
#[derive(Debug, Clone, Default, PartialEq, Eq, Encode, BorrowDecode)]
pub struct MarkRead<'a> {
    channels: Vec<(ChannelIds, Vec<(&'a str, u64)>)>,
}

impl<'a> MarkRead<'a> {
    /// Adds a mark. Consecutive marks of one channel share its ids.
    pub fn push(&mut self, channel: ChannelIds, user: &'a str, seq: u64) {
        match self.channels.last_mut() {
            Some((last, marks)) if *last == channel => marks.push((user, seq)),
            _ => self.channels.push((channel, vec![(user, seq)])),
        }
    }

    pub fn marks(&self) -> impl Iterator<Item = (ChannelIds, &'a str, u64)> {
        self.channels
            .iter()
            .flat_map(|(channel, marks)| marks.iter().map(|&(user, seq)| (*channel, user, seq)))
    }

    /// Returns the commands of this type in the payload of a log entry.
    #[must_use]
    pub fn in_entry(payload: &'a [u8]) -> Vec<MarkRead<'a>> {
        let Ok(batch) = Batch::read(payload) else {
            return Vec::new();
        };
        let parts = batch.parts().iter().filter_map(|part| part.commands());
        let of_marks = |command| match command {
            Command::MarkRead(marks) => Some(marks),
            _ => None,
        };
        parts.flatten().filter_map(of_marks).collect()
    }
}

impl Operation for MarkRead<'_> {
    const LEVEL: u32 = MARKS_LEVEL;
    const RUNS_WHILE_DRAINING: bool = true;
    type Output = ();
    type Rejection = NoRejection;
}

impl DirectoryOp for MarkRead<'_> {
    const LEAVES_TEXT: bool = false;

    fn is_within_limits(&self, _: &dyn View) -> Result<bool, MachineError> {
        Ok(self.marks().count() <= MARKS_PER_COMMAND_MAX
            && self
                .marks()
                .all(|(_, user, _)| user.len() <= USERNAME_BYTES_MAX))
    }

    fn apply(&self, state: &mut State<'_, '_>) -> ApplyResult<Self> {
        members::advance_marks(state.rows, self.marks()).map(Ok)
    }
}
