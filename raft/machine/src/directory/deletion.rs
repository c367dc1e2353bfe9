//! Deletes servers and channels (docs/adr/0039).
//!
//! One command hides the object, and with a server all its channels. A *purge* then removes the rows that
//! remain, a bounded number per command. Every node follows the log of [`Deletion`]s to stop and destroy its
//! replicas.
//!
//! Invariants:
//! - Tombstones and the log of deletions are kept forever, because a node may be down for any time.
//! - Once its purge has finished, every deleted channel is in the log exactly once.

use std::collections::BTreeSet;

use accord_types::{Order, Table};
use bincode::{Decode, Encode};

use super::keys::{self, KeyRange, Leftover, ObjectRow};
use super::members::{self, Relation};
use super::moves::Placement;
use super::quotas::{self, Quota};
use super::rules::{self, Change, List, Scope};
use super::{
    CHANNEL_VERSION, Channel, Object, Record, channel_of_group, channel_rows, generations, get,
    moves, next_group, put, scan, settings, subscriptions,
};
use crate::{MachineError, Overlay, Row, View, codec};

/// The maximum number of channels, rules and settings that one command removes.
pub const PURGE_ROWS_MAX: usize = 256;
/// The number of channels per read of a server that is not purged yet.
const PAGE_CHANNELS: usize = 1_024;

const VERSION: u8 = 1;

/// An entry in the log of deletions.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, Decode)]
pub enum Deletion {
    /// A server was deleted. Its channels follow as the purge reaches them.
    Server([u8; 16]),
    /// The channel with this group number was deleted.
    Group(u64),
}

/// A summary of the replicas of one or more deleted channels.
#[derive(Debug, Clone, Default, PartialEq, Eq, Encode, Decode)]
pub struct Holders {
    /// The nodes with a replica of any of the channels.
    pub nodes: BTreeSet<u64>,
    /// The lowest replica count among the channels, or `None` if there are no channels.
    pub replicas_min: Option<usize>,
}

impl Holders {
    fn add(&mut self, replicas: impl IntoIterator<Item = u64>, count: Option<usize>) {
        self.nodes.extend(replicas);
        self.replicas_min = self.replicas_min.into_iter().chain(count).min();
    }

    fn add_channel(&mut self, placement: &Placement) {
        self.add(placement.holders(), Some(placement.voters_min()));
    }
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Encode, Decode)]
pub(super) struct Tombstone {
    /// The fingerprint of the deletion's idempotency key.
    pub(super) key: Option<[u8; 16]>,
    /// Covers the channels that are purged so far.
    holders: Holders,
}

/// Whether the object or its server was deleted. Returns false for an object that never existed.
///
/// # Errors
/// If the rows cannot be read.
pub fn is_deleted(view: &dyn View, object: Object) -> Result<bool, MachineError> {
    Ok(tombstone(view, object)?.is_some() || tombstone(view, object.server())?.is_some())
}

/// Whether a group belongs to a deleted channel. Returns false for a group that does not exist yet.
///
/// # Errors
/// If the rows cannot be read.
pub fn is_group_deleted(view: &dyn View, group: u64) -> Result<bool, MachineError> {
    // Read the counter before the record, so that a concurrent creation does not look like a deletion.
    Ok(count(view)? > 0
        && (1..next_group(view)?).contains(&group)
        && channel_of_group(view, group)?.is_none())
}

/// Returns the length of the log of deletions.
///
/// # Errors
/// If the rows cannot be read.
pub fn count(view: &dyn View) -> Result<u64, MachineError> {
    Ok(get(view, &keys::deletions(), VERSION, "deletion count")?.unwrap_or(0))
}

/// Returns the deletion with this number, from 1 to [`count`].
///
/// # Errors
/// If the rows cannot be read.
pub fn at(view: &dyn View, number: u64) -> Result<Deletion, MachineError> {
    let found = get(view, &keys::deletion(number), VERSION, "deletion")?;
    found.ok_or(MachineError::Row("deletion"))
}

/// Returns an object whose purge has not finished, if there is one.
///
/// # Errors
/// If the rows cannot be read.
pub fn unpurged(view: &dyn View) -> Result<Option<Object>, MachineError> {
    let range = ObjectRow::Purge.after(None);
    let rows: Vec<(_, Vec<u8>)> = scan(view, &range, 1, keys::parse_object, VERSION, "purge")?;
    Ok(rows.first().map(|(object, _)| *object))
}

/// Summarizes the replicas of a deleted channel, or of all channels of a deleted server. Reads every channel
/// that is not purged yet.
///
/// # Errors
/// If the rows cannot be read, or the object has no tombstone.
pub fn holders(view: &dyn View, object: Object) -> Result<Holders, MachineError> {
    let mut holders = Holders::default();
    if let Object::Server(server) = object {
        let mut after = None;
        loop {
            let range = keys::channels_after(&server, after);
            let page = channel_rows(view, &server, &range, PAGE_CHANNELS)?;
            let Some((last, _)) = page.last() else {
                break;
            };
            after = Some(*last);
            for (_, channel) in &page {
                holders.add_channel(&moves::placement(view, channel)?);
            }
        }
    }
    // Read the tombstone last, because a concurrent purge moves channels into it.
    let purged = tombstone(view, object)?.ok_or(MachineError::Row("tombstone"))?;
    holders.add(purged.holders.nodes, purged.holders.replicas_min);
    Ok(holders)
}

/// Whether this very object was deleted, and not only its server.
///
/// # Errors
/// If the rows cannot be read.
pub fn has_tombstone(view: &dyn View, object: Object) -> Result<bool, MachineError> {
    Ok(tombstone(view, object)?.is_some())
}

pub(super) fn tombstone(
    view: &dyn View,
    object: Object,
) -> Result<Option<Tombstone>, MachineError> {
    get(view, &ObjectRow::Tombstone.of(object), VERSION, "tombstone")
}

/// Hides an object, and takes the first step of its purge.
pub(super) fn delete(
    rows: &mut Overlay<'_>,
    object: Object,
    record: Record,
    key: Option<[u8; 16]>,
    now_ms: u64,
) -> Result<(), MachineError> {
    let mut holders = Holders::default();
    match record {
        Record::Server(ordinal, server) => {
            rows.delete(Table::State, keys::server(ordinal));
            rows.delete(Table::State, keys::server_id(&server.id));
            log(rows, Deletion::Server(server.id))?;
            quotas::set(rows, server.id, Quota::default())?;
            super::agents::remove_all(rows, server.id)?;
            subscriptions::remove_all(rows, server.id)?;
        }
        Record::Channel(place, channel) => {
            remove_channel(rows, keys::channel(&place), &channel, &mut holders, now_ms)?;
        }
    }
    settings::remove(rows, object);
    generations::remove(rows, object)?;
    purge_after(rows, object, Tombstone { key, holders }, &[], now_ms).map(drop)
}

/// Takes the next step of an object's purge, if that has not finished.
pub(super) fn purge(
    rows: &mut Overlay<'_>,
    object: Object,
    now_ms: u64,
) -> Result<(), MachineError> {
    let key = ObjectRow::Purge.of(object);
    let Some(after) = get::<Vec<u8>>(rows, &key, VERSION, "purge")? else {
        return Ok(());
    };
    let tombstone = tombstone(rows, object)?.ok_or(MachineError::Row("tombstone"))?;
    if purge_after(rows, object, tombstone, &after, now_ms)? {
        rows.delete(Table::State, key);
    }
    Ok(())
}

/// Removes up to [`PURGE_ROWS_MAX`] rows after the key `after`, and returns whether the purge has finished.
/// The cursor keeps each step from scanning over the keys that earlier steps deleted.
fn purge_after(
    rows: &mut Overlay<'_>,
    object: Object,
    mut tombstone: Tombstone,
    after: &[u8],
    now_ms: u64,
) -> Result<bool, MachineError> {
    let mut found = Vec::new();
    for prefix in keys::leftovers(object) {
        let range = KeyRange::with_prefix(prefix, Some(after));
        let (from, to) = range.bounds();
        let limit = PURGE_ROWS_MAX - found.len();
        found.extend(rows.scan(Table::State, from, to, Order::Ascending, limit)?);
    }
    let is_done = found.len() < PURGE_ROWS_MAX;
    if let Some((last, _)) = found.last().filter(|_| !is_done) {
        put(rows, ObjectRow::Purge.of(object), VERSION, last);
    }
    for row in found {
        remove_leftover(rows, row, &mut tombstone.holders, now_ms)?;
    }
    put(rows, ObjectRow::Tombstone.of(object), VERSION, &tombstone);
    Ok(is_done)
}

fn remove_leftover(
    rows: &mut Overlay<'_>,
    (key, value): Row,
    holders: &mut Holders,
    now_ms: u64,
) -> Result<(), MachineError> {
    match keys::parse_leftover(&key).ok_or(MachineError::Row("rule list"))? {
        Leftover::Channel => {
            let channel = codec::decode_record(CHANNEL_VERSION, &value);
            let channel = channel.map_err(|_| MachineError::Row("channel"))?;
            remove_channel(rows, key, &channel, holders, now_ms)?;
        }
        Leftover::Rule(_, Scope::Channel(server, channel), user)
            if members::relation(rows, user, (server, channel))?.is_some() =>
        {
            members::update(rows, user, (server, channel), |_| Relation::default())?
                .map_err(|_| MachineError::Row("relation"))?;
        }
        Leftover::Rule(list, scope, user) => {
            let change = match list {
                // The relation went with an earlier row of this step.
                List::Members => return Ok(()),
                List::Grants => Change::Grant(0),
                List::Bans => Change::Ban(false),
            };
            // Only a damaged row can exceed a limit after a removal.
            rules::change(rows, user, scope, change)?.map_err(|_| MachineError::Row("rules"))?;
        }
        Leftover::Other => rows.delete(Table::State, key),
    }
    Ok(())
}

fn remove_channel(
    rows: &mut Overlay<'_>,
    key: Vec<u8>,
    channel: &Channel,
    holders: &mut Holders,
    now_ms: u64,
) -> Result<(), MachineError> {
    subscriptions::record_deletion(rows, channel, now_ms)?;
    rows.delete(Table::State, key);
    rows.delete(Table::State, keys::channel_id(&channel.id));
    rows.delete(Table::State, keys::group(channel.group));
    holders.add_channel(&moves::remove(rows, channel)?);
    log(rows, Deletion::Group(channel.group))
}

fn log(rows: &mut Overlay<'_>, deletion: Deletion) -> Result<(), MachineError> {
    let number = count(rows)? + 1;
    put(rows, keys::deletions(), VERSION, &number);
    put(rows, keys::deletion(number), VERSION, &deletion);
    Ok(())
}
