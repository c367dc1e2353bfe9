//! The machine of the directory: servers, channels, where the replicas of each
//! channel are, the nodes, and the grants and bans of users.
//!
//! Invariants:
//! - Ordinals and group numbers are given once each, in log order; a list in
//!   order of ordinal is in order of creation, and new things come at its end.
//! - An id names one thing for ever: creating it again answers what is there.
//! - How many channels a node holds, and how many it prefers to lead, is what
//!   the channel records say, also for nodes that are gone.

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

/// Most replicas of a channel.
pub const REPLICATION_MAX: u32 = 31;
/// Most bytes in the name of a server or channel: what the longest valid name
/// can have. The edge checks names; this keeps rows and outcomes small anyhow.
pub const NAME_BYTES_MAX: usize = 4 * crate::names::NAME_CHARS_MAX;
/// Most bytes in the name of a zone.
pub const ZONE_BYTES_MAX: usize = 255;

const HEAD_VERSION: u8 = 1;
const SERVER_VERSION: u8 = 1;
const CHANNEL_VERSION: u8 = 1;
const NODE_VERSION: u8 = 1;
const POINTER_VERSION: u8 = 1;
const LEVEL_VERSION: u8 = 1;

/// The feature level of a directory in which it was never raised.
pub const FIRST_LEVEL: u32 = 1;
/// The feature level that introduced grants and bans.
pub const RULES_LEVEL: u32 = 3;
/// The feature level that introduced [`CreateChannelAvoiding`].
pub const PLACEMENT_LEVEL: u32 = 4;
/// The last feature level whose programs open data without looking at its level.
pub const UNCHECKED_LEVEL_MAX: u32 = 3;

/// A server.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct Server {
    /// Its id.
    pub id: [u8; 16],
    /// Its name.
    pub name: String,
}

/// A channel.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct Channel {
    /// Its id.
    pub id: [u8; 16],
    /// The server that it belongs to.
    pub server: [u8; 16],
    /// Its name.
    pub name: String,
    /// Number of its Raft group, from 1.
    pub group: u64,
    /// Nodes that hold it at first, the preferred leader first.
    pub replicas: Vec<u64>,
    /// When, Unix milliseconds of the directory's clock.
    pub created_ms: u64,
}

/// A node, and what was given to it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Node {
    /// Its number.
    pub id: u64,
    /// What may fail together with it.
    pub zone: Option<String>,
    /// How many channels have it among their replicas.
    pub channels: u64,
    /// How many of those it should lead.
    pub preferred: u64,
}

/// Where the directory stands.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, Decode)]
struct Head {
    next_ordinal: u64,
    next_group: u64,
    clock_ms: u64,
    /// Replicas of a new channel, 0 before the first `SetNodes`.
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

/// The row of a node. Rows of nodes that are gone stay, with `member` false, so
/// that their counts are right if they return.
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
    /// Begins from the rows of the directory, also from none.
    ///
    /// # Errors
    /// When they cannot be read.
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
    /// When this replica's rows cannot be read. The machine and the overlay are
    /// then of no use any more.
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
        let applied = self
            .sessions
            .take(overlay, &batch, |rows, _, command: Command<'_>| {
                command.apply(&mut State { rows, head })
            })?;
        put(overlay, keys::head(), HEAD_VERSION, head);
        Ok(applied)
    }
}

/// A server by its id.
///
/// # Errors
/// When the rows cannot be read.
pub fn server(view: &dyn View, id: &[u8; 16]) -> Result<Option<Server>, MachineError> {
    Ok(numbered_server(view, id)?.map(|(_, server)| server))
}

/// A server by its id, with its ordinal.
///
/// # Errors
/// When the rows cannot be read.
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

/// At most `limit` servers in order of creation, each with its ordinal; `after`
/// an ordinal, or from the beginning.
///
/// # Errors
/// When the rows cannot be read.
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

/// A channel by its id.
///
/// # Errors
/// When the rows cannot be read.
pub fn channel(view: &dyn View, id: &[u8; 16]) -> Result<Option<Channel>, MachineError> {
    Ok(numbered_channel(view, id)?.map(|(_, channel)| channel))
}

/// A channel by its id, with its ordinal.
///
/// # Errors
/// When the rows cannot be read.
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

/// The channel whose messages a group holds.
///
/// # Errors
/// When the rows cannot be read.
pub fn channel_of_group(view: &dyn View, group: u64) -> Result<Option<Channel>, MachineError> {
    let place = get(view, &keys::group(group), POINTER_VERSION, "group")?;
    channel_at(view, place)
}

/// At most `limit` channels of a server in order of creation, each with its
/// ordinal; `after` an ordinal, or from the beginning. None of an unknown
/// server.
///
/// # Errors
/// When the rows cannot be read.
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

/// The nodes that belong to the cluster, in order of number.
///
/// # Errors
/// When the rows cannot be read.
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

/// Replicas that a new channel gets; 0 before the first `SetNodes`.
///
/// # Errors
/// When the rows cannot be read.
pub fn replication(view: &dyn View) -> Result<u32, MachineError> {
    let head: Option<Head> = get(view, &keys::head(), HEAD_VERSION, "directory head")?;
    Ok(head.unwrap_or_default().replication)
}

/// The feature level in force: commands of a higher one are not to be proposed.
///
/// # Errors
/// When the rows cannot be read.
pub fn level(view: &dyn View) -> Result<u32, MachineError> {
    let level = get(view, &keys::level(), LEVEL_VERSION, "feature level")?;
    Ok(level.unwrap_or(FIRST_LEVEL))
}

/// The number that the next channel's group gets.
///
/// # Errors
/// When the rows cannot be read.
pub fn next_group(view: &dyn View) -> Result<u64, MachineError> {
    let head: Option<Head> = get(view, &keys::head(), HEAD_VERSION, "directory head")?;
    Ok(head.unwrap_or_default().next_group)
}

/// The rows of all nodes that there ever were.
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
