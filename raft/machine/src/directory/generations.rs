//! Lets an idempotency key create a new object after its previous object was renamed or deleted.
//!
//! Released clients derive the key of a creation from the name, and [`keyed_id`] derives the id from the key.
//! Without generations, a deleted `general` could never be created again. A creation always carries the key's
//! first id, and the state machine maps that to the id of the key's current generation.
//!
//! Invariant: a key's generation only rises, so no id is used twice.

use accord_types::Table;

use super::keys::ObjectRow;
use super::{Object, get, put};
use crate::{MachineError, Overlay, View, keyed_id};

const VERSION: u8 = 1;

/// Returns the object that a creation with the id of `first` creates or finds.
///
/// # Errors
/// If the rows cannot be read.
pub fn current(view: &dyn View, first: Object) -> Result<Object, MachineError> {
    Ok(in_generation(first, generation(view, first)?))
}

pub(super) fn record_creation(rows: &mut Overlay<'_>, first: Object, created: Object) {
    if created != first {
        put(rows, ObjectRow::FirstId.of(created), VERSION, &first.id());
    }
}

/// Releases the key that created `object`, unless an earlier rename has released it.
pub(super) fn release(rows: &mut Overlay<'_>, object: Object) -> Result<(), MachineError> {
    let key = ObjectRow::FirstId.of(object);
    let first_id = get(rows, &key, VERSION, "first id")?;
    let first = first_id.map_or(object, |id| with_id(object, id));
    let generation = generation(rows, first)?;
    if in_generation(first, generation) == object {
        let next = generation + 1;
        put(rows, ObjectRow::Generation.of(first), VERSION, &next);
    }
    Ok(())
}

/// Releases the key of a deleted object, and removes the object's own row.
pub(super) fn remove(rows: &mut Overlay<'_>, object: Object) -> Result<(), MachineError> {
    release(rows, object)?;
    rows.delete(Table::State, ObjectRow::FirstId.of(object));
    Ok(())
}

fn generation(view: &dyn View, first: Object) -> Result<u64, MachineError> {
    let key = ObjectRow::Generation.of(first);
    Ok(get(view, &key, VERSION, "key generation")?.unwrap_or(0))
}

fn in_generation(first: Object, generation: u64) -> Object {
    if generation == 0 {
        return first;
    }
    let id = keyed_id::of_generation(first.id(), generation);
    with_id(first, id.into_bytes())
}

fn with_id(object: Object, id: [u8; 16]) -> Object {
    match object {
        Object::Server(_) => Object::Server(id),
        Object::Channel(server, _) => Object::Channel(server, id),
    }
}
