//! The peer addresses in the configuration file, and the roster's addresses that they override.
//!
//! The roster's address of a node normally comes first. But a copy of a data directory, started with a file that
//! has other addresses, must not dial the cluster that it was copied from. So when the file's address of a node
//! changes between two starts, it replaces the address that the roster had at that time.

use std::collections::BTreeMap;

use accord_machine::directory::roster::Roster;
use accord_storage as storage;
use accord_storage::Store;
use accord_transport::NodeId;
use accord_transport::codec;
use bincode::Decode;
use bincode::Encode;

use crate::api::NodeOptions;

const FACT: &str = "configured addresses";
/// The decoding limit. It is that of a fact, and fits two addresses for each node.
const BYTES_MAX: usize = 64 << 10;

#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub(super) struct FileAddresses(BTreeMap<NodeId, Entry>);

#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
struct Entry {
    address: String,
    replaces: Option<String>,
}

impl FileAddresses {
    /// Compares the file with that of the previous start, and stores the result.
    pub(super) fn load(
        options: &NodeOptions,
        store: &Store,
        roster: Option<&Roster>,
    ) -> Result<Self, storage::Error> {
        let stored = store.fact(FACT)?;
        let before = stored.and_then(|bytes| codec::decode::<Self, BYTES_MAX>(&bytes).ok());
        let before = before.unwrap_or_default();
        let file = options.nodes.iter().map(|it| (it.node, it.peer.as_str()));
        let now = before.edited(file, roster);
        if now != before {
            store.set_fact_unsynced(FACT, codec::encode(&now));
        }
        Ok(now)
    }

    pub(super) fn of(&self, node: NodeId) -> Option<&str> {
        self.0.get(&node).map(|entry| entry.address.as_str())
    }

    /// Returns the address to dial for a node that has the address `recorded` in the roster.
    pub(super) fn resolve<'a>(&'a self, node: NodeId, recorded: &'a str) -> &'a str {
        let entry = self.0.get(&node);
        let entry = entry.filter(|entry| entry.replaces.as_deref() == Some(recorded));
        entry.map_or(recorded, |entry| &entry.address)
    }

    fn edited<'a>(
        &self,
        file: impl Iterator<Item = (NodeId, &'a str)>,
        roster: Option<&Roster>,
    ) -> Self {
        let entry = |(node, address): (NodeId, &str)| {
            let kept = self.0.get(&node).filter(|entry| entry.address == address);
            let recorded = roster.and_then(|roster| roster.nodes.get(&node));
            let new = || Entry {
                address: address.to_owned(),
                replaces: recorded
                    .map(|it| it.peer.clone())
                    .filter(|peer| peer != address),
            };
            (node, kept.cloned().unwrap_or_else(new))
        };
        FileAddresses(file.map(entry).collect())
    }
}

#[cfg(test)]
mod tests {
    use accord_machine::directory::roster::NodeState;
    use accord_machine::directory::roster::RosterNode;

    use super::*;

    fn roster(peer: &str) -> Roster {
        let record = RosterNode {
            api: String::new(),
            peer: peer.to_owned(),
            zone: None,
            state: NodeState::Active,
        };
        Roster {
            nodes: BTreeMap::from([(2, record)]),
            ..Roster::default()
        }
    }

    #[test]
    fn only_an_edited_address_overrides_the_roster() {
        let first = FileAddresses::default().edited([(2, "old:1")].into_iter(), None);
        let unedited = first.edited([(2, "old:1")].into_iter(), Some(&roster("moved:1")));
        assert_eq!(unedited.resolve(2, "moved:1"), "moved:1");
        let copy = unedited.edited([(2, "drill:1")].into_iter(), Some(&roster("moved:1")));
        let restarted = copy.edited([(2, "drill:1")].into_iter(), Some(&roster("moved:1")));
        assert_eq!(restarted.resolve(2, "moved:1"), "drill:1");
        assert_eq!(restarted.resolve(2, "later:1"), "later:1");
    }
}
