//! The first start of a restored cluster (docs/adr/0042). Pure.
//!
//! A restored disk has no votes and no witnesses, and an operator can create any number of them for one node. So the
//! cluster starts only when a node has found an unused restore of the same data on all nodes. Those disks are the
//! *founders*, and the era is derived from them.
//!
//! Invariant: an era has one restored disk per node. A disk that is restored later can never vote in it.

use std::collections::BTreeMap;
use std::collections::BTreeSet;
use std::time::Duration;

use accord_transport::Disk;
use accord_transport::NodeId;
use bincode::Decode;
use bincode::Encode;
use tokio::time::Instant;

use super::era::Era;

/// The time for which a peer counts as running after it has responded. A waiting node dials it every second.
const SIGHTING_LIFETIME: Duration = Duration::from_secs(5);

/// The state of a disk that `accord restore` has created.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub(super) enum RestoreState {
    /// The node has opened no replica. Its era identifies the backup, the time and the nodes.
    Unused {
        restored_ms: u64,
    },
    Started(Founders),
}

/// The disks with which a restored cluster has started.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub(super) struct Founders(pub(super) BTreeMap<NodeId, Founder>);

#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub(super) struct Founder {
    pub(super) disk: Disk,
    pub(super) restored_ms: u64,
}

impl Founders {
    pub(super) fn includes(&self, node: NodeId, disk: Disk) -> bool {
        self.0.get(&node).is_some_and(|it| it.disk == disk)
    }

    pub(super) fn era(&self) -> Era {
        let last_ms = self.0.values().map(|it| it.restored_ms).max();
        // The identities are random, so their XOR differs between any two sets of disks.
        let identities = self.0.values().map(|it| it.disk.identity);
        let mixed = identities.fold(0, |mixed, it| mixed ^ u128::from_le_bytes(it));
        Era::of_restore(last_ms.unwrap_or(0), (mixed ^ (mixed >> 64)) as u64)
    }
}

/// The latest responses that a node with an unused restore has received from its peers.
#[derive(Default)]
pub(super) struct Sightings(BTreeMap<NodeId, (Instant, Option<Founder>)>);

/// The nodes that keep a restored cluster from starting.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Unrestored {
    pub nodes: Vec<NodeId>,
    /// Those of `nodes` that run on other data.
    pub different: Vec<NodeId>,
}

impl Sightings {
    /// Records a response. `founder` is `None` unless the peer has an unused restore of the same data.
    pub(super) fn record(&mut self, node: NodeId, founder: Option<Founder>, now: Instant) {
        self.0.insert(node, (now, founder));
    }

    /// Returns the disks of `others`.
    ///
    /// # Errors
    /// The nodes that are missing.
    pub(super) fn founders(
        &self,
        others: &BTreeSet<NodeId>,
        now: Instant,
    ) -> Result<Founders, Unrestored> {
        let (mut founders, mut missing) = (BTreeMap::new(), Unrestored::default());
        for node in others.iter().copied() {
            let seen = self.0.get(&node);
            match seen.filter(|(at, _)| now < *at + SIGHTING_LIFETIME) {
                Some((_, Some(founder))) => drop(founders.insert(node, *founder)),
                other => {
                    missing.nodes.push(node);
                    missing.different.extend(other.map(|_| node));
                }
            }
        }
        match missing.nodes.is_empty() {
            true => Ok(Founders(founders)),
            false => Err(missing),
        }
    }
}

#[cfg(test)]
mod tests {
    use accord_transport::codec;

    use super::*;

    fn founder(first: u8) -> Founder {
        let mut identity = [0; 16];
        identity[0] = first;
        Founder {
            disk: Disk {
                identity,
                incarnation: 0,
            },
            restored_ms: 9,
        }
    }

    #[test]
    fn all_peers_must_run_on_the_same_restore_at_once() {
        let (others, now) = (BTreeSet::from([2, 3]), Instant::now());
        let mut sightings = Sightings::default();
        sightings.record(2, None, now);
        let missing = sightings.founders(&others, now).unwrap_err();
        assert_eq!((missing.nodes, missing.different), (vec![2, 3], vec![2]));
        sightings.record(2, Some(founder(2)), now);
        sightings.record(3, Some(founder(3)), now);
        let first = sightings.founders(&others, now).unwrap();
        assert!(
            sightings
                .founders(&others, now + SIGHTING_LIFETIME)
                .is_err()
        );

        sightings.record(3, Some(founder(4)), now);
        assert!(!first.includes(3, founder(4).disk));
        assert_ne!(sightings.founders(&others, now).unwrap().era(), first.era());
    }

    #[test]
    fn golden_bytes() {
        assert_eq!(
            codec::encode(&RestoreState::Unused { restored_ms: 9 }),
            [0, 9]
        );
        let founders = Founders(BTreeMap::from([(2, founder(7))]));
        assert_eq!(founders.era(), Era::of_restore(9, 7));
        let expected = [&[1, 1, 2, 7][..], &[0; 16], &[9]].concat();
        assert_eq!(codec::encode(&RestoreState::Started(founders)), expected);
    }
}
