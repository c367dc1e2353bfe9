//! Finds the other nodes of a cluster for the repair commands. The file may list fewer nodes than the roster, or
//! nodes that were removed.
//!
//! Invariant: a node that the file lists is contacted only at the file's address, so that a drill with a backup and
//! other addresses never reaches the original cluster.

use accord_raft::NodeState;
use accord_raft::Roster;
use futures_util::future::join_all;
use serde::Deserialize;

use super::probe::Probe;
use crate::config::Config;
use crate::config::NODES_MAX;

/// Another node, and the address of its client port.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Contact {
    pub id: u64,
    pub api: String,
}

/// The relevant fields of `/api/cluster`.
#[derive(Deserialize)]
pub struct Overview {
    pub replication: Option<usize>,
    pub cluster: String,
    pub node: u64,
    pub nodes: Vec<NodeView>,
    pub directory: Directory,
}

#[derive(Deserialize)]
pub struct NodeView {
    pub id: u64,
    pub up: bool,
    api: Option<String>,
    state: Option<String>,
    /// Older versions do not report this.
    voter: Option<bool>,
    pub scrub: Option<Scrub>,
}

#[derive(Clone, Copy, Deserialize)]
pub struct Scrub {
    pub pending: bool,
    pub replicas_damaged: u64,
}

#[derive(Deserialize)]
pub struct Directory {
    pub applied: u64,
    leader: Option<u64>,
}

pub fn in_file(config: &Config, own: u64) -> Vec<Contact> {
    let others = config.nodes.iter().filter(|node| node.id != own);
    let contacts = others.map(|node| Contact {
        id: node.id,
        api: node.api.clone(),
    });
    contacts.collect()
}

/// Adds the members of a stored roster, and drops the nodes that it records as removed.
pub fn with_stored(mut known: Vec<Contact>, roster: &Roster, own: u64) -> Vec<Contact> {
    known.retain(|contact| !roster.removed.contains(&contact.id));
    let joined = roster.nodes.iter();
    let joined = joined.filter(|(_, member)| member.state != NodeState::Joining);
    with_members(known, joined.map(|(id, it)| (*id, it.api.as_str())), own)
}

pub async fn overview(probe: &Probe, node: &Contact) -> Option<Overview> {
    let (_, body) = probe.get(&node.api, "/api/cluster").await.ok()?;
    serde_json::from_slice(&body).ok()
}

/// Returns the view of the node with the newest copy of the directory, if any has one.
pub async fn newest_overview(probe: &Probe, nodes: &[Contact], cluster: &str) -> Option<Overview> {
    let overviews = join_all(nodes.iter().map(|node| overview(probe, node))).await;
    let overviews = overviews.into_iter().flatten();
    overviews
        .filter(|it| it.cluster == cluster && it.directory.applied > 0)
        .max_by_key(|it| it.directory.applied)
}

impl Overview {
    pub fn node(&self, id: u64) -> Option<&NodeView> {
        self.nodes.iter().find(|node| node.id == id)
    }

    /// Whether the directory has a live leader and a majority, so that this view is current.
    pub fn has_quorum(&self) -> bool {
        let votes = |node: &&NodeView| node.voter.unwrap_or(!node.is_joining());
        let voters = || self.nodes.iter().filter(votes);
        let leader = self.directory.leader.and_then(|id| self.node(id));
        leader.is_some_and(|leader| leader.up)
            && 2 * voters().filter(|node| node.up).count() > voters().count()
    }

    /// Adds this view's members to `known`. If the view is current, also drops the nodes that it lacks.
    pub fn update(&self, mut known: Vec<Contact>, own: u64) -> Vec<Contact> {
        if self.has_quorum() {
            known.retain(|contact| self.node(contact.id).is_some());
        }
        let joined = self.nodes.iter().filter(|node| !node.is_joining());
        let members = joined.filter_map(|node| Some((node.id, node.api.as_deref()?)));
        with_members(known, members, own)
    }
}

impl NodeView {
    /// A joining node has no data and no vote, and its address may be mistyped.
    fn is_joining(&self) -> bool {
        self.state.as_deref() == Some("joining")
    }
}

fn with_members<'a>(
    mut known: Vec<Contact>,
    members: impl Iterator<Item = (u64, &'a str)>,
    own: u64,
) -> Vec<Contact> {
    for (id, api) in members.take(NODES_MAX) {
        if id != own && known.iter().all(|contact| contact.id != id) {
            let api = api.to_owned();
            known.push(Contact { id, api });
        }
    }
    known.sort_by_key(|contact| contact.id);
    known
}
