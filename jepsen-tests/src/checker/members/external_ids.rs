//! P54: an external id names one server or channel, and that object has no other.

use std::collections::BTreeMap;
use std::slice;

use crate::checker::Property;
use crate::history::Nanos;
use crate::history::members::{Action, Entry, Outcome};

/// The responses so far. Entries must be checked in the order of their end.
#[derive(Default)]
pub(super) struct ExternalIds<'h> {
    /// By external id: the object, and the time of the first response that had it.
    objects: BTreeMap<&'h str, (&'h str, Nanos)>,
    /// By object.
    external_ids: BTreeMap<&'h str, &'h str>,
}

impl<'h> ExternalIds<'h> {
    pub(super) fn check(&mut self, entry: &'h Entry, add: &mut impl FnMut(Property, String)) {
        let (external_id, ids) = match (&entry.action, entry.outcome) {
            (Action::Create { external_id, id }, Outcome::Ok) => (external_id, slice::from_ref(id)),
            (Action::Find { external_id, ids }, Outcome::Ok) => (external_id, &ids[..]),
            _ => return,
        };
        for id in ids {
            let (known, _) = *self
                .objects
                .entry(external_id)
                .or_insert((id, entry.returned));
            let owner = *self.external_ids.entry(id).or_insert(external_id);
            if known != id {
                add(
                    Property::P54,
                    format!("{external_id} names {known} and {id}"),
                );
            } else if owner != external_id {
                add(
                    Property::P54,
                    format!("{id} has the ids {owner} and {external_id}"),
                );
            }
        }
        if let Some((known, since)) = self.objects.get(external_id.as_str())
            && ids.is_empty()
            && *since < entry.invoked
        {
            add(
                Property::P54,
                format!("{external_id} no longer names {known}"),
            );
        }
    }
}
