//! Creates and stores the records of channel repairs.

use accord_storage as storage;
use accord_storage::GroupId;
use accord_transport::NodeId;
use accord_transport::Rejection;

use super::Witness;
use super::era::ChannelEra;
use super::repairs::CHANNELS_MAX;
use super::repairs::Repair;
use super::repairs::RepairId;

impl Witness {
    pub fn channel_era(&self, group: GroupId) -> ChannelEra {
        let repair = self.repairs.latest(group);
        ChannelEra::new(self.era(), repair.map(|id| (id.at_ms, id.node)))
    }

    /// Returns the node from which to repair this node's lost replica of a channel, if an operator has
    /// requested a repair.
    pub fn repair_source(&self, group: GroupId) -> Option<NodeId> {
        let requested_ms = self.repairs.latest(group)?.at_ms;
        // The operator has accepted only the losses that were known then.
        if self
            .ctx
            .store
            .loss(group)
            .is_some_and(|loss| loss.at_ms >= requested_ms)
        {
            return None;
        }
        self.repairs
            .source(group, self.node, &self.others(), &self.disks())
    }

    /// Records the decision to repair each group from its source. Blocks until the fsync completes.
    ///
    /// # Errors
    /// If the store cannot be written.
    pub fn begin_repair(&self, sources: &[(u64, NodeId)]) -> Result<(), storage::Error> {
        for sources in sources.chunks(CHANNELS_MAX) {
            // Later than every earlier repair even if the clock went back.
            let earliest_ms = self.repairs.ids().last().map_or(0, |id| id.at_ms + 1);
            self.store_repair(Repair {
                id: RepairId {
                    at_ms: self.ctx.clocks.now_ms().max(earliest_ms),
                    node: self.node,
                },
                era: self.era(),
                disks: self.disks(),
                sources: sources.to_vec(),
            })?;
        }
        Ok(())
    }

    /// Returns the groups of a peer's record, if the record is new and was made for this node's disk.
    pub fn newly_repaired(&self, bytes: &[u8]) -> Vec<GroupId> {
        let is_new = |it: &Repair| {
            it.era == self.era()
                && it.disks.contains(&(self.node, self.disk))
                && !self.repairs.ids().contains(&it.id)
        };
        let repair = Repair::decode(bytes).ok().filter(is_new);
        let sources = repair.into_iter().flat_map(|it| it.sources);
        sources.map(|(group, _)| GroupId(group)).collect()
    }

    /// Stores a record received from a peer. Blocks until the fsync completes.
    ///
    /// # Errors
    /// If the record is malformed or belongs to another era, or the store cannot be written.
    pub fn receive_repair(&self, from: NodeId, bytes: &[u8]) -> Result<(), Rejection> {
        let repair = Repair::decode(bytes).map_err(Rejection::of)?;
        if repair.era != self.era() {
            return Err("the channel repair belongs to another era".into());
        }
        self.repairs.mark_held(from, repair.id);
        self.store_repair(repair).map_err(Rejection::of)
    }

    fn store_repair(&self, repair: Repair) -> Result<(), storage::Error> {
        let changed = self.repairs.add(repair)?;
        if !changed.is_empty() {
            tracing::warn!(
                channels = changed.len(),
                "repairing channels that lost their majority, as requested by an operator: their eras change"
            );
        }
        for group in changed {
            self.ctx.delivery.era_changed(group);
        }
        self.repairs_changed.notify_one();
        Ok(())
    }
}
