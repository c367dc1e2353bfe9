//! The channels of the metered servers, with the sizes of their local replicas.
//!
//! Invariant: a server's totals are the sums over its channels, so no change needs a pass over them.

use std::collections::BTreeMap;
use std::sync::Arc;

use accord_transport::NodeId;

use super::ServerId;
use super::shares::Holding;
use super::shares::Measured;
use super::shares::Voters;

pub(super) struct Ledger {
    node: NodeId,
    /// By group number.
    channels: BTreeMap<u64, Entry>,
    totals: BTreeMap<Arc<Place>, Total>,
}

struct Entry {
    place: Arc<Place>,
    measured: Measured,
}

#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Place {
    server: ServerId,
    voters: Voters,
}

#[derive(Default)]
struct Total {
    channels: u64,
    measured: Measured,
}

impl Ledger {
    pub(super) fn new(node: NodeId) -> Ledger {
        Ledger {
            node,
            channels: BTreeMap::new(),
            totals: BTreeMap::new(),
        }
    }

    /// Adds a channel, or changes its voters. Returns whether this node is one of them.
    pub(super) fn place(&mut self, group: u64, server: ServerId, mut voters: Voters) -> bool {
        voters.sort_unstable();
        let is_local = voters.contains(&self.node);
        let previous = self.take(group).filter(|_| is_local);
        let measured = previous.map(|entry| entry.measured).unwrap_or_default();
        let place = Place { server, voters };
        let shared = self.totals.get_key_value(&place).map(|it| Arc::clone(it.0));
        let place = shared.unwrap_or_else(|| Arc::new(place));
        self.put(group, Entry { place, measured });
        is_local
    }

    /// Removes a channel, and returns its server.
    pub(super) fn remove(&mut self, group: u64) -> Option<ServerId> {
        self.take(group).map(|entry| entry.place.server)
    }

    /// Removes the channels of all other servers. It passes over every channel.
    pub(super) fn retain(&mut self, is_kept: impl Fn(&ServerId) -> bool) {
        self.channels.retain(|_, it| is_kept(&it.place.server));
        self.totals.retain(|place, _| is_kept(&place.server));
    }

    /// Returns the server and the last measurement of a channel that has a replica on this node.
    pub(super) fn local(&self, group: u64) -> Option<(ServerId, Measured)> {
        let Entry { place, measured } = self.channels.get(&group)?;
        let is_local = place.voters.contains(&self.node);
        is_local.then_some((place.server, *measured))
    }

    pub(super) fn set(&mut self, group: u64, measured: Measured) {
        if let Some(Entry { place, .. }) = self.take(group) {
            self.put(group, Entry { place, measured });
        }
    }

    pub(super) fn holding(&self, server: ServerId) -> Holding {
        let voters = Voters::new();
        let from = self.totals.range::<Place, _>(&Place { server, voters }..);
        let mut holding = Holding::default();
        for (place, total) in from.take_while(|(place, _)| place.server == server) {
            holding.channels += total.channels;
            holding.counts.insert(place.voters.clone(), total.channels);
            if place.voters.contains(&self.node) {
                let measured = Measured {
                    channels: total.channels,
                    ..total.measured
                };
                holding.shares.insert(place.voters.clone(), measured);
            }
        }
        holding
    }

    fn put(&mut self, group: u64, entry: Entry) {
        let total = self.totals.entry(Arc::clone(&entry.place)).or_default();
        total.channels += 1;
        total.measured.size = total.measured.size.plus(entry.measured.size);
        total.measured.applied += entry.measured.applied;
        self.channels.insert(group, entry);
    }

    fn take(&mut self, group: u64) -> Option<Entry> {
        let entry = self.channels.remove(&group)?;
        let total = self.totals.get_mut(&entry.place);
        let total = total.expect("every channel is part of a total");
        total.channels -= 1;
        total.measured.size = total.measured.size.minus(entry.measured.size);
        total.measured.applied -= entry.measured.applied;
        if total.channels == 0 {
            self.totals.remove(&entry.place);
        }
        Some(entry)
    }
}

#[cfg(test)]
mod tests {
    use accord_machine::channel::Size;

    use super::super::shares::Shares;
    use super::*;

    const SERVER: ServerId = [1; 16];

    fn measured(number: u64) -> Measured {
        let size = Size {
            bytes: 100 * number,
            messages: number,
        };
        Measured {
            size,
            applied: number,
            channels: 1,
        }
    }

    /// docs/operate/sizing.md gives 100 bytes per channel. Ascending keys leave the nodes of a B-tree about half full.
    #[test]
    fn a_channel_takes_the_documented_memory() {
        assert!(2 * size_of::<(u64, Entry)>() <= 100);
    }

    #[test]
    fn the_totals_follow_moves_and_deletions() {
        let mut ledger = Ledger::new(1);
        assert!(ledger.place(10, SERVER, vec![2, 1]));
        assert!(ledger.place(11, SERVER, vec![1, 2]));
        assert!(!ledger.place(12, SERVER, vec![2, 3]));
        assert!(ledger.place(13, [2; 16], vec![1, 2]));
        for (group, number) in [(10, 5), (10, 1), (11, 2), (13, 9)] {
            ledger.set(group, measured(number));
        }
        let expected = Holding {
            channels: 3,
            counts: [(vec![1, 2], 2), (vec![2, 3], 1)].into(),
            shares: Shares::from([(
                vec![1, 2],
                Measured {
                    channels: 2,
                    ..measured(3)
                },
            )]),
        };
        assert_eq!(ledger.holding(SERVER), expected);

        assert!(ledger.place(10, SERVER, vec![1, 3]));
        assert!(!ledger.place(11, SERVER, vec![2, 3]));
        let shares = Shares::from([(vec![1, 3], measured(1))]);
        assert_eq!(ledger.holding(SERVER).shares, shares);
        assert_eq!(ledger.local(11), None);

        for group in 10..13 {
            assert_eq!(ledger.remove(group), Some(SERVER));
        }
        assert_eq!(ledger.holding(SERVER), Holding::default());
        ledger.retain(|server| *server == SERVER);
        assert_eq!(ledger.holding([2; 16]), Holding::default());
    }
}
