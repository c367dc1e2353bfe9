//! This node's view of the cluster's nodes, and the links that follow from it (docs/adr/0040).
//!
//! The view is the latest roster that this node has seen, in its own directory or in a peer's introduction. Both
//! are committed. A node that was down therefore finds a directory leader that joined in the meantime. Before
//! there is a roster, the view is the configuration.
//!
//! `run` follows the directory, and `voters` keeps the directory's Raft membership equal to the roster.

mod addresses;
mod fingerprint;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::Mutex;
use std::sync::OnceLock;

use accord_consensus::UnopenedRows;
use accord_machine::DIRECTORY;
use accord_machine::directory;
use accord_machine::directory::roster;
use accord_machine::directory::roster::NodeState;
use accord_machine::directory::roster::ROSTER_NODES_MAX;
use accord_machine::directory::roster::Roster;
use accord_runtime::lock::lock;
use accord_storage::Store;
use accord_transport::NodeId;
use accord_transport::PeerAddress;
use accord_transport::Refusal;
use accord_transport::Settings;
use accord_transport::Transport;
use tokio::sync::watch;

use crate::api::NodeOptions;
use crate::api::StartError;
use crate::api::storage_error;
use addresses::FileAddresses;
use fingerprint::Fingerprint;

#[cfg(any(test, feature = "fuzzing"))]
pub use fingerprint::fuzz as fuzz_fingerprint;

const REPLICATION_DEFAULT: usize = 3;
/// Set on a disk that was first started with `--join`. Such a node never bootstraps a cluster.
const JOINED_FACT: &str = "joined";
/// Set once this node has learned of its removal.
const REMOVED_FACT: &str = "removed";

pub struct LocalRoster {
    node: NodeId,
    store: Store,
    /// The view without a roster. Its revision is 0.
    configured: Roster,
    has_joined: bool,
    file: FileAddresses,
    view: watch::Sender<Arc<Roster>>,
    /// The address and the roster revision in each peer's last handshake. The lock also orders updates of the links.
    announced: Mutex<BTreeMap<NodeId, (String, u64)>>,
    is_removed: watch::Sender<bool>,
    transport: OnceLock<Transport>,
}

impl LocalRoster {
    /// Reads the stored roster, and blocks until the state of this start is fsynced.
    ///
    /// # Errors
    /// `Removed`, or if the store fails.
    pub fn load(options: &NodeOptions, store: &Store) -> Result<LocalRoster, StartError> {
        let node = options.node;
        let stored = roster::of(&UnopenedRows::new(store.clone(), DIRECTORY));
        let stored = match stored {
            // The peers' introductions bring the roster.
            Err(_) if store.is_halted(DIRECTORY) => None,
            stored => stored.map_err(storage_error)?,
        };
        let is_removed = stored.as_ref().is_some_and(|it| it.removed.contains(&node));
        if is_removed || was_removed(store)? {
            return Err(StartError::Removed(node));
        }
        if options.join && !has_directory(store).map_err(storage_error)? {
            store.set_fact(JOINED_FACT, &[1]).map_err(storage_error)?;
        }
        let has_joined = has_joined(store)?;
        let stored = stored.filter(|it| it.nodes.contains_key(&node));
        let configured = configured(options, stored.as_ref(), has_joined);
        Ok(LocalRoster {
            node,
            store: store.clone(),
            has_joined,
            file: FileAddresses::load(options, store, stored.as_ref()).map_err(storage_error)?,
            view: watch::Sender::new(Arc::new(stored.unwrap_or_else(|| configured.clone()))),
            configured,
            announced: Mutex::default(),
            is_removed: watch::Sender::new(false),
            transport: OnceLock::new(),
        })
    }

    pub fn view(&self) -> Arc<Roster> {
        Arc::clone(&self.view.borrow())
    }

    /// Returns the view, or the roster in this node's directory if that is later. It changes no link.
    pub fn latest(&self) -> Arc<Roster> {
        let view = self.view();
        let stored = self.stored().filter(|it| it.revision > view.revision);
        let stored = stored.filter(|it| it.nodes.contains_key(&self.node));
        stored.map_or(view, Arc::new)
    }

    pub fn changes(&self) -> watch::Receiver<Arc<Roster>> {
        self.view.subscribe()
    }

    pub fn state(&self, node: NodeId) -> Option<NodeState> {
        self.view.borrow().state(node)
    }

    /// Whether the cluster has more nodes than a channel has replicas.
    pub(crate) fn has_nodes_without_replicas(&self) -> bool {
        let view = self.view.borrow();
        view.nodes.len() > view.replication as usize
    }

    /// Returns the roster to pass on to peers.
    pub fn roster(&self) -> Option<Arc<Roster>> {
        Some(self.view()).filter(|view| view.revision > 0)
    }

    /// Whether this node was added to a running cluster.
    pub fn has_joined(&self) -> bool {
        self.has_joined
    }

    /// Returns the replication factor in the file, or its default.
    pub(crate) fn configured_replication(&self) -> u32 {
        self.configured.replication
    }

    pub fn transport(&self) -> Option<&Transport> {
        self.transport.get()
    }

    /// Sets the transport. Must be called exactly once, after the transport has started.
    pub fn set_transport(&self, transport: Transport) {
        assert!(
            self.transport.set(transport).is_ok(),
            "a node has one transport"
        );
        self.update_links(&mut lock(&self.announced));
    }

    /// Makes a committed roster the view, unless the view is later or the roster predates this node.
    pub(crate) fn adopt(&self, roster: Roster) {
        let mut announced = lock(&self.announced);
        if roster.revision <= self.view.borrow().revision {
            return;
        }
        if roster.removed.contains(&self.node) {
            self.set_removed();
        } else if roster.nodes.contains_key(&self.node) {
            self.view.send_replace(Arc::new(roster));
            self.update_links(&mut announced);
        }
    }

    /// Like [`LocalRoster::adopt`], for the roster in a peer's introduction.
    ///
    /// Without a roster, a handshake names no address. If this node has moved, its peers would keep dialing the old
    /// one, and it could never announce the new one. It therefore repeats its handshakes.
    pub(crate) fn adopt_introduced(&self, roster: Roster) {
        let address = |it: &Roster| Some(it.nodes.get(&self.node)?.peer.clone());
        let has_moved = address(&roster).is_some_and(|it| Some(it) != address(&self.configured));
        let named_no_address = !self.has_joined && self.roster().is_none();
        self.adopt(roster);
        if has_moved
            && named_no_address
            && self.roster().is_some()
            && let Some(transport) = self.transport()
        {
            transport.reconnect();
        }
    }

    /// Adopts the roster in this node's directory.
    pub fn refresh(&self) {
        if let Some(roster) = self.stored() {
            self.adopt(roster);
        }
    }

    fn stored(&self) -> Option<Roster> {
        roster::of(&UnopenedRows::new(self.store.clone(), DIRECTORY))
            .inspect_err(|error| tracing::debug!(%error, "the roster cannot be read"))
            .ok()?
    }

    /// Returns to the configuration, because the rosters seen so far belong to an abandoned era.
    pub fn forget(&self) {
        let mut announced = lock(&self.announced);
        self.view.send_replace(Arc::new(self.configured.clone()));
        self.update_links(&mut announced);
    }

    /// Records that the cluster has removed this node.
    pub fn set_removed(&self) {
        if !self.is_removed.send_replace(true) {
            self.store.set_fact_unsynced(REMOVED_FACT, vec![1]);
        }
    }

    /// Waits until the cluster has removed this node.
    pub async fn removed(&self) {
        // The sender lives as long as `self`.
        let _ = self.is_removed.subscribe().wait_for(|it| *it).await;
    }

    /// Returns the text that this node sends in handshakes.
    pub fn fingerprint(&self) -> String {
        self.own_fingerprint(&self.view()).to_string()
    }

    /// Checks a peer's handshake, and remembers the address that it announces.
    ///
    /// # Errors
    /// If the peer is not in the roster, or its settings differ.
    pub fn check_peer(&self, node: NodeId, text: &str) -> Result<Settings, Refusal> {
        let mut announced = lock(&self.announced);
        let (view, theirs) = (self.view(), Fingerprint::parse(text));
        let ours = self.own_fingerprint(&view);
        let was_replaced = || {
            let rows = UnopenedRows::new(self.store.clone(), DIRECTORY);
            directory::replaced(&rows).is_ok_and(|all| all.contains_key(&node))
        };
        let settings =
            fingerprint::check(self.node, &view, &ours, node, theirs.as_ref(), was_replaced)?;
        if let Some(theirs) = theirs
            && let Some(standing) = theirs.standing
            && (view.nodes.contains_key(&node) || announced.len() < 2 * ROSTER_NODES_MAX)
        {
            announced.insert(node, (standing.peer, standing.revision));
            self.update_links(&mut announced);
        }
        Ok(settings)
    }

    fn own_fingerprint(&self, view: &Roster) -> Fingerprint {
        Fingerprint::of(self.node, &self.configured, view, self.has_joined)
    }

    fn update_links(&self, announced: &mut BTreeMap<NodeId, (String, u64)>) {
        let view = self.view();
        // A node that the view lacks stays a peer only while it claims to be in a later roster.
        announced.retain(|node, (_, revision)| {
            view.nodes.contains_key(node)
                || (*revision > view.revision && !view.removed.contains(node))
        });
        if let Some(transport) = self.transport() {
            transport.set_fingerprint(&self.own_fingerprint(&view).to_string());
            transport.set_peers(&self.addresses(&view, announced));
        }
    }

    /// Returns the addresses to dial at startup.
    pub fn initial_addresses(&self) -> Vec<PeerAddress> {
        self.addresses(&self.view(), &BTreeMap::new())
    }

    /// Lists each peer's addresses in order of preference: the roster's, the announced one, and the file's. Until the
    /// roster is managed, the file's comes first, because it may name a tunnel that only this node uses.
    fn addresses(
        &self,
        view: &Roster,
        announced: &BTreeMap<NodeId, (String, u64)>,
    ) -> Vec<PeerAddress> {
        let nodes = view.nodes.iter();
        let recorded = nodes.map(|(node, record)| (*node, self.file.resolve(*node, &record.peer)));
        let announced = announced
            .iter()
            .map(|(node, (peer, _))| (*node, peer.as_str()));
        let in_file = view
            .nodes
            .keys()
            .filter_map(|node| Some((*node, self.file.of(*node)?)));
        let first = in_file.clone().filter(|_| !view.is_managed);
        let all = first.chain(recorded).chain(announced).chain(in_file);
        all.map(|(node, addr)| PeerAddress {
            node,
            addr: addr.to_owned(),
        })
        .collect()
    }
}

/// Whether this disk has entries of the directory, readable or not.
pub(crate) fn has_directory(store: &Store) -> Result<bool, accord_storage::Error> {
    match store.position(DIRECTORY) {
        Err(_) if store.is_damaged(DIRECTORY) => Ok(true),
        position => Ok(position?.last.is_some()),
    }
}

/// Whether this disk was first started with `--join`.
///
/// # Errors
/// If the store cannot be read.
pub fn has_joined(store: &Store) -> Result<bool, StartError> {
    Ok(store.fact(JOINED_FACT).map_err(storage_error)?.is_some())
}

/// Whether this disk's node has learned of its removal.
///
/// # Errors
/// If the store cannot be read.
pub fn was_removed(store: &Store) -> Result<bool, StartError> {
    Ok(store.fact(REMOVED_FACT).map_err(storage_error)?.is_some())
}

/// Returns the configured replication factor, or the default for so many nodes.
pub fn replication_or_default(configured: Option<usize>, nodes: usize) -> u32 {
    u32::try_from(configured.unwrap_or(nodes.min(REPLICATION_DEFAULT))).unwrap_or(u32::MAX)
}

fn configured(options: &NodeOptions, stored: Option<&Roster>, has_joined: bool) -> Roster {
    // Once there is a roster, the file may list more or fewer nodes than the cluster has.
    let count = stored.map_or(options.nodes.len(), |it| it.nodes.len());
    let nodes = options.nodes.iter().map(|record| {
        let described = roster::RosterNode {
            api: record.api.clone(),
            peer: record.peer.clone(),
            zone: record.zone.clone(),
            state: match has_joined && record.node == options.node {
                true => NodeState::Joining,
                false => NodeState::Active,
            },
        };
        (record.node, described)
    });
    Roster {
        replication: replication_or_default(options.replication, count),
        nodes: nodes.collect(),
        ..Roster::default()
    }
}
