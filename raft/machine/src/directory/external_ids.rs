//! The ids that applications give to their servers and channels (docs/adr/0055).
//!
//! An object's id is derived from its external id, as from an idempotency key, so no index is needed. Only a deletion
//! releases it.

use super::keys::ObjectRow;
use super::{Object, get, put};
use crate::{MachineError, Overlay, View};

pub const EXTERNAL_ID_CHARS_MAX: usize = 255;

const VERSION: u8 = 1;

/// # Errors
/// If the rows cannot be read.
pub fn of(view: &dyn View, object: Object) -> Result<Option<String>, MachineError> {
    get(
        view,
        &ObjectRow::ExternalId.of(object),
        VERSION,
        "external id",
    )
}

pub(super) fn fits(id: Option<&str>) -> bool {
    id.is_none_or(|id| id.len() <= 4 * EXTERNAL_ID_CHARS_MAX)
}

pub(super) fn set(rows: &mut Overlay<'_>, object: Object, id: Option<&str>) {
    if let Some(id) = id {
        put(rows, ObjectRow::ExternalId.of(object), VERSION, &id);
    }
}
