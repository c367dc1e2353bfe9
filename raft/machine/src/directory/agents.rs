//! The agents that servers define, and the counts for their daily limits (docs/adr/0053).

use accord_types::{Order, Table};
use bincode::{Decode, Encode};

use super::keys::{self, KeyRange};
use super::{STEPS_LEVEL, fingerprint, get, put, scan};
use crate::{MachineError, Overlay, View, optional_fields};

/// The maximum number of agents of one server.
pub const AGENTS_MAX: usize = 32;
/// The number of outdated rows that one call deletes. It exceeds the two that the call adds.
const SWEEP_ROWS: usize = 8;
const DAY_MS: u64 = 24 * 60 * 60 * 1000;
const VERSION: u8 = 1;

/// The kinds of message that start an agent's job.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Encode, Decode)]
pub struct Triggers {
    pub command: bool,
    pub reply: bool,
    pub direct: bool,
}

#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct Definition {
    pub kind: Kind,
    pub description: Option<String>,
    pub is_streamed: bool,
    pub triggers: Triggers,
    pub fields: AgentFields,
    pub callers: Option<Vec<String>>,
    pub calls_per_user_per_day: Option<u32>,
}

optional_fields! {
    #[derive(Copy)]
    pub struct AgentFields {
        [level STEPS_LEVEL, tag 1] attempts_max: Option<u32>,
        [level STEPS_LEVEL, tag 2] backoff_max_ms: Option<u64>,
        [level STEPS_LEVEL, tag 3] is_serial: bool,
        [level STEPS_LEVEL, tag 4] has_parts: bool,
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub enum Kind {
    Worker {
        has_state: bool,
    },
    Model {
        provider: String,
        system_prompt: Option<String>,
    },
}

#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct ServerAgent {
    pub name: String,
    /// The group of the first channel created after the agent. The agent is a party to no earlier conversation.
    pub first_group: u64,
    pub definition: Definition,
}

/// One call of an agent. It holds hashes, so that its rows name no user.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Encode, Decode)]
pub struct Call {
    /// Days since 1970 in UTC.
    pub day: u64,
    /// Identifies the server, the agent and the user.
    pub caller: [u8; 16],
    /// Identifies the message, and is the same in a retry.
    pub message: [u8; 16],
}

impl Call {
    #[must_use]
    pub fn new(now_ms: u64, caller: (&[u8; 16], &str, &str), message: (&[u8; 16], &[u8])) -> Call {
        Call {
            day: now_ms / DAY_MS,
            caller: fingerprint(&caller),
            message: fingerprint(&message),
        }
    }

    #[must_use]
    pub fn day_end_ms(&self) -> u64 {
        (self.day + 1) * DAY_MS
    }

    /// # Errors
    /// If the rows cannot be read.
    pub fn is_counted(&self, view: &dyn View) -> Result<bool, MachineError> {
        Ok(view.get(Table::State, &self.key(&self.message))?.is_some())
    }

    /// Returns the number of the caller's calls on this day.
    ///
    /// # Errors
    /// If the rows cannot be read.
    pub fn count(&self, view: &dyn View) -> Result<u32, MachineError> {
        Ok(get(view, &self.key(&[]), VERSION, "calls")?.unwrap_or(0))
    }

    pub(super) fn record(&self, rows: &mut Overlay<'_>, clock_ms: u64) -> Result<(), MachineError> {
        if self.is_counted(rows)? {
            return Ok(());
        }
        let count = self.count(rows)?.saturating_add(1);
        put(rows, self.key(&[]), VERSION, &count);
        put(rows, self.key(&self.message), VERSION, &());
        let (today, all) = (self.day.min(clock_ms / DAY_MS), keys::all_agent_calls());
        let (from, to) = all.bounds();
        let first_kept = keys::agent_calls(today, &[]);
        for (key, _) in rows.scan(Table::State, from, to, Order::Ascending, SWEEP_ROWS)? {
            if key < first_kept {
                rows.delete(Table::State, key);
            }
        }
        Ok(())
    }

    fn key(&self, rest: &[u8]) -> Vec<u8> {
        keys::agent_calls(self.day, &[&self.caller, rest].concat())
    }
}

/// # Errors
/// If the rows cannot be read.
pub fn find(
    view: &dyn View,
    server: [u8; 16],
    name: &str,
) -> Result<Option<ServerAgent>, MachineError> {
    get(view, &keys::agent(server, name), VERSION, "agent")
}

/// Lists a server's agents by name.
///
/// # Errors
/// If the rows cannot be read.
pub fn list(view: &dyn View, server: [u8; 16]) -> Result<Vec<ServerAgent>, MachineError> {
    let range = KeyRange::with_prefix(keys::agent(server, ""), None);
    let rows = scan(view, &range, AGENTS_MAX, |_| Some(()), VERSION, "agent")?;
    Ok(rows.into_iter().map(|((), agent)| agent).collect())
}

pub(super) fn set(rows: &mut Overlay<'_>, server: [u8; 16], agent: &ServerAgent) {
    put(rows, keys::agent(server, &agent.name), VERSION, agent);
}

pub(super) fn remove(rows: &mut Overlay<'_>, server: [u8; 16], name: &str) {
    rows.delete(Table::State, keys::agent(server, name));
}

pub(super) fn remove_all(rows: &mut Overlay<'_>, server: [u8; 16]) -> Result<(), MachineError> {
    for agent in list(rows, server)? {
        remove(rows, server, &agent.name);
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::codec;

    #[test]
    fn golden() {
        let mut definition = Definition {
            kind: Kind::Worker { has_state: true },
            description: None,
            is_streamed: true,
            triggers: Triggers::default(),
            fields: AgentFields::default(),
            callers: None,
            calls_per_user_per_day: Some(9),
        };
        let (start, end) = ([0, 1, 0, 1, 0, 0, 0], [0, 1, 9]);
        assert_eq!(codec::encode(&definition), [&start[..], &end].concat());
        definition.fields = AgentFields {
            attempts_max: Some(30),
            backoff_max_ms: Some(40),
            is_serial: true,
            has_parts: true,
        };
        let fields = [
            0xff, 12, 1, 1, 30, 0xff, 12, 2, 1, 40, 0xff, 12, 3, 1, 0xff, 12, 4, 1,
        ];
        let bytes = codec::encode(&definition);
        assert_eq!(bytes, [&start[..], &fields, &end].concat());
        assert_eq!(codec::decode(&bytes), Ok(definition));
    }
}
