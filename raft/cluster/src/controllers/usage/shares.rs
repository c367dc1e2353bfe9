//! Adds up the measurements of several nodes, so that each channel counts once.
//!
//! A node sums up a server's channels by their set of voters. All nodes of a set measure the same channels, so any one
//! of them stands for the set, and a node's failure needs no handover.

use std::collections::BTreeMap;

use accord_machine::channel::Size;
use accord_transport::NodeId;
use bincode::Decode;
use bincode::Encode;

/// The voters of a channel, in ascending order.
pub(crate) type Voters = Vec<NodeId>;

/// One node's measurements of a server, for each set of voters that contains the node.
pub(crate) type Shares = BTreeMap<Voters, Measured>;

/// The number of a server's channels for each set of voters, by this node's directory.
pub(crate) type Counts = BTreeMap<Voters, u64>;

/// The measurement of one or more replicas.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub(crate) struct Measured {
    pub(crate) size: Size,
    /// The sum of the log indexes up to which the replicas are measured. It shows which node is most current.
    pub(crate) applied: u64,
    /// The number of replicas in a sum. A deletion or a move lowers `applied`, so only equal numbers are comparable.
    pub(crate) channels: u64,
}

/// One node's knowledge of a server.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Holding {
    /// The number of all channels, including those on other nodes.
    pub(crate) channels: u64,
    /// The sets of voters of all channels.
    pub(crate) counts: Counts,
    pub(crate) shares: Shares,
}

/// Returns the total of the most current measurement for each set of voters. With `counts`, it prefers the nodes that
/// know the same channels as this one, and skips the sets that have none left.
pub(crate) fn sum<'a>(counts: Option<&Counts>, nodes: impl Iterator<Item = &'a Shares>) -> Size {
    let mut best = BTreeMap::<&Voters, Measured>::new();
    for (voters, measured) in nodes.flatten() {
        let expected = counts.map(|counts| counts.get(voters).copied());
        if expected == Some(None) {
            continue;
        }
        let rank = |it: &Measured| (expected == Some(Some(it.channels)), it.applied);
        let known = best.entry(voters).or_insert(*measured);
        if rank(measured) > rank(known) {
            *known = *measured;
        }
    }
    let sizes = best.into_values().map(|measured| measured.size);
    sizes.fold(Size::default(), Size::plus)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn measured(bytes: u64, applied: u64) -> Measured {
        let size = Size { bytes, messages: 1 };
        Measured {
            size,
            applied,
            channels: 1,
        }
    }

    #[test]
    fn a_set_of_voters_counts_once_and_a_lagging_replica_does_not_hide_a_deletion() {
        let lagging = Shares::from([(vec![1, 2], measured(900, 4))]);
        let current = Shares::from([
            (vec![1, 2], measured(100, 5)),
            (vec![2, 3], measured(10, 1)),
        ]);
        let total = Size {
            bytes: 110,
            messages: 2,
        };
        assert_eq!(sum(None, [&lagging, &current].into_iter()), total);
        assert_eq!(sum(None, [&current, &lagging, &current].into_iter()), total);
    }

    #[test]
    fn a_stalled_node_does_not_hide_a_deleted_channel() {
        let both = Measured {
            channels: 2,
            ..measured(900, 50)
        };
        let stalled = Shares::from([(vec![1, 2], both), (vec![2, 3], measured(10, 1))]);
        let current = Shares::from([(vec![1, 2], measured(100, 5))]);
        let counts = Counts::from([(vec![1, 2], 1)]);
        assert_eq!(
            sum(Some(&counts), [&stalled, &current].into_iter()).bytes,
            100
        );
    }
}
