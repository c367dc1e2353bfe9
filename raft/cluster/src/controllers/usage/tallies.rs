//! Stores each measured replica's [`Tally`] as a fact of this node, so that a restart reads no message again.
//!
//! A tally is a cache. One that is lost or outdated only costs work, so it is written without an fsync.

use accord_consensus::SnapshotRows;
use accord_machine::channel::History;
use accord_machine::channel::Tally;
use accord_storage::GroupId;
use accord_storage::Store;

use super::shares::Measured;
use crate::api::ReadError;
use crate::api::storage_error;
use crate::groups::Groups;
use crate::groups::stored;

/// The state of a measurement, from best to worst.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Progress {
    #[default]
    Current,
    /// Every message is measured, but some have changed since.
    Approximate,
    /// Some messages have never been measured.
    Partial,
}

/// Continues the measurement of a local replica without opening it.
pub(super) fn update(
    groups: &Groups,
    id: GroupId,
    budget_bytes: &mut u64,
) -> Result<(Measured, Progress), ReadError> {
    let (store, name) = (&groups.ctx.store, fact_name(id));
    let era = groups.witness.channel_era(id).to_string();
    let stored = store.fact(&name).map_err(storage_error)?;
    let stored = stored.and_then(|bytes| Tally::decode(&bytes, &era));
    let stored = stored.unwrap_or_default();
    let snapshot = stored::own_copy(store, id).map_err(storage_error)?;
    let applied = snapshot.applied().map_or(0, |applied| applied.index);
    let rows = SnapshotRows::new(snapshot);
    let history = History::new(&rows).map_err(storage_error)?;
    let mut tally = stored.clone();
    let is_current = tally.update(&history, budget_bytes);
    let progress = match is_current.map_err(storage_error)? {
        true => Progress::Current,
        false if tally.covers(&history) => Progress::Approximate,
        false => Progress::Partial,
    };
    if tally != stored {
        store.set_fact_unsynced(&name, tally.encode(&era));
    }
    let size = tally.size();
    Ok((
        Measured {
            size,
            applied,
            channels: 1,
        },
        progress,
    ))
}

/// Deletes the tally of a deleted channel.
///
/// # Errors
/// If the store cannot be read.
pub(crate) fn delete(store: &Store, id: GroupId) -> Result<(), ReadError> {
    let name = fact_name(id);
    if store.fact(&name).map_err(storage_error)?.is_some() {
        store.delete_fact_unsynced(&name);
    }
    Ok(())
}

fn fact_name(id: GroupId) -> String {
    format!("tally of group {}", id.0)
}
