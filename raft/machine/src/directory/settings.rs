//! The topic, data and retention policy of servers and channels.
//!
//! Invariants:
//! - An object without settings has no rows here.
//! - Each change of a policy increments the retention revision. The affected object is recorded for the last
//!   [`CHANGES_KEPT`] revisions.

use accord_types::Table;
use bincode::{Decode, Encode};

use super::keys::{self, ObjectRow};
use super::{Object, external_ids, get, put, scan, server_members};
use crate::{MachineError, Overlay, View};

/// The maximum length of a topic.
pub const TOPIC_CHARS_MAX: usize = 1_024;
/// The maximum size of an object's data. A list contains the data of every item.
pub const DATA_BYTES_MAX: usize = 16 << 10;
/// The length of the log of retention changes. A node that misses more changes rechecks all policies.
pub const CHANGES_KEPT: u64 = 1_024;
/// The number of idempotency keys that an object remembers. Updates are rare, and retried within seconds.
pub const REQUESTS_KEPT: usize = 32;

const VERSION: u8 = 1;

/// The limits on the messages that a channel keeps. The default keeps all messages.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Encode, Decode)]
pub struct Retention {
    pub max_age_ms: Option<u64>,
    pub max_messages: Option<u64>,
}

/// An object's topic and data.
#[derive(Debug, Clone, Default, PartialEq, Eq, Encode, Decode)]
pub struct Description {
    pub topic: Option<String>,
    /// A JSON object, which the state machine treats as text.
    pub data: Option<String>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Settings {
    pub description: Description,
    /// The object's own policy.
    pub retention: Option<Retention>,
    /// See [`effective_retention`].
    pub effective_retention: Option<Retention>,
    pub external_id: Option<String>,
    /// False for a channel.
    pub is_members_only: bool,
}

/// The fingerprints of an update's idempotency key and of its changes.
pub(super) type Request = ([u8; 16], [u8; 16]);

/// Returns an object's settings. They are empty for an unknown object.
///
/// # Errors
/// If the rows cannot be read.
pub fn of(view: &dyn View, object: Object) -> Result<Settings, MachineError> {
    let retention = retention(view, object)?;
    Ok(Settings {
        description: description(view, object)?,
        retention,
        effective_retention: inherit(view, object, retention)?,
        external_id: external_ids::of(view, object)?,
        is_members_only: object == object.server()
            && server_members::is_members_only(view, object.id())?,
    })
}

/// Returns the policy in force: the object's own, or else its server's. Returns `None` if messages are kept
/// forever.
///
/// # Errors
/// If the rows cannot be read.
pub fn effective_retention(
    view: &dyn View,
    object: Object,
) -> Result<Option<Retention>, MachineError> {
    inherit(view, object, retention(view, object)?)
}

/// Returns up to `limit` objects that have their own policy, in order, starting after `after`.
///
/// # Errors
/// If the rows cannot be read.
pub fn policies(
    view: &dyn View,
    after: Option<Object>,
    limit: usize,
) -> Result<Vec<(Object, Retention)>, MachineError> {
    let range = ObjectRow::Retention.after(after);
    scan(
        view,
        &range,
        limit,
        keys::parse_object,
        VERSION,
        "retention",
    )
}

/// Returns the revision of the last retention change, or 0 before the first.
///
/// # Errors
/// If the rows cannot be read.
pub fn retention_revision(view: &dyn View) -> Result<u64, MachineError> {
    let key = keys::retention_revision();
    Ok(get(view, &key, VERSION, "retention revision")?.unwrap_or(0))
}

/// Returns the object whose policy changed at `revision`, or `None` if the log does not have that revision.
///
/// # Errors
/// If the rows cannot be read.
pub fn retention_changed(view: &dyn View, revision: u64) -> Result<Option<Object>, MachineError> {
    let key = keys::retention_change(revision);
    get(view, &key, VERSION, "retention change")
}

pub(super) fn description(view: &dyn View, object: Object) -> Result<Description, MachineError> {
    let key = ObjectRow::Description.of(object);
    Ok(get(view, &key, VERSION, "description")?.unwrap_or_default())
}

pub(super) fn set_description(rows: &mut Overlay<'_>, object: Object, new: &Description) {
    let key = ObjectRow::Description.of(object);
    match *new == Description::default() {
        true => rows.delete(Table::State, key),
        false => put(rows, key, VERSION, new),
    }
}

pub(super) fn set_retention(
    rows: &mut Overlay<'_>,
    object: Object,
    new: Option<Retention>,
) -> Result<(), MachineError> {
    // A policy without limits only serves to override an inherited one, and a server inherits none.
    let new = new.filter(|new| *new != Retention::default() || object != object.server());
    if new == retention(rows, object)? {
        return Ok(());
    }
    let key = ObjectRow::Retention.of(object);
    match new {
        Some(new) => put(rows, key, VERSION, &new),
        None => rows.delete(Table::State, key),
    }
    let revision = retention_revision(rows)? + 1;
    put(rows, keys::retention_revision(), VERSION, &revision);
    put(rows, keys::retention_change(revision), VERSION, &object);
    if revision > CHANGES_KEPT {
        let expired = keys::retention_change(revision - CHANGES_KEPT);
        rows.delete(Table::State, expired);
    }
    Ok(())
}

/// Records a keyed update. If the key is already known, records nothing and returns the earlier request.
pub(super) fn remember(
    rows: &mut Overlay<'_>,
    object: Object,
    request: Request,
) -> Result<Option<Request>, MachineError> {
    let key = ObjectRow::Requests.of(object);
    let mut requests: Vec<Request> = get(rows, &key, VERSION, "update keys")?.unwrap_or_default();
    if let Some(earlier) = requests.iter().find(|(key, _)| *key == request.0) {
        return Ok(Some(*earlier));
    }
    requests.insert(0, request);
    requests.truncate(REQUESTS_KEPT);
    put(rows, key, VERSION, &requests);
    Ok(None)
}

/// Removes the settings of a deleted object.
pub(super) fn remove(rows: &mut Overlay<'_>, object: Object) {
    for row in [
        ObjectRow::Description,
        ObjectRow::Retention,
        ObjectRow::Requests,
        ObjectRow::MembersOnly,
        ObjectRow::ExternalId,
    ] {
        rows.delete(Table::State, row.of(object));
    }
}

fn retention(view: &dyn View, object: Object) -> Result<Option<Retention>, MachineError> {
    get(view, &ObjectRow::Retention.of(object), VERSION, "retention")
}

fn inherit(
    view: &dyn View,
    object: Object,
    own: Option<Retention>,
) -> Result<Option<Retention>, MachineError> {
    let policy = match (own, object) {
        (None, Object::Channel(..)) => retention(view, object.server())?,
        _ => own,
    };
    Ok(policy.filter(|policy| *policy != Retention::default()))
}
