//! The records of every `accord recover --channels` in the current era (docs/adr/0028).
//!
//! Every node stores all records, because they determine the eras of the repaired channels. Records are
//! immutable, so nodes only exchange the missing ones. Each introduction lists the records that its sender
//! holds.

use std::collections::BTreeMap;
use std::collections::BTreeSet;
use std::sync::Mutex;

use accord_runtime::lock::lock;
use accord_storage as storage;
use accord_storage::GroupId;
use accord_storage::Store;
use accord_transport::Disk;
use accord_transport::NodeId;
use accord_transport::codec;
use accord_transport::codec::Malformed;
use bincode::Decode;
use bincode::Encode;
use bytes::Bytes;

use super::era::Era;

/// The maximum number of channels per record. A record must fit into one fact in the store.
pub(crate) const CHANNELS_MAX: usize = 1_000;
/// The maximum number of records per era. An introduction lists them all.
const RECORDS_MAX: usize = 4_096;
const RECORD_BYTES_MAX: usize = 64 << 10;

/// The unique id of a repair. Ids are ordered by time.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Encode, Decode)]
pub struct RepairId {
    pub at_ms: u64,
    /// The node on which the command ran.
    pub(super) node: NodeId,
}

/// An operator's decision to repair some channels.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct Repair {
    pub(super) id: RepairId,
    pub(super) era: Era,
    /// The nodes' disks when the repair was requested. The repair does not cover a later disk loss.
    pub(super) disks: Vec<(NodeId, Disk)>,
    /// The group id and source node of each repaired channel.
    pub(super) sources: Vec<(u64, NodeId)>,
}

impl Repair {
    /// # Errors
    /// If the record is malformed.
    pub fn decode(bytes: &[u8]) -> Result<Repair, Malformed> {
        codec::decode::<_, RECORD_BYTES_MAX>(bytes)
    }
}

/// The repair records on this node, and the ids of those that each peer holds.
pub struct Repairs {
    store: Store,
    /// The number of records stored, in all eras. Writers hold this lock instead of `state`, so that readers
    /// do not wait for an fsync.
    written: Mutex<u64>,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    records: BTreeMap<RepairId, Repair>,
    /// The latest repair of each channel, and its source.
    latest: BTreeMap<GroupId, (RepairId, NodeId)>,
    /// The records that each peer holds. Omits peers that have not introduced themselves or do not support
    /// repairs.
    held_by: BTreeMap<NodeId, BTreeSet<RepairId>>,
}

impl Repairs {
    /// Loads the records of `era`.
    ///
    /// # Errors
    /// If the store cannot be read.
    pub(super) fn load(store: &Store, era: Era) -> Result<Repairs, storage::Error> {
        let (mut state, mut written) = (State::default(), 0);
        while let Some(bytes) = store.fact(&fact_name(written))? {
            let unreadable = |error| storage::Error::Read(format!("a channel repair: {error}"));
            let repair = Repair::decode(&bytes).map_err(unreadable)?;
            if repair.era == era {
                state.insert(repair);
            }
            written += 1;
        }
        Ok(Repairs {
            store: store.clone(),
            written: Mutex::new(written),
            state: Mutex::new(state),
        })
    }

    /// Stores a record and blocks until the fsync completes. Returns the channels whose era changed.
    ///
    /// # Errors
    /// If the store cannot be written, or there are too many records.
    pub(super) fn add(&self, repair: Repair) -> Result<Vec<GroupId>, storage::Error> {
        let mut written = lock(&self.written);
        let ids = self.ids();
        if ids.contains(&repair.id) {
            return Ok(Vec::new());
        }
        if ids.len() >= RECORDS_MAX {
            let why = format!("more than {RECORDS_MAX} channel repairs in one era");
            return Err(storage::Error::Misuse(why));
        }
        self.store
            .set_fact(&fact_name(*written), &codec::encode(&repair))?;
        *written += 1;
        Ok(lock(&self.state).insert(repair))
    }

    /// Drops the records from memory, because a new era has begun.
    pub(super) fn forget_all(&self) {
        *lock(&self.state) = State::default();
    }

    /// Lists the ids of the records on this node, oldest first.
    pub fn ids(&self) -> Vec<RepairId> {
        lock(&self.state).records.keys().copied().collect()
    }

    pub(super) fn latest(&self, group: GroupId) -> Option<RepairId> {
        lock(&self.state).latest.get(&group).map(|(id, _)| *id)
    }

    /// Returns the source of a channel's latest repair, if `node` may carry out the repair.
    ///
    /// Two conditions must hold. First, `node` and the source still have the recorded disks. Second, all
    /// `others` hold the record, so that no sequence number is reused while a node still reports the
    /// channel's old era.
    pub(super) fn source(
        &self,
        group: GroupId,
        node: NodeId,
        others: &BTreeSet<NodeId>,
        disks: &[(NodeId, Disk)],
    ) -> Option<NodeId> {
        let state = lock(&self.state);
        let (id, source) = *state.latest.get(&group)?;
        let recorded = &state.records.get(&id)?.disks;
        let is_same = |node| disks.iter().any(|it| it.0 == node && recorded.contains(it));
        let is_everywhere = others.iter().all(|other| state.holds(*other, id));
        (is_same(node) && is_same(source) && is_everywhere).then_some(source)
    }

    /// Sets the records that a peer holds, as listed in its introduction.
    pub(super) fn set_held(&self, node: NodeId, ids: Option<Vec<RepairId>>) {
        let held_by = &mut lock(&self.state).held_by;
        match ids {
            Some(ids) => held_by.insert(node, BTreeSet::from_iter(ids)),
            None => held_by.remove(&node),
        };
    }

    /// Marks a record as stored by a peer.
    pub fn mark_held(&self, node: NodeId, id: RepairId) {
        if let Some(held) = lock(&self.state).held_by.get_mut(&node) {
            held.insert(id);
        }
    }

    /// Whether a peer has introduced itself and supports repairs.
    pub fn are_known_to(&self, node: NodeId) -> bool {
        lock(&self.state).held_by.contains_key(&node)
    }

    /// Returns an encoded record that `node` lacks, if it supports repairs.
    pub fn missing_on(&self, node: NodeId) -> Option<(RepairId, Bytes)> {
        let state = lock(&self.state);
        let held = state.held_by.get(&node)?;
        let repair = state.records.values().find(|it| !held.contains(&it.id))?;
        Some((repair.id, codec::encode(repair).into()))
    }

    /// Whether a peer holds a record that this node lacks.
    pub fn are_incomplete(&self) -> bool {
        let state = lock(&self.state);
        let mut elsewhere = state.held_by.values().flatten();
        elsewhere.any(|id| !state.records.contains_key(id))
    }
}

impl State {
    fn insert(&mut self, repair: Repair) -> Vec<GroupId> {
        let mut changed = Vec::new();
        for (group, source) in &repair.sources {
            let group = GroupId(*group);
            if self.latest.get(&group).is_none_or(|it| it.0 < repair.id) {
                self.latest.insert(group, (repair.id, *source));
                changed.push(group);
            }
        }
        self.records.insert(repair.id, repair);
        changed
    }

    fn holds(&self, node: NodeId, id: RepairId) -> bool {
        self.held_by.get(&node).is_some_and(|it| it.contains(&id))
    }
}

fn fact_name(number: u64) -> String {
    format!("channel repair {number}")
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const GROUP: GroupId = GroupId(7);

    fn disk(incarnation: u64) -> Disk {
        Disk {
            identity: [9; 16],
            incarnation,
        }
    }

    fn repair(at_ms: u64, source: NodeId) -> Repair {
        Repair {
            id: RepairId { at_ms, node: 1 },
            era: Era::default(),
            disks: vec![(1, disk(5)), (2, disk(0))],
            sources: vec![(GROUP.0, source)],
        }
    }

    fn store(dir: &tempfile::TempDir) -> Store {
        Store::open(storage::Options::new(dir.path(), "test", 1)).unwrap()
    }

    #[test]
    fn golden_bytes() {
        let expected: [&[u8]; 5] = [
            &[3, 1, 0, 0, 2, 1],
            &[9; 16],
            &[5, 2],
            &[9; 16],
            &[0, 1, 7, 2],
        ];
        assert_eq!(codec::encode(&repair(3, 2)), expected.concat());
    }

    #[test]
    fn the_latest_repair_counts_until_the_next_era() {
        let dir = tempfile::tempdir().unwrap();
        let store = store(&dir);
        let repairs = Repairs::load(&store, Era::default()).unwrap();
        assert_eq!(repairs.add(repair(4, 2)).unwrap(), [GROUP]);
        assert_eq!(repairs.add(repair(4, 2)).unwrap(), []);
        assert_eq!(repairs.add(repair(3, 1)).unwrap(), []);
        let loaded = Repairs::load(&store, Era::default()).unwrap();
        assert_eq!(loaded.latest(GROUP), Some(repair(4, 2).id));
        assert_eq!(loaded.latest(GroupId(8)), None);
        let next = Era {
            since_ms: 9,
            source: 1,
        };
        assert_eq!(Repairs::load(&store, next).unwrap().latest(GROUP), None);
    }

    #[test]
    fn a_repair_applies_once_it_is_everywhere_and_only_to_the_recorded_disks() {
        let dir = tempfile::tempdir().unwrap();
        let repairs = Repairs::load(&store(&dir), Era::default()).unwrap();
        let record = repair(4, 2);
        repairs.set_held(2, Some(vec![record.id]));
        repairs.set_held(3, Some(Vec::new()));
        assert!(repairs.are_incomplete());
        repairs.add(record.clone()).unwrap();
        assert!(!repairs.are_incomplete());
        let others = BTreeSet::from([2, 3]);
        let source = |own, of_source| {
            repairs.source(GROUP, 1, &others, &[(1, disk(own)), (2, disk(of_source))])
        };
        assert_eq!(source(5, 0), None);
        assert_eq!(repairs.missing_on(3).unwrap().0, record.id);
        repairs.mark_held(3, record.id);
        assert_eq!(source(5, 0), Some(2));
        assert_eq!((source(6, 0), source(5, 6)), (None, None));
    }

    #[test]
    fn the_largest_record_can_be_stored_and_read() {
        let dir = tempfile::tempdir().unwrap();
        let store = store(&dir);
        let largest = Repair {
            disks: vec![(u64::MAX, disk(u64::MAX)); accord_machine::NODES_MAX],
            sources: vec![(u64::MAX, u64::MAX); CHANNELS_MAX],
            ..repair(4, 2)
        };
        let load = || Repairs::load(&store, Era::default()).unwrap();
        load().add(largest.clone()).unwrap();
        assert_eq!(load().ids(), [largest.id]);
    }

    proptest! {
        #[test]
        fn any_bytes_end_well(bytes in prop::collection::vec(any::<u8>(), 0..100)) {
            if let Ok(repair) = Repair::decode(&bytes) {
                prop_assert_eq!(Repair::decode(&codec::encode(&repair)).unwrap(), repair);
            }
        }
    }
}
