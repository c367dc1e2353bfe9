//! Reads the stored rows of a local replica without opening it (docs/adr/0061).
//!
//! A replica that is recovering, arriving, released or deleted looks like an earlier state of its channel, or like an
//! empty one. Any other is *whole*. Only the rows of a whole replica may stand for the channel.

use accord_machine::channel;
use accord_machine::directory::deletion;
use accord_machine::directory::moves;
use accord_storage as storage;
use accord_storage::GroupId;
use accord_storage::Snapshot;
use accord_storage::Store;

use crate::api::ReadError;
use crate::api::storage_error;
use crate::context::Context;
use crate::health::recovery::Recovery;

/// Returns a snapshot of a replica that is or was placed on this node, or `None` unless it is whole.
pub(super) fn whole(
    ctx: &Context,
    recovery: &Recovery,
    id: GroupId,
) -> Result<Option<Snapshot>, ReadError> {
    let (snapshot, is_whole) = checked(ctx, recovery, id, || ctx.store.snapshot(id));
    let snapshot = snapshot.map_err(storage_error)?;
    Ok(is_whole?.then_some(snapshot))
}

/// Returns the result of `read`, and whether the replica was whole meanwhile. A recovery ends after its last write, so
/// it is checked first. A placement ends before the rows are deleted, so it is checked last.
pub(super) fn checked<T>(
    ctx: &Context,
    recovery: &Recovery,
    id: GroupId,
    read: impl FnOnce() -> T,
) -> (T, Result<bool, ReadError>) {
    let status = recovery.status_on_disk(id);
    let found = read();
    let is_whole = is_placed(ctx, id).map(|is_placed| is_placed && !status.lacks_state());
    (found, is_whole)
}

/// Returns a snapshot in any status, for work on this node's own copy: erasing it, measuring it, or setting a timer.
///
/// # Errors
/// If the store cannot be read.
pub fn own_copy(store: &Store, id: GroupId) -> Result<Snapshot, storage::Error> {
    store.snapshot(id)
}

/// Returns a head that the channel has reached. That holds in any status, but the head may be empty.
///
/// # Errors
/// If the row cannot be read.
pub fn least_head(store: &Store, id: GroupId) -> Result<channel::Head, ReadError> {
    let row = store.state_row(id, &channel::head_key());
    channel::decode_head(row.map_err(storage_error)?.as_deref()).map_err(storage_error)
}

/// Whether the channel exists, and no move has left this node outside its voters.
fn is_placed(ctx: &Context, id: GroupId) -> Result<bool, ReadError> {
    let rows = ctx.directory_rows();
    let is_deleted = deletion::is_group_deleted(&rows, id.0).map_err(storage_error)?;
    let moved = moves::changed_placement(&rows, id.0).map_err(storage_error)?;
    Ok(!is_deleted && moved.is_none_or(|it| it.voters.contains(&ctx.node())))
}
