//! Records the cluster's nodes and its feature level.

use std::collections::BTreeMap;

use bincode::{BorrowDecode, Encode};

use super::{DirectoryOp, State};
use crate::directory::{
    LEVEL_VERSION, NODE_VERSION, REPLICATION_MAX, ZONE_BYTES_MAX, keys, level, node_rows, put,
    roster,
};
use crate::operation::ALWAYS;
use crate::response::tag;
use crate::{ApplyResult, MachineError, NODES_MAX, NoRejection, Operation, View};

/// Sets the cluster's nodes and the replication factor of new channels. Once there is a roster, it sets only
/// the replication factor and the zones, and only until the roster is managed.
#[derive(Debug, Clone, PartialEq, Eq, Encode, BorrowDecode)]
pub struct SetNodes<'a> {
    /// From 1 to [`REPLICATION_MAX`].
    pub replication: u32,
    /// The id and zone of every node. If an id appears twice, its last entry wins.
    pub nodes: Vec<(u64, Option<&'a str>)>,
}

impl Operation for SetNodes<'_> {
    const LEVEL: u32 = ALWAYS;
    const RELEASED_TAGS: &'static [u8] = &[tag::DONE];
    type Output = ();
    type Rejection = NoRejection;
}

impl DirectoryOp for SetNodes<'_> {
    const LEAVES_TEXT: bool = false;

    fn is_within_limits(&self, rows: &dyn View) -> Result<bool, MachineError> {
        let mut all_nodes = node_rows(rows)?;
        for (id, _) in &self.nodes {
            all_nodes.entry(*id).or_default();
        }
        let mut zones = self.nodes.iter().filter_map(|(_, zone)| *zone);
        Ok((1..=REPLICATION_MAX).contains(&self.replication)
            && zones.all(|zone| zone.len() <= ZONE_BYTES_MAX)
            && all_nodes.len() <= NODES_MAX)
    }

    fn apply(&self, state: &mut State<'_, '_>) -> ApplyResult<Self> {
        let nodes: BTreeMap<u64, Option<&str>> = self.nodes.iter().copied().collect();
        if let Some(mut roster) = roster::of(state.rows)? {
            if !roster.is_managed {
                (state.head.replication, roster.replication) = (self.replication, self.replication);
                for (id, zone) in nodes {
                    let record = roster.nodes.entry(id);
                    record.and_modify(|it| it.zone = zone.map(str::to_owned));
                }
                roster::store(state.rows, &mut roster)?;
            }
            return Ok(Ok(()));
        }
        let mut rows = node_rows(state.rows)?;
        for id in nodes.keys() {
            rows.entry(*id).or_default();
        }
        state.head.replication = self.replication;
        for (id, old) in rows {
            let mut new = old.clone();
            new.is_listed = nodes.contains_key(&id);
            if let Some(zone) = nodes.get(&id) {
                new.zone = zone.map(str::to_owned);
            }
            if new != old {
                put(state.rows, keys::node(id), NODE_VERSION, &new);
            }
        }
        Ok(Ok(()))
    }
}

/// Raises the active feature level, and never lowers it. Level-1 programs cannot decode this command, so a
/// node proposes it only after checking that every node supports `level`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, BorrowDecode)]
pub struct RaiseLevel {
    pub level: u32,
}

impl Operation for RaiseLevel {
    const LEVEL: u32 = ALWAYS;
    const RELEASED_TAGS: &'static [u8] = &[tag::DONE];
    type Output = ();
    type Rejection = NoRejection;
}

impl DirectoryOp for RaiseLevel {
    const LEAVES_TEXT: bool = false;

    fn apply(&self, state: &mut State<'_, '_>) -> ApplyResult<Self> {
        if self.level > level(state.rows)? {
            put(state.rows, keys::level(), LEVEL_VERSION, &self.level);
        }
        Ok(Ok(()))
    }
}
