//! Follows the deleted channels that subscriptions have not reported, at a constant cost per change (docs/adr/0054).

use std::collections::BTreeMap;

use super::keys::{self, KeyRange};
use super::subscriptions::{self, DeletedChannel, VERSION};
use super::{get, put, scan};
use crate::{MachineError, Overlay, View};

/// The length of the change log. A [`Window`] that misses more changes reads all its rows again.
const CHANGES_KEPT: u64 = 4_096;
/// The size of the group's number, with which the key of a deleted channel ends.
const GROUP_BYTES: usize = 8;

/// A copy of a bounded number of each subscription's deleted channels.
#[derive(Debug, Default)]
pub struct Window {
    /// The revisions of the subscriptions and of their deleted channels at the last update.
    revisions: Option<(u64, u64)>,
    /// The subscriptions that have any, by the prefix of their keys.
    lists: BTreeMap<Vec<u8>, List>,
}

#[derive(Debug, Default)]
struct List {
    channels: BTreeMap<Vec<u8>, DeletedChannel>,
    /// Whether the directory may have further ones.
    has_more: bool,
}

/// Receives a channel that is in the window, or with `false` one that has left it.
type Listener<'a> = &'a mut dyn FnMut(&DeletedChannel, bool);

impl Window {
    /// Applies the changes since the last update, and keeps up to `limit` channels per subscription.
    ///
    /// # Errors
    /// If the rows cannot be read. The next update then repeats the work.
    pub fn update(
        &mut self,
        view: &dyn View,
        limit: usize,
        listener: Listener<'_>,
    ) -> Result<(), MachineError> {
        let current = (subscriptions::revision(view)?, revision(view)?);
        let known = self.revisions.take().filter(|it| it.0 == current.0);
        let changed = match known {
            Some((_, seen)) => changes(view, seen, current.1)?,
            None => None,
        };
        match changed {
            Some(keys) => {
                (keys.into_iter()).try_for_each(|key| self.apply(view, key, limit, listener))?
            }
            None => self.load(view, limit, listener)?,
        }
        self.revisions = Some(current);
        Ok(())
    }

    pub fn clear(&mut self, listener: Listener<'_>) {
        for list in std::mem::take(self).lists.into_values() {
            list.channels.values().for_each(|it| listener(it, false));
        }
    }

    /// Reads all lists. The cost does not depend on the subscriptions without any deleted channel.
    fn load(
        &mut self,
        view: &dyn View,
        limit: usize,
        listener: Listener<'_>,
    ) -> Result<(), MachineError> {
        let mut after = None;
        while let Some((key, _)) =
            read(view, &keys::all_undelivered(after.as_deref()), 1)?.pop_first()
        {
            after = Some([prefix(&key), &[u8::MAX; GROUP_BYTES]].concat());
            self.lists.entry(prefix(&key).to_vec()).or_default();
        }
        for (prefix, list) in &mut self.lists {
            list.load(view, prefix, limit, listener)?;
        }
        self.lists.retain(|_, list| !list.channels.is_empty());
        Ok(())
    }

    fn apply(
        &mut self,
        view: &dyn View,
        key: Vec<u8>,
        limit: usize,
        listener: Listener<'_>,
    ) -> Result<(), MachineError> {
        let prefix = prefix(&key).to_vec();
        let list = self.lists.entry(prefix.clone()).or_default();
        match get(view, &key, VERSION, "deleted channel")? {
            Some(channel) if list.channels.len() < limit => {
                listener(&channel, true);
                list.channels.insert(key, channel);
            }
            Some(_) => list.has_more = true,
            None => (list.channels.remove(&key).iter()).for_each(|it| listener(it, false)),
        }
        if list.has_more && list.channels.len() <= limit / 2 {
            list.load(view, &prefix, limit, listener)?;
        }
        if list.channels.is_empty() {
            self.lists.remove(&prefix);
        }
        Ok(())
    }
}

impl List {
    fn load(
        &mut self,
        view: &dyn View,
        prefix: &[u8],
        limit: usize,
        listener: Listener<'_>,
    ) -> Result<(), MachineError> {
        let first = read(view, &KeyRange::with_prefix(prefix.to_vec(), None), limit)?;
        let gone = self
            .channels
            .iter()
            .filter(|(key, _)| !first.contains_key(*key));
        gone.for_each(|(_, it)| listener(it, false));
        first.values().for_each(|it| listener(it, true));
        (self.has_more, self.channels) = (first.len() == limit, first);
        Ok(())
    }
}

/// Returns the revision of the last change to a deleted channel's row, or 0 before the first.
pub(super) fn revision(view: &dyn View) -> Result<u64, MachineError> {
    Ok(get(view, &keys::undelivered_revision(), VERSION, "revision")?.unwrap_or(0))
}

/// Records the change of one row, or with `None` of many.
pub(super) fn record_change(
    rows: &mut Overlay<'_>,
    key: Option<&[u8]>,
) -> Result<(), MachineError> {
    let revision = revision(rows)? + 1;
    put(rows, keys::undelivered_revision(), VERSION, &revision);
    if let Some(key) = key {
        let slot = keys::undelivered_change(revision % CHANGES_KEPT);
        put(rows, slot, VERSION, &(revision, key));
    }
    Ok(())
}

/// Returns the keys that have changed between two revisions, or `None` if the change log does not have them all.
fn changes(view: &dyn View, seen: u64, current: u64) -> Result<Option<Vec<Vec<u8>>>, MachineError> {
    let mut keys = Vec::new();
    for revision in seen + 1..=current {
        let slot = keys::undelivered_change(revision % CHANGES_KEPT);
        match get::<(u64, Vec<u8>)>(view, &slot, VERSION, "deleted channel change")? {
            Some((stored, key)) if stored == revision => keys.push(key),
            Some(_) | None => return Ok(None),
        }
    }
    Ok((seen <= current).then_some(keys))
}

fn read(
    view: &dyn View,
    range: &KeyRange,
    limit: usize,
) -> Result<BTreeMap<Vec<u8>, DeletedChannel>, MachineError> {
    let rows = scan(
        view,
        range,
        limit,
        |key| Some(key.to_vec()),
        VERSION,
        "deleted channel",
    )?;
    Ok(rows.into_iter().collect())
}

fn prefix(key: &[u8]) -> &[u8] {
    &key[..key.len().saturating_sub(GROUP_BYTES)]
}
