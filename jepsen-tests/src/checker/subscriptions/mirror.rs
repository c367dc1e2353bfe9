//! The copy that a subscription's workers keep, by the rules of docs/build/subscriptions.md.

use std::collections::{BTreeMap, BTreeSet};

use crate::checker::View;
use crate::history::changes::{Change, Pos};
use crate::history::subscriptions::{
    Batch, Content, Snapshot, StateFrame, Subscription, Versioned, Write, WriteKind,
};

#[derive(Debug, Clone, Default)]
pub struct Mirror {
    cluster_era: String,
    channels: BTreeMap<String, Channel>,
}

#[derive(Debug, Clone, Default)]
struct Channel {
    era: String,
    /// The `after` of the first applied batch, and the highest `pos` of all.
    after: Pos,
    pos: Pos,
    is_created: bool,
    is_deleted: bool,
    view: View,
    state: BTreeMap<String, Versioned>,
    /// The `updated` of the last snapshot of the state.
    state_updated: Pos,
}

impl Mirror {
    pub fn apply(&mut self, batch: &Batch) {
        if self.cluster_era != batch.cluster_era {
            self.cluster_era.clone_from(&batch.cluster_era);
            self.channels.clear();
        }
        let channel = self.channels.entry(batch.channel.clone()).or_default();
        if batch.is_deletion() {
            channel.is_deleted = true;
            return;
        }
        if channel.is_deleted {
            return;
        }
        if channel.era != batch.era {
            *channel = Channel {
                era: batch.era.clone(),
                after: batch.after,
                ..Channel::default()
            };
        }
        channel.apply(batch);
    }

    /// Returns the writes that the subscription must deliver, and that the mirror lacks.
    pub fn missing<'w>(&self, subscription: &Subscription, writes: &'w [Write]) -> Vec<&'w Write> {
        let deletions = writes
            .iter()
            .filter(|it| it.kind == WriteKind::DeleteChannel);
        let deleted: BTreeSet<_> = deletions.map(|it| &it.channel).collect();
        let empty = Channel::default();
        let is_missing = |write: &&Write| {
            let channel = self.channels.get(&write.channel).unwrap_or(&empty);
            let is_new = write.invoked > subscription.returned;
            match write.kind {
                WriteKind::DeleteChannel => is_new && !channel.is_deleted,
                _ if deleted.contains(&write.channel) => false,
                WriteKind::CreateChannel => is_new && !channel.is_created,
                WriteKind::At(pos) | WriteKind::Delete { pos, .. } => {
                    let has_it = channel.after < pos && pos <= channel.pos;
                    (is_new || subscription.is_from_start) && !has_it
                }
            }
        };
        writes.iter().filter(is_missing).collect()
    }

    /// Describes the first difference in each channel. A mirror from `"now"` needs no older messages, and no state.
    pub fn differences(&self, subscription: &Subscription, fresh: &[Snapshot]) -> Vec<String> {
        let is_in_scope = |it: &&Snapshot| subscription.server.iter().all(|id| *id == it.server);
        let fresh = fresh.iter().filter(is_in_scope);
        let fresh: BTreeMap<_, _> = fresh.map(|it| (&it.channel, it)).collect();
        let mut found = Vec::new();
        for (id, channel) in &self.channels {
            if channel.is_deleted == fresh.contains_key(id) {
                found.push(match channel.is_deleted {
                    true => format!("the deletion of channel {id}, which exists"),
                    false => format!("channel {id}, which does not exist"),
                });
            }
        }
        let empty = Channel::default();
        for (id, snapshot) in fresh {
            let channel = self.channels.get(id).unwrap_or(&empty);
            let difference = channel.difference(snapshot, subscription.is_from_start);
            found.extend(difference.map(|what| format!("in channel {id} {what}")));
        }
        found
    }
}

impl Channel {
    fn apply(&mut self, batch: &Batch) {
        if batch.pos < self.pos {
            return;
        }
        for event in &batch.events {
            let new = event.pos.filter(|pos| *pos > self.pos);
            match (&event.content, new) {
                (Content::ChannelCreated, _) => self.is_created = true,
                (
                    &Content::Gap {
                        oldest: Some(oldest),
                    },
                    _,
                ) => {
                    self.view.apply(self.pos, &Change::Trimmed { oldest });
                }
                (Content::State(frame), _) if frame.snapshot => {
                    self.state.clear();
                    self.state_updated = frame.updated;
                    self.update_state(frame, frame.updated);
                }
                (Content::State(frame), Some(pos)) if pos > self.state_updated => {
                    self.update_state(frame, pos);
                }
                (Content::Change(change), Some(pos)) => self.view.apply(pos, change),
                _ => {}
            }
        }
        self.pos = batch.pos;
    }

    fn update_state(&mut self, frame: &StateFrame, pos: Pos) {
        for (key, value) in &frame.set {
            let (value, version) = (value.clone(), *frame.versions.get(key).unwrap_or(&pos));
            self.state.insert(key.clone(), Versioned { value, version });
        }
        for key in &frame.deleted {
            self.state.remove(key);
        }
    }

    fn difference(&self, fresh: &Snapshot, is_whole: bool) -> Option<String> {
        let first = match is_whole {
            true => 0,
            false => *self.view.messages.keys().next()?,
        };
        let mut held = self.view.messages.values();
        let mut read = fresh.messages.iter().filter(|it| it.seq >= first);
        let pairs = std::iter::repeat_with(|| (held.next(), read.next()));
        let mut pairs = pairs.take_while(|pair| *pair != (None, None));
        if let Some((held, read)) = pairs.find(|(held, read)| held != read) {
            return Some(format!("{held:?}, but a read returns {read:?}"));
        }
        let keys = self.state.keys().chain(fresh.state.keys());
        let mut values = keys.map(|key| (key, self.state.get(key), fresh.state.get(key)));
        let (key, held, read) = values.find(|(_, held, read)| is_whole && held != read)?;
        Some(format!("{held:?} for {key}, but a read returns {read:?}"))
    }
}
