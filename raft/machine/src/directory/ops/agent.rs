//! Defines the agents of a server, and counts their calls.

use bincode::{BorrowDecode, Decode, Encode};

use super::{DirectoryOp, State};
use crate::directory::agents::{self, AGENTS_MAX, Call, Definition, ServerAgent};
use crate::directory::{NAME_BYTES_MAX, WORK_LEVEL, has_server};
use crate::{ApplyResult, MachineError, NoRejection, Operation, View};

/// Adds or replaces an agent, or deletes it if there is no definition. Deleting an unknown agent succeeds.
#[derive(Debug, Clone, PartialEq, Eq, Encode, BorrowDecode)]
pub struct SetAgent<'a> {
    pub server: [u8; 16],
    pub name: &'a str,
    pub definition: Option<Definition>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, Decode)]
pub enum SetAgentRejection {
    NoSuchServer,
    TooManyAgents,
}

impl Operation for SetAgent<'_> {
    const LEVEL: u32 = WORK_LEVEL;
    type Output = ();
    type Rejection = SetAgentRejection;

    fn frees_space(&self) -> bool {
        self.definition.is_none()
    }
}

impl DirectoryOp for SetAgent<'_> {
    fn is_within_limits(&self, _: &dyn View) -> Result<bool, MachineError> {
        Ok(self.name.len() <= NAME_BYTES_MAX)
    }

    fn apply(&self, state: &mut State<'_, '_>) -> ApplyResult<Self> {
        if !has_server(state.rows, &self.server)? {
            return Ok(Err(SetAgentRejection::NoSuchServer));
        }
        let Some(definition) = self.definition.clone() else {
            agents::remove(state.rows, self.server, self.name);
            return Ok(Ok(()));
        };
        let existing = agents::find(state.rows, self.server, self.name)?;
        if existing.is_none() && agents::list(state.rows, self.server)?.len() >= AGENTS_MAX {
            return Ok(Err(SetAgentRejection::TooManyAgents));
        }
        let agent = ServerAgent {
            name: self.name.to_owned(),
            first_group: existing.map_or(state.head.next_group, |it| it.first_group),
            definition,
        };
        agents::set(state.rows, self.server, &agent);
        Ok(Ok(()))
    }
}

/// Counts a call once.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, BorrowDecode)]
pub struct CountCall(pub Call);

impl Operation for CountCall {
    const LEVEL: u32 = WORK_LEVEL;
    const RUNS_WHILE_DRAINING: bool = true;
    type Output = ();
    type Rejection = NoRejection;
}

impl DirectoryOp for CountCall {
    const LEAVES_TEXT: bool = false;

    fn apply(&self, state: &mut State<'_, '_>) -> ApplyResult<Self> {
        self.0.record(state.rows, state.head.clock_ms).map(Ok)
    }
}
