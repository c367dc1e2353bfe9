//! The state machine of the directory: servers, channels and their replica placement, nodes, grants and bans,
//! members, settings, and deletions.
//!
//! Invariants:
//! - Ordinals and group numbers are assigned in log order and never reused. Among the servers, and among the
//!   channels of one visibility, a list sorted by ordinal is in order of creation.
//! - An id always refers to the same server or channel. Creating it again returns the existing record, until
//!   a rename or deletion releases the id's key (`generations.rs`).
//! - No lookup returns a deleted server or channel, or a channel of a deleted server.
//! - Each node's counts of replicas and preferred leaderships match the channels' voters, even after the
//!   node is removed.

pub mod agents;
pub mod ban_copies;
pub mod blocks;
pub mod deletion;
pub mod departures;
pub mod external_ids;
mod generations;
pub mod invites;
mod keys;
pub mod members;
pub mod moves;
mod ops;
mod placement;
pub mod planner;
pub mod quotas;
pub mod restore;
pub mod roster;
pub mod rules;
pub mod server_members;
pub mod settings;
pub mod subscriptions;
pub mod tasks;
#[cfg(test)]
mod tests;
pub mod undelivered;
pub mod user_deletions;
pub mod visibility;

use std::collections::BTreeMap;

use accord_types::{Order, Table};
use bincode::{Decode, Encode};
use bytes::Bytes;
use sha2::{Digest as _, Sha256};

use super::batch::Batch;
use super::cluster::NODES_MAX;
use super::session::Sessions;
use super::{Applied, MachineError, Overlay, View, codec};
use keys::ChannelKey;
use rules::Scope;

pub use generations::current;
pub use ops::*;
pub use placement::Avoided;
pub use rules::RuleRejection;

/// The maximum replication factor.
pub const REPLICATION_MAX: u32 = 31;
/// The maximum size of a server, channel or user name: the UTF-8 length of the longest valid name. The API
/// validates names; this second check keeps rows and responses small.
pub const NAME_BYTES_MAX: usize = 4 * crate::names::NAME_CHARS_MAX;
/// The maximum size of a user name from [`MEMBERS_LEVEL`] on.
pub const USERNAME_BYTES_MAX: usize = 4 * crate::names::SUBJECT_CHARS_MAX;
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
/// The level from which nodes check each other's disks.
pub const WITNESS_LEVEL: u32 = 2;
/// The feature level that introduced grants and bans.
pub const RULES_LEVEL: u32 = 3;
/// The feature level that introduced [`CreateChannelAvoiding`].
pub const PLACEMENT_LEVEL: u32 = 4;
/// The feature level that introduced changes to messages, channels and servers.
pub const CHANGES_LEVEL: u32 = 5;
/// The feature level that introduced the roster and replica moves.
pub const MEMBERSHIP_LEVEL: u32 = 6;
/// The feature level that introduced backups.
pub const BACKUP_LEVEL: u32 = 7;
/// The feature level that introduced private channels, members, read marks, display names and long user names.
pub const MEMBERS_LEVEL: u32 = 8;
/// The feature level that introduced channel state and signals.
pub const STATE_LEVEL: u32 = 9;
/// The feature level that introduced the log of [`departures`].
pub const DEPARTURES_LEVEL: u32 = 10;
/// The feature level that introduced checked appends, edits and trims, previews of retention, and [`ForgetNames`].
pub const CHECKED_LEVEL: u32 = 11;
/// The feature level from which sessions store results.
pub const RESULTS_LEVEL: u32 = 11;
/// The feature level that introduced [`MarkRead`].
pub const MARKS_LEVEL: u32 = 11;
/// The feature level that introduced quotas and usage.
pub const QUOTA_LEVEL: u32 = 11;
/// The feature level that introduced [`Replace`] and [`Undrain`].
pub const REPLACEMENT_LEVEL: u32 = 11;
/// The feature level that introduced leases, streamed replies and the agents of servers.
pub const WORK_LEVEL: u32 = 11;
/// The feature level that introduced durable subscriptions.
pub const SUBSCRIPTIONS_LEVEL: u32 = 11;
/// The feature level that introduced the members of servers, invitations, blocks, external ids and user deletions.
pub const PEOPLE_LEVEL: u32 = 11;
/// The feature level from which jobs and scheduled messages have a [`tasks::Fence`], and leases record their era.
pub const FENCES_LEVEL: u32 = 12;
/// The feature level that introduced a job's steps and releases, the keys of its waits, and the marks of its reply.
pub const STEPS_LEVEL: u32 = 12;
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
    /// The nodes with the initial replicas, starting with the first leader. See [`moves::placement`] for the
    /// current ones.
    pub replicas: Vec<u64>,
    /// The creation time, in Unix milliseconds by the directory's clock.
    pub created_ms: u64,
}

/// Identifies a server or a channel.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Encode, Decode)]
pub enum Object {
    Server([u8; 16]),
    /// A channel, given as the server id and the channel id.
    Channel([u8; 16], [u8; 16]),
}

impl Object {
    /// Returns the object of a scope, or `None` for the whole cluster.
    #[must_use]
    pub fn of(scope: Scope) -> Option<Object> {
        match scope {
            Scope::All => None,
            Scope::Server(server) => Some(Object::Server(server)),
            Scope::Channel(server, channel) => Some(Object::Channel(server, channel)),
        }
    }

    #[must_use]
    pub fn scope(self) -> Scope {
        match self {
            Object::Server(server) => Scope::Server(server),
            Object::Channel(server, channel) => Scope::Channel(server, channel),
        }
    }

    #[must_use]
    pub fn id(self) -> [u8; 16] {
        match self {
            Object::Server(id) | Object::Channel(_, id) => id,
        }
    }

    /// Returns the server itself, or the server that contains the channel.
    #[must_use]
    pub fn server(self) -> Object {
        match self {
            Object::Server(server) | Object::Channel(server, _) => Object::Server(server),
        }
    }
}

impl Channel {
    #[must_use]
    pub fn object(&self) -> Object {
        Object::Channel(self.server, self.id)
    }
}

/// The record of an object, with its ordinal.
enum Record {
    Server(u64, Server),
    Channel(ChannelKey, Channel),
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

/// A stored node. A removed node keeps its row, with `is_listed` false, so its counts are correct if it returns.
#[derive(Debug, Clone, Default, PartialEq, Eq, Encode, Decode)]
struct NodeRow {
    is_listed: bool,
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
                .apply_batch(overlay, &batch, |rows, _, command: &Command<'_>| {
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

/// Returns up to `limit` channels of a server with their ordinals, starting after the ordinal `after`. They are
/// sorted by visibility, and then in order of creation. The list is empty for an unknown server.
///
/// # Errors
/// If the rows cannot be read.
pub fn channels(
    view: &dyn View,
    server: &[u8; 16],
    after: Option<u64>,
    limit: usize,
) -> Result<Vec<(u64, Channel)>, MachineError> {
    match has_server(view, server)? {
        true => channel_rows(view, server, &keys::channels_after(server, after), limit),
        false => Ok(Vec::new()),
    }
}

/// Like [`channels`], but also returns the channels of a deleted server that are not purged yet.
fn channel_rows(
    view: &dyn View,
    server: &[u8; 16],
    range: &keys::KeyRange,
    limit: usize,
) -> Result<Vec<(u64, Channel)>, MachineError> {
    let parse = |key: &[u8]| keys::parse_channel(server, key);
    scan(view, range, limit, parse, CHANNEL_VERSION, "channel")
}

/// Returns the cluster's current members, sorted by id.
///
/// # Errors
/// If the rows cannot be read.
pub fn nodes(view: &dyn View) -> Result<Vec<Node>, MachineError> {
    let rows = node_rows(view)?.into_iter();
    let members = rows.filter(|(_, row)| row.is_listed).map(|(id, row)| Node {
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
        Some(place) if has_server(view, &place.server)? => {
            get(view, &keys::channel(&place), CHANNEL_VERSION, "channel")
        }
        Some(_) | None => Ok(None),
    }
}

fn has_server(view: &dyn View, id: &[u8; 16]) -> Result<bool, MachineError> {
    Ok(view.get(Table::State, &keys::server_id(id))?.is_some())
}

fn record(view: &dyn View, object: Object) -> Result<Option<Record>, MachineError> {
    Ok(match object {
        Object::Server(id) => {
            numbered_server(view, &id)?.map(|(ordinal, server)| Record::Server(ordinal, server))
        }
        Object::Channel(server, id) => numbered_channel(view, &id)?
            .filter(|(_, channel)| channel.server == server)
            .map(|(ordinal, channel)| Record::Channel(ChannelKey { server, ordinal }, channel)),
    })
}

/// Adds a channel to the counts of its replicas' nodes if `change` is 1, and removes it if `change` is -1.
fn count_replicas(
    rows: &mut Overlay<'_>,
    replicas: &[u64],
    change: i64,
) -> Result<(), MachineError> {
    for (position, id) in replicas.iter().enumerate() {
        let row: Option<NodeRow> = get(rows, &keys::node(*id), NODE_VERSION, "node")?;
        let mut row = row.ok_or(MachineError::Row("node"))?;
        row.channels = row.channels.saturating_add_signed(change);
        if position == 0 {
            row.preferred = row.preferred.saturating_add_signed(change);
        }
        put(rows, keys::node(*id), NODE_VERSION, &row);
    }
    Ok(())
}

/// Hashes an idempotency key or a request, for a row that must recognize it later.
fn fingerprint(value: &impl Encode) -> [u8; 16] {
    let hash: [u8; 32] = Sha256::digest(codec::encode(value)).into();
    *hash
        .first_chunk()
        .expect("a SHA-256 hash has at least 16 bytes")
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

fn scan<K, T: Decode<()>>(
    view: &dyn View,
    range: &keys::KeyRange,
    limit: usize,
    parse: impl Fn(&[u8]) -> Option<K>,
    version: u8,
    what: &'static str,
) -> Result<Vec<(K, T)>, MachineError> {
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
