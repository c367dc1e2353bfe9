//! The state machine of the directory: servers, channels and their replica placement, nodes, grants and bans.
//!
//! Invariants:
//! - Ordinals and group numbers are assigned in log order and never reused. A list sorted by ordinal is in
//!   order of creation, and new items appear at its end.
//! - An id always refers to the same server or channel. Creating it again returns the existing record.
//! - Each node's counts of replicas and preferred leaderships match the channel records, even after the node
//!   is removed.

mod keys;
mod ops;
mod placement;
pub mod rules;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;

use accord_types::{Order, Table};
use bincode::{Decode, Encode};
use bytes::Bytes;

use super::batch::Batch;
use super::cluster::NODES_MAX;
use super::session::Sessions;
use super::{Applied, MachineError, Overlay, View, codec};
use keys::ChannelKey;

pub use ops::*;
pub use placement::Avoided;
pub use rules::RuleRejection;

/// The maximum replication factor.
pub const REPLICATION_MAX: u32 = 31;
/// The maximum size of a server, channel or user name: the UTF-8 length of the longest valid name. The API
/// validates names; this second check keeps rows and responses small.
pub const NAME_BYTES_MAX: usize = 4 * crate::names::NAME_CHARS_MAX;
/// The maximum size of a zone name.
pub const ZONE_BYTES_MAX: usize = 255;

const HEAD_VERSION: u8 = 1;
const SERVER_VERSION: u8 = 1;
const CHANNEL_VERSION: u8 = 1;
const NODE_VERSION: u8 = 1;
const POINTER_VERSION: u8 = 1;
const LEVEL_VERSION: u8 = 1;

/// The initial feature level of a directory.
pub const FIRST_LEVEL: u32 = 1;
/// The feature level that introduced grants and bans.
pub const RULES_LEVEL: u32 = 3;
/// The feature level that introduced [`CreateChannelAvoiding`].
pub const PLACEMENT_LEVEL: u32 = 4;
/// The feature level that introduced changes to messages, channels and servers.
pub const CHANGES_LEVEL: u32 = 5;
/// The highest feature level whose programs open stored data without checking its level.
pub const UNCHECKED_LEVEL_MAX: u32 = 3;

/// A server: a named collection of channels.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct Server {
    pub id: [u8; 16],
    pub name: String,
}

/// A channel's record in the directory.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct Channel {
    pub id: [u8; 16],
    /// The id of the server that contains the channel.
    pub server: [u8; 16],
    pub name: String,
    /// The number of the channel's Raft group, from 1.
    pub group: u64,
    /// The nodes with the initial replicas, starting with the preferred leader.
    pub replicas: Vec<u64>,
    /// The creation time, in Unix milliseconds by the directory's clock.
    pub created_ms: u64,
}

/// A cluster member and the number of channels assigned to it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Node {
    pub id: u64,
    /// The node's failure domain.
    pub zone: Option<String>,
    /// The number of channels with a replica on this node.
    pub channels: u64,
    /// The number of channels whose preferred leader is this node.
    pub preferred: u64,
}

/// The directory's counters, clock and replication factor.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, Decode)]
struct Head {
    next_ordinal: u64,
    next_group: u64,
    clock_ms: u64,
    /// The replication factor of new channels, or 0 before the first `SetNodes`.
    replication: u32,
}

impl Default for Head {
    fn default() -> Self {
        Self {
            next_ordinal: 1,
            next_group: 1,
            clock_ms: 0,
            replication: 0,
        }
    }
}

/// A stored node. A removed node keeps its row, with `member` false, so its counts are correct if it returns.
#[derive(Debug, Clone, Default, PartialEq, Eq, Encode, Decode)]
struct NodeRow {
    member: bool,
    zone: Option<String>,
    channels: u64,
    preferred: u64,
}

/// The state machine of the directory.
#[derive(Debug)]
pub struct DirectoryMachine {
    head: Head,
    sessions: Sessions,
}

impl DirectoryMachine {
    /// Loads the state machine from the directory's rows. A new directory has no rows.
    ///
    /// # Errors
    /// If the rows cannot be read.
    pub fn load(view: &dyn View) -> Result<Self, MachineError> {
        let row = get(view, &keys::head(), HEAD_VERSION, "directory head")?;
        Ok(Self {
            head: row.unwrap_or_default(),
            sessions: Sessions::load(view)?,
        })
    }

    /// Applies the next entry; see [`super::Machine::apply`].
    ///
    /// # Errors
    /// If this replica cannot read its rows. The caller must then discard the state machine and the overlay.
    pub fn apply(
        &mut self,
        overlay: &mut Overlay<'_>,
        payload: &Bytes,
    ) -> Result<Applied, MachineError> {
        let Ok(batch) = Batch::read(payload) else {
            return Ok(Applied::malformed());
        };
        let head = &mut self.head;
        head.clock_ms = head.clock_ms.max(batch.timestamp_ms());
        let applied =
            self.sessions
                .apply_batch(overlay, &batch, |rows, _, command: Command<'_>| {
                    command.apply(&mut State { rows, head })
                })?;
        put(overlay, keys::head(), HEAD_VERSION, head);
        Ok(applied)
    }
}

/// Finds a server by its id.
///
/// # Errors
/// If the rows cannot be read.
pub fn server(view: &dyn View, id: &[u8; 16]) -> Result<Option<Server>, MachineError> {
    Ok(numbered_server(view, id)?.map(|(_, server)| server))
}

/// Finds a server by its id, and returns it with its ordinal.
///
/// # Errors
/// If the rows cannot be read.
pub fn numbered_server(
    view: &dyn View,
    id: &[u8; 16],
) -> Result<Option<(u64, Server)>, MachineError> {
    let Some(ordinal) = get(view, &keys::server_id(id), POINTER_VERSION, "server id")? else {
        return Ok(None);
    };
    let server = get(view, &keys::server(ordinal), SERVER_VERSION, "server")?;
    Ok(server.map(|server| (ordinal, server)))
}

/// Returns up to `limit` servers with their ordinals, in order of creation, starting after the ordinal
/// `after`.
///
/// # Errors
/// If the rows cannot be read.
pub fn servers(
    view: &dyn View,
    after: Option<u64>,
    limit: usize,
) -> Result<Vec<(u64, Server)>, MachineError> {
    let range = keys::servers_after(after);
    scan(
        view,
        &range,
        limit,
        keys::parse_server,
        SERVER_VERSION,
        "server",
    )
}

/// Finds a channel by its id.
///
/// # Errors
/// If the rows cannot be read.
pub fn channel(view: &dyn View, id: &[u8; 16]) -> Result<Option<Channel>, MachineError> {
    Ok(numbered_channel(view, id)?.map(|(_, channel)| channel))
}

/// Finds a channel by its id, and returns it with its ordinal.
///
/// # Errors
/// If the rows cannot be read.
pub fn numbered_channel(
    view: &dyn View,
    id: &[u8; 16],
) -> Result<Option<(u64, Channel)>, MachineError> {
    let place: Option<ChannelKey> =
        get(view, &keys::channel_id(id), POINTER_VERSION, "channel id")?;
    Ok(place
        .map(|place| place.ordinal)
        .zip(channel_at(view, place)?))
}

/// Finds a channel by its group number.
///
/// # Errors
/// If the rows cannot be read.
pub fn channel_of_group(view: &dyn View, group: u64) -> Result<Option<Channel>, MachineError> {
    let place = get(view, &keys::group(group), POINTER_VERSION, "group")?;
    channel_at(view, place)
}

/// Returns up to `limit` channels of a server with their ordinals, in order of creation, starting after the
/// ordinal `after`. The list is empty for an unknown server.
///
/// # Errors
/// If the rows cannot be read.
pub fn channels(
    view: &dyn View,
    server: &[u8; 16],
    after: Option<u64>,
    limit: usize,
) -> Result<Vec<(u64, Channel)>, MachineError> {
    let range = keys::channels_after(server, after);
    let parse = |key: &[u8]| keys::parse_channel(server, key);
    scan(view, &range, limit, parse, CHANNEL_VERSION, "channel")
}

/// Returns the cluster's current members, sorted by id.
///
/// # Errors
/// If the rows cannot be read.
pub fn nodes(view: &dyn View) -> Result<Vec<Node>, MachineError> {
    let rows = node_rows(view)?.into_iter();
    let members = rows.filter(|(_, row)| row.member).map(|(id, row)| Node {
        id,
        zone: row.zone,
        channels: row.channels,
        preferred: row.preferred,
    });
    Ok(members.collect())
}

/// Returns the replication factor of new channels, or 0 before the first `SetNodes`.
///
/// # Errors
/// If the rows cannot be read.
pub fn replication(view: &dyn View) -> Result<u32, MachineError> {
    let head: Option<Head> = get(view, &keys::head(), HEAD_VERSION, "directory head")?;
    Ok(head.unwrap_or_default().replication)
}

/// Returns the active feature level. Nodes must not propose commands of a higher level.
///
/// # Errors
/// If the rows cannot be read.
pub fn level(view: &dyn View) -> Result<u32, MachineError> {
    let level = get(view, &keys::level(), LEVEL_VERSION, "feature level")?;
    Ok(level.unwrap_or(FIRST_LEVEL))
}

/// Returns the group number that the next channel will get.
///
/// # Errors
/// If the rows cannot be read.
pub fn next_group(view: &dyn View) -> Result<u64, MachineError> {
    let head: Option<Head> = get(view, &keys::head(), HEAD_VERSION, "directory head")?;
    Ok(head.unwrap_or_default().next_group)
}

/// Returns the rows of all nodes, including removed ones.
fn node_rows(view: &dyn View) -> Result<BTreeMap<u64, NodeRow>, MachineError> {
    let rows = scan(
        view,
        &keys::nodes(),
        NODES_MAX,
        keys::parse_node,
        NODE_VERSION,
        "node",
    )?;
    Ok(rows.into_iter().collect())
}

fn channel_at(view: &dyn View, place: Option<ChannelKey>) -> Result<Option<Channel>, MachineError> {
    match place {
        Some(place) => get(view, &keys::channel(&place), CHANNEL_VERSION, "channel"),
        None => Ok(None),
    }
}

fn get<T: Decode<()>>(
    view: &dyn View,
    key: &[u8],
    version: u8,
    what: &'static str,
) -> Result<Option<T>, MachineError> {
    let Some(row) = view.get(Table::State, key)? else {
        return Ok(None);
    };
    let row = codec::decode_record(version, &row).map_err(|_| MachineError::Row(what))?;
    Ok(Some(row))
}

fn scan<T: Decode<()>>(
    view: &dyn View,
    range: &keys::KeyRange,
    limit: usize,
    parse: impl Fn(&[u8]) -> Option<u64>,
    version: u8,
    what: &'static str,
) -> Result<Vec<(u64, T)>, MachineError> {
    let (from, to) = range.bounds();
    let rows = view.scan(Table::State, from, to, Order::Ascending, limit)?;
    let decode = |(key, row): (Vec<u8>, Vec<u8>)| {
        Some((parse(&key)?, codec::decode_record(version, &row).ok()?))
    };
    let rows: Option<Vec<_>> = rows.into_iter().map(decode).collect();
    rows.ok_or(MachineError::Row(what))
}

fn put(overlay: &mut Overlay<'_>, key: Vec<u8>, version: u8, value: &impl Encode) {
    overlay.put(Table::State, key, codec::encode_record(version, value));
}
