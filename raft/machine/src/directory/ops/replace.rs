//! Replaces a dead node, which stays in the roster and may return (docs/adr/0051).
//!
//! ```text
//! Begin ─▶ its replicas move ─▶ Suspend ─▶ `Joining`
//!                 ╰─▶ End, when it returns ◀───╯
//! ```

use std::collections::BTreeMap;

use bincode::{BorrowDecode, Encode};

use super::{DirectoryOp, State, holds_replicas};
use crate::directory::roster::{self, NodeState};
use crate::directory::{REPLACEMENT_LEVEL, get, keys, put};
use crate::{ApplyResult, MachineError, NoRejection, Operation, View};

const VERSION: u8 = 1;

/// A step of a replacement. It does nothing unless the roster is still at `revision`, so it may be repeated or delayed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, BorrowDecode)]
pub struct Replace {
    pub revision: u64,
    pub node: u64,
    pub step: ReplaceStep,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, BorrowDecode)]
pub enum ReplaceStep {
    /// The node has been unreachable for too long. Its replicas move to other nodes.
    Begin,
    /// The node no longer votes in the directory. If it holds no replica, it becomes a joining node, for which
    /// nothing waits.
    Suspend,
    /// The node has returned and has caught up with the directory. A rebalance gives it replicas again.
    End,
}

impl Operation for Replace {
    const LEVEL: u32 = REPLACEMENT_LEVEL;
    type Output = ();
    type Rejection = NoRejection;

    fn frees_space(&self) -> bool {
        true
    }
}

impl DirectoryOp for Replace {
    const LEAVES_TEXT: bool = false;

    fn apply(&self, state: &mut State<'_, '_>) -> ApplyResult<Self> {
        let (rows, node) = (&mut *state.rows, self.node);
        let Some(mut roster) = roster::of(rows)?.filter(|it| it.revision == self.revision) else {
            return Ok(Ok(()));
        };
        let mut all = replaced(rows)?;
        all.retain(|node, _| roster.nodes.contains_key(node));
        let Some(record) = roster.nodes.get_mut(&node) else {
            return Ok(Ok(()));
        };
        let is_member = record.state.holds_replicas();
        match (self.step, all.get(&node).copied()) {
            (ReplaceStep::Begin, None) if is_member => {
                all.insert(node, record.state);
                roster.renew_plan();
            }
            (ReplaceStep::Suspend, Some(_)) if is_member && !holds_replicas(rows, node)? => {
                all.insert(node, record.state);
                record.state = NodeState::Joining;
            }
            (ReplaceStep::End, Some(earlier)) if record.state != NodeState::Leaving => {
                all.remove(&node);
                if record.state == NodeState::Joining {
                    record.state = earlier;
                }
                roster.renew_plan().rebalances = true;
            }
            _ => return Ok(Ok(())),
        }
        put(rows, keys::replaced(), VERSION, &all);
        roster::store(rows, &mut roster)?;
        Ok(Ok(()))
    }
}

/// Lists the nodes whose replacement has begun and not ended, each with its state before it was suspended. The list may
/// include nodes that an operator has removed since.
///
/// # Errors
/// If the rows cannot be read.
pub fn replaced(view: &dyn View) -> Result<BTreeMap<u64, NodeState>, MachineError> {
    Ok(get(view, &keys::replaced(), VERSION, "replaced nodes")?.unwrap_or_default())
}
