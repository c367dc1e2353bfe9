//! The copy of all channels that a subscription's workers share, by the rules of docs/build/subscriptions.md.

use std::collections::BTreeMap;

use accord_raft::EventBatch;
use accord_raft::machine::Pos;
use accord_raft::machine::Text;
use accord_raft::machine::channel::Change;
use accord_raft::machine::channel::ChangeKind;
use accord_raft::machine::channel::StateEntry;
use accord_raft::machine::channel::client::Client;

use super::history::ChannelCopy;
use super::history::Copies;

#[derive(Clone, Default)]
pub(super) struct Mirror {
    cluster_era: String,
    /// `None` once the channel is deleted.
    channels: BTreeMap<[u8; 16], Option<Channel>>,
}

#[derive(Clone, Default)]
struct Channel {
    era: String,
    pos: Pos,
    acknowledged: Pos,
    copy: ChannelCopy,
    /// The position of the last snapshot of the state.
    snapshot_pos: Pos,
}

/// The acknowledged position of each channel, with its era.
pub(super) type Acknowledged = BTreeMap<[u8; 16], (String, Pos)>;

impl Mirror {
    pub fn apply(&mut self, batch: &EventBatch) {
        if self.cluster_era != batch.cluster_era {
            self.cluster_era.clone_from(&batch.cluster_era);
            self.channels.clear();
        }
        let entry = self.channels.entry(batch.channel);
        let slot = entry.or_insert_with(|| Some(Channel::default()));
        match slot {
            Some(channel) if batch.deleted_ms.is_none() => channel.apply(batch),
            _ => *slot = None,
        }
    }

    pub fn acknowledge(&mut self, batch: &EventBatch) {
        if let Some(Some(channel)) = self.channels.get_mut(&batch.channel) {
            channel.acknowledged = channel.acknowledged.max(batch.events.through);
        }
    }

    pub fn acknowledged(&self) -> Acknowledged {
        let each = self.existing();
        each.map(|(id, it)| (id, (it.era.clone(), it.acknowledged)))
            .collect()
    }

    /// Returns the newest `seq` that was applied in a channel.
    pub fn head(&self, channel: &[u8; 16]) -> u64 {
        let found = self.channels.get(channel).and_then(Option::as_ref);
        found.map_or(0, |it| it.pos.seq)
    }

    pub fn copies(&self) -> Copies {
        let each = self.existing();
        each.map(|(id, it)| (id, it.copy.clone())).collect()
    }

    fn existing(&self) -> impl Iterator<Item = ([u8; 16], &Channel)> {
        let all = self.channels.iter();
        all.filter_map(|(id, channel)| Some((*id, channel.as_ref()?)))
    }
}

impl Channel {
    fn apply(&mut self, batch: &EventBatch) {
        if self.era != batch.era {
            *self = Channel::default();
            self.era.clone_from(&batch.era);
        }
        if batch.events.through < self.pos {
            return;
        }
        let mut events = batch.events.clone();
        for change in &events.changes {
            self.change_state(change);
        }
        events.messages.retain(|it| Pos::of(it.seq) > self.pos);
        let is_snapshot = |it: &Change| matches!(it.kind, ChangeKind::Snapshot(_));
        (events.changes).retain(|it| it.pos > self.pos && !is_snapshot(it));
        let mut client = Client::new("nobody");
        let oldest = batch.trimmed_below.unwrap_or(0);
        client.messages = self.copy.messages.split_off(&oldest);
        client.apply(&events);
        (self.copy.messages, self.pos) = (client.messages, events.through);
    }

    fn change_state(&mut self, change: &Change) {
        match &change.kind {
            ChangeKind::Snapshot(snapshot) => {
                self.copy.state = by_key(&snapshot.entries);
                self.snapshot_pos = snapshot.pos;
            }
            ChangeKind::State { writes, .. } if change.pos > self.pos.max(self.snapshot_pos) => {
                for (key, value) in writes.iter().cloned() {
                    match value {
                        Some(value) => self.copy.state.insert(key, (value, change.pos)),
                        None => self.copy.state.remove(&key),
                    };
                }
            }
            _ => {}
        }
    }
}

pub(super) fn by_key(entries: &[StateEntry]) -> BTreeMap<Text, (Text, Pos)> {
    let each = entries.iter().cloned();
    each.map(|it| (it.key, (it.value, it.version))).collect()
}
