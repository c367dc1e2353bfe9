//! Rewrites a restored directory for the nodes of a new cluster (docs/adr/0042).
//!
//! Invariant: the writes depend only on the rows, the new nodes and the restored time, so every node computes the same.

use accord_types::Table;

use super::keys::ChannelKey;
use super::{
    Avoided, Backups, CHANNEL_VERSION, Channel, Command, HEAD_VERSION, Head, NODE_VERSION, Node,
    NodeRow, POINTER_VERSION, get, keys, next_group, node_rows, placement, put,
};
use crate::{MachineError, Overlay, session};

/// The number of groups that one step places. It bounds the size of a write.
const PAGE_GROUPS: u64 = 4_096;

/// Places every channel as if it were created in the new cluster.
#[derive(Debug)]
pub struct Relocation {
    nodes: Vec<Node>,
    replication: u32,
    moment_ms: u64,
    next: u64,
}

impl Relocation {
    /// `nodes` lists each node's id and zone. `moment_ms` is the time of the restored state.
    #[must_use]
    pub fn new(nodes: &[(u64, Option<String>)], replication: u32, moment_ms: u64) -> Relocation {
        let node = |(id, zone): &(u64, Option<String>)| Node {
            id: *id,
            zone: zone.clone(),
            channels: 0,
            preferred: 0,
        };
        Relocation {
            nodes: nodes.iter().map(node).collect(),
            replication,
            moment_ms,
            next: 1,
        }
    }

    /// Places the next channels. Returns true once the directory is complete.
    ///
    /// # Errors
    /// If the rows cannot be read.
    pub fn step(&mut self, rows: &mut Overlay<'_>) -> Result<bool, MachineError> {
        let end = next_group(rows)?;
        let page = self.next..end.min(self.next + PAGE_GROUPS);
        self.next = page.end;
        for group in page {
            self.place(rows, group)?;
        }
        if self.next == end {
            super::user_deletions::adapt_restored(rows, self.moment_ms)?;
            super::tasks::adapt_restored(rows, self.moment_ms)?;
            self.replace_nodes(rows)?;
        }
        Ok(self.next == end)
    }

    /// Also places the channels of a deleted server, because their purge subtracts them from the nodes' counts.
    fn place(&mut self, rows: &mut Overlay<'_>, group: u64) -> Result<(), MachineError> {
        let Some(key) = get::<ChannelKey>(rows, &keys::group(group), POINTER_VERSION, "group")?
        else {
            return Ok(());
        };
        let key = keys::channel(&key);
        let Some(mut channel) = get::<Channel>(rows, &key, CHANNEL_VERSION, "channel")? else {
            return Ok(());
        };
        channel.replicas = placement::choose(&self.nodes, self.replication, &Avoided::default());
        for node in &mut self.nodes {
            node.channels += u64::from(channel.replicas.contains(&node.id));
            node.preferred += u64::from(channel.replicas.first() == Some(&node.id));
        }
        put(rows, key, CHANNEL_VERSION, &channel);
        if super::moves::changed_placement(rows, group)?.is_some() {
            rows.delete(Table::State, keys::placement(group));
        }
        Ok(())
    }

    /// The new cluster creates its roster from the configuration at its first start.
    fn replace_nodes(&self, rows: &mut Overlay<'_>) -> Result<(), MachineError> {
        let old = node_rows(rows)?.into_keys().map(keys::node);
        for key in old.chain([keys::roster(), keys::cluster_requests(), keys::moves()]) {
            rows.delete(Table::State, key);
        }
        if !super::replaced(rows)?.is_empty() {
            rows.delete(Table::State, keys::replaced());
        }
        for node in &self.nodes {
            let row = NodeRow {
                is_listed: true,
                zone: node.zone.clone(),
                channels: node.channels,
                preferred: node.preferred,
            };
            put(rows, keys::node(node.id), NODE_VERSION, &row);
        }
        let head: Option<Head> = get(rows, &keys::head(), HEAD_VERSION, "directory head")?;
        let head = Head {
            replication: self.replication,
            ..head.unwrap_or_default()
        };
        put(rows, keys::head(), HEAD_VERSION, &head);
        let paused = Backups {
            is_paused: true,
            ..Backups::default()
        };
        paused.store(rows);
        session::delete_all::<Command<'_>>(rows)
    }
}
