//! Durable subscriptions, and the deletions of channels that they have not delivered (docs/adr/0054).
//!
//! Invariant: a deletion has rows only for subscriptions that exist, or for those of a server that is being purged.

use accord_types::{Order, Table};
use bincode::{Decode, Encode};

use super::keys::{self, KeyRange};
use super::rules::Scope;
use super::visibility::{self, Visibility};
use super::{Channel, get, put, scan, undelivered};
use crate::{MachineError, Overlay, View};

/// The maximum number of subscriptions of one server, and of the cluster. It bounds the cursors in a channel.
pub const SUBSCRIPTIONS_MAX: u8 = 16;
/// The number of undelivered deletions that one command removes with their subscription.
const REMOVED_ROWS_MAX: usize = 4_096;
pub(super) const VERSION: u8 = 1;

/// Random bytes that clients never see. A subscription that reuses a name has another id.
pub type SubscriptionId = [u8; 16];

/// The parts of the directory that deliveries depend on: the [`revision`], the number of deletions, the
/// revision of the undelivered ones, and the next group. Each only rises.
pub type Version = [u64; 4];

/// The types of event that a subscription can select. The position of a variant is its bit in [`EventTypes`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum EventType {
    Message,
    Edited,
    Deleted,
    Reaction,
    Appended,
    Trimmed,
    State,
    ChannelCreated,
    ChannelDeleted,
    Gap,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, Decode)]
pub struct EventTypes(u32);

/// The settings that can change after a subscription's creation.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct Selection {
    pub types: EventTypes,
    pub has_direct: bool,
    pub endpoint: Option<String>,
}

#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct Subscription {
    pub id: SubscriptionId,
    /// `None` for the whole cluster.
    pub server: Option<[u8; 16]>,
    pub name: String,
    /// The key of its cursor in each channel. A later subscription may reuse it.
    pub slot: u8,
    /// The [`revision`] of its last change.
    pub revision: u64,
    /// Unix milliseconds by the proposer's clock. The directory's clock never goes back, so it may be far ahead.
    pub created_ms: u64,
    /// The group of the first channel created after it.
    pub first_group: u64,
    pub has_history: bool,
    pub selection: Selection,
}

/// A deleted channel that a subscription has not reported.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, Decode)]
pub struct DeletedChannel {
    pub subscription: SubscriptionId,
    pub server: [u8; 16],
    pub channel: [u8; 16],
    pub group: u64,
    pub deleted_ms: u64,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, Decode)]
pub enum AcknowledgeRejection {
    Expired,
}

impl EventTypes {
    /// Includes the types that later versions add.
    pub const ALL: EventTypes = EventTypes(u32::MAX);

    #[must_use]
    pub fn has(self, wanted: EventType) -> bool {
        self.0 >> wanted as u32 & 1 == 1
    }
}

impl FromIterator<EventType> for EventTypes {
    fn from_iter<I: IntoIterator<Item = EventType>>(types: I) -> EventTypes {
        EventTypes(types.into_iter().fold(0, |bits, it| bits | 1 << it as u32))
    }
}

impl Subscription {
    #[must_use]
    pub fn scope(&self) -> Scope {
        scope_of(self.server)
    }

    #[must_use]
    pub fn wants(&self, wanted: EventType) -> bool {
        self.selection.types.has(wanted)
    }

    /// Whether it includes the channels of its scope that have this visibility.
    #[must_use]
    pub fn covers(&self, visibility: Visibility) -> bool {
        self.selection.has_direct || visibility != Visibility::Direct
    }
}

/// Returns a number that rises with each change to a subscription. It is 0 before the first.
///
/// # Errors
/// If the rows cannot be read.
pub fn revision(view: &dyn View) -> Result<u64, MachineError> {
    Ok(get(view, &keys::subscription_revision(), VERSION, "revision")?.unwrap_or(0))
}

/// # Errors
/// If the rows cannot be read.
pub fn version(view: &dyn View) -> Result<Version, MachineError> {
    Ok([
        revision(view)?,
        super::deletion::count(view)?,
        undelivered::revision(view)?,
        super::next_group(view)?,
    ])
}

/// Lists the subscriptions of a server or of the cluster, by name.
///
/// # Errors
/// If the rows cannot be read.
pub fn list(view: &dyn View, server: Option<[u8; 16]>) -> Result<Vec<Subscription>, MachineError> {
    let key = keys::subscriptions(scope_of(server));
    Ok(get(view, &key, VERSION, "subscriptions")?.unwrap_or_default())
}

/// Lists the subscriptions of all scopes.
///
/// # Errors
/// If the rows cannot be read.
pub fn all(view: &dyn View) -> Result<Vec<Subscription>, MachineError> {
    let range = keys::all_subscriptions();
    let rows: Vec<((), Vec<Subscription>)> = scan(
        view,
        &range,
        usize::MAX,
        |_| Some(()),
        VERSION,
        "subscriptions",
    )?;
    Ok(rows.into_iter().flat_map(|((), it)| it).collect())
}

/// # Errors
/// If the rows cannot be read.
pub fn deleted_channel(
    view: &dyn View,
    subscription: &Subscription,
    group: u64,
) -> Result<Option<DeletedChannel>, MachineError> {
    let key = keys::undelivered(subscription.scope(), &subscription.id, Some(group));
    get(view, &key, VERSION, "deleted channel")
}

/// Replaces the subscriptions of a scope, and raises the revision.
pub(super) fn store(
    rows: &mut Overlay<'_>,
    server: Option<[u8; 16]>,
    subscriptions: &[Subscription],
) -> Result<(), MachineError> {
    let key = keys::subscriptions(scope_of(server));
    match subscriptions {
        [] => rows.delete(Table::State, key),
        _ => put(rows, key, VERSION, &subscriptions),
    }
    let next = revision(rows)? + 1;
    put(rows, keys::subscription_revision(), VERSION, &next);
    Ok(())
}

/// Removes the subscriptions of a deleted server. Its purge removes their deleted channels.
pub(super) fn remove_all(rows: &mut Overlay<'_>, server: [u8; 16]) -> Result<(), MachineError> {
    match list(rows, Some(server))?.is_empty() {
        true => Ok(()),
        false => store(rows, Some(server), &[]),
    }
}

/// Records a deletion for each subscription that reports it. Call it before the channel's rows are removed.
pub(super) fn record_deletion(
    rows: &mut Overlay<'_>,
    channel: &Channel,
    deleted_ms: u64,
) -> Result<(), MachineError> {
    let subscriptions = [list(rows, None)?, list(rows, Some(channel.server))?].concat();
    if subscriptions.is_empty() {
        return Ok(());
    }
    let visibility = visibility::of(rows, &channel.server, &channel.id)?;
    let visibility = visibility.ok_or(MachineError::Row("channel id"))?;
    for subscription in subscriptions {
        if subscription.covers(visibility) && subscription.wants(EventType::ChannelDeleted) {
            let deleted = DeletedChannel {
                subscription: subscription.id,
                server: channel.server,
                channel: channel.id,
                group: channel.group,
                deleted_ms,
            };
            let key =
                keys::undelivered(subscription.scope(), &subscription.id, Some(channel.group));
            undelivered::record_change(rows, Some(&key))?;
            put(rows, key, VERSION, &deleted);
        }
    }
    Ok(())
}

/// Removes one deleted channel of a subscription.
pub(super) fn acknowledge(rows: &mut Overlay<'_>, key: Vec<u8>) -> Result<(), MachineError> {
    undelivered::record_change(rows, Some(&key))?;
    rows.delete(Table::State, key);
    Ok(())
}

/// Removes a bounded number of a subscription's deleted channels. Returns whether none remains.
pub(super) fn remove_deleted_channels(
    rows: &mut Overlay<'_>,
    subscription: &Subscription,
) -> Result<bool, MachineError> {
    let prefix = keys::undelivered(subscription.scope(), &subscription.id, None);
    let range = KeyRange::with_prefix(prefix, None);
    let (from, to) = range.bounds();
    let found = rows.scan(Table::State, from, to, Order::Ascending, REMOVED_ROWS_MAX)?;
    let is_done = found.len() < REMOVED_ROWS_MAX;
    if !is_done {
        undelivered::record_change(rows, None)?;
    }
    for (key, _) in found {
        rows.delete(Table::State, key);
    }
    Ok(is_done)
}

pub(super) fn scope_of(server: Option<[u8; 16]>) -> Scope {
    server.map_or(Scope::All, Scope::Server)
}
