//! The quotas of servers (docs/adr/0047). The directory stores only the limits, and no usage.
//!
//! Invariants:
//! - A server without limits has no row.
//! - Each change of a quota increments the revision. The server is recorded for the last `CHANGES_KEPT` revisions.

use accord_types::Table;
use bincode::{Decode, Encode};

use super::keys::{self, ObjectRow};
use super::{Object, get, put, scan};
use crate::{MachineError, Overlay, View};

/// The length of the log of changes. A node that misses more changes reads all quotas again.
const CHANGES_KEPT: u64 = 1_024;
const VERSION: u8 = 1;

/// The limits of one server. The default limits nothing.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Encode, Decode)]
pub struct Quota {
    pub stored_bytes: Option<u64>,
    pub channels: Option<u64>,
    pub write_bytes_per_second: Option<u64>,
}

/// Returns a server's quota, which is the default for an unknown server.
///
/// # Errors
/// If the rows cannot be read.
pub fn of(view: &dyn View, server: [u8; 16]) -> Result<Quota, MachineError> {
    let key = ObjectRow::Quota.of(Object::Server(server));
    Ok(get(view, &key, VERSION, "quota")?.unwrap_or_default())
}

/// Lists all servers that have a quota.
///
/// # Errors
/// If the rows cannot be read.
pub fn servers(view: &dyn View) -> Result<Vec<[u8; 16]>, MachineError> {
    let (range, parse) = (ObjectRow::Quota.after(None), keys::parse_object);
    let rows: Vec<(Object, Quota)> = scan(view, &range, usize::MAX, parse, VERSION, "quota")?;
    Ok(rows.into_iter().map(|(server, _)| server.id()).collect())
}

/// Returns the number of quota changes so far.
///
/// # Errors
/// If the rows cannot be read.
pub fn revision(view: &dyn View) -> Result<u64, MachineError> {
    Ok(get(view, &keys::quota_revision(), VERSION, "quota revision")?.unwrap_or(0))
}

/// Returns the server whose quota changed in `revision`, or `None` if the log no longer has that change.
///
/// # Errors
/// If the rows cannot be read.
pub fn changed(view: &dyn View, revision: u64) -> Result<Option<[u8; 16]>, MachineError> {
    let key = keys::quota_change(revision % CHANGES_KEPT);
    let found: Option<(u64, [u8; 16])> = get(view, &key, VERSION, "quota change")?;
    Ok(found.filter(|it| it.0 == revision).map(|it| it.1))
}

pub(super) fn set(
    rows: &mut Overlay<'_>,
    server: [u8; 16],
    new: Quota,
) -> Result<(), MachineError> {
    if new == of(rows, server)? {
        return Ok(());
    }
    let key = ObjectRow::Quota.of(Object::Server(server));
    match new == Quota::default() {
        true => rows.delete(Table::State, key),
        false => put(rows, key, VERSION, &new),
    }
    let revision = revision(rows)? + 1;
    put(rows, keys::quota_revision(), VERSION, &revision);
    let slot = keys::quota_change(revision % CHANGES_KEPT);
    put(rows, slot, VERSION, &(revision, server));
    Ok(())
}
