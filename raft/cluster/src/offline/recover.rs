//! `accord recover`: makes one node's data authoritative after the other nodes are permanently lost.
//!
//! The command only starts a new era ([`crate::witness`]). Nodes of an earlier era are rejected. Nodes that
//! rejoin copy each group from this node, or from a more advanced copy ([`crate::groups::recovery::survivors`]).

use std::path::PathBuf;

use accord_consensus::GroupRows;
use accord_consensus::Membership;
use accord_consensus::force_voters;
use accord_consensus::stored_membership;
use accord_machine::DIRECTORY;
use accord_machine::Pos;
use accord_machine::channel;
use accord_machine::directory;
use accord_machine::directory::moves;
use accord_machine::directory::moves::Placement;
use accord_machine::directory::roster;
use accord_runtime::clock;
use accord_storage as storage;
use accord_storage::GroupId;
use accord_storage::Store;
use accord_transport::NodeId;

use crate::api::StartError;
use crate::groups::holding;
use crate::groups::recovery::survivors::lineage;
use crate::health::recovery::COMPLETE_FACT;
use crate::health::recovery::Recovery;
use crate::health::recovery::recovered_fact;
use crate::witness;

/// The maximum number of missing channels listed by name. The rest are only counted.
const LISTED_MAX: usize = 20;

/// The options of `accord recover`.
#[derive(Clone, Debug)]
pub struct RecoverOptions {
    pub cluster: String,
    pub node: NodeId,
    pub others: Vec<NodeId>,
    pub data_dir: PathBuf,
}

impl RecoverOptions {
    fn for_store(&self, discards_mark: bool) -> storage::Options {
        storage::Options {
            discards_mark,
            ..storage::Options::for_inspection(&self.data_dir, &self.cluster, self.node)
        }
    }
}

/// A summary of the data in a node's store.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Inventory {
    /// The number of channels with a replica on this node. `messages` is their total message count.
    pub channels: u64,
    pub messages: u64,
    /// The timestamp of the newest message, in Unix milliseconds.
    pub newest_ms: Option<u64>,
    /// The number of channels that only other nodes stored.
    pub missing: u64,
    /// The names of the first few missing channels.
    pub missing_names: Vec<String>,
}

/// The reason why a store cannot be used for recovery.
#[derive(Debug, thiserror::Error)]
pub enum RecoverError {
    #[error("{0}")]
    Open(#[from] storage::OpenError),
    #[error("{0}")]
    Unusable(#[from] StartError),
    #[error("the data could not be read: {0}")]
    Read(String),
    #[error("there is no cluster data in {}", .0.display())]
    Nothing(PathBuf),
    #[error("this node had not finished rejoining: its copy of {0} is incomplete")]
    Incomplete(String),
    #[error("this node had not finished joining the cluster, or had left it: use another node")]
    NoVote,
    #[error(
        "this node's copy of the directory is damaged ({0}), so no cluster can continue from it. Put the intact file \
         back, recover from another node, or restore a backup with `accord restore`"
    )]
    DamagedDirectory(String),
}

/// A node's store, locked so that no process can change it between inspection and recovery.
pub struct Recoverable {
    options: RecoverOptions,
    store: Store,
    inventory: Inventory,
}

impl Recoverable {
    /// Opens the store and takes its inventory, without modifying it.
    ///
    /// # Errors
    /// See [`RecoverError`].
    pub fn open(options: RecoverOptions) -> Result<Recoverable, RecoverError> {
        Self::open_with(options, false)
    }

    /// Checks whether a damaged store lacks at most its newest writes. Changes no file.
    ///
    /// # Errors
    /// If the store has other damage.
    pub fn check_without_mark(options: &RecoverOptions) -> Result<(), RecoverError> {
        Ok(storage::check_store_with(&options.for_store(true))?)
    }

    /// Opens a store that may lack its newest writes. No node can start with it before [`Recoverable::begin`].
    ///
    /// # Errors
    /// See [`RecoverError`].
    pub fn open_without_mark(options: RecoverOptions) -> Result<Recoverable, RecoverError> {
        Self::open_with(options, true)
    }

    fn open_with(
        options: RecoverOptions,
        discards_mark: bool,
    ) -> Result<Recoverable, RecoverError> {
        let dir = &options.data_dir;
        crate::health::restore_marker::check_finished(dir)?;
        crate::health::rejoin_marker::check_finished(dir)?;
        if !storage::check_data_dir(dir, &options.cluster, options.node)? {
            return Err(RecoverError::Nothing(dir.clone()));
        }
        let store = Store::open(options.for_store(discards_mark))?;
        check_directory(&store)?;
        witness::check_stored_level(&store)?;
        let inventory = take_inventory(&store, &options)?;
        Ok(Recoverable {
            options,
            store,
            inventory,
        })
    }

    pub fn inventory(&self) -> &Inventory {
        &self.inventory
    }

    /// Returns the stored roster. It is empty before the feature level that introduced it.
    ///
    /// # Errors
    /// If the store cannot be read.
    pub fn roster(&self) -> Result<roster::Roster, RecoverError> {
        let rows = GroupRows::new(self.store.group(DIRECTORY).map_err(unreadable)?);
        Ok(roster::of(&rows).map_err(unreadable)?.unwrap_or_default())
    }

    /// Makes this store authoritative by starting a new era.
    ///
    /// # Errors
    /// If the store cannot be written.
    pub fn begin(self) -> Result<(), RecoverError> {
        let RecoverOptions { node, others, .. } = &self.options;
        let rows = GroupRows::new(self.store.group(DIRECTORY).map_err(unreadable)?);
        let nodes = roster::of(&rows)
            .map_err(unreadable)?
            .unwrap_or_default()
            .nodes;
        let others: Vec<NodeId> = nodes.into_keys().chain(others.iter().copied()).collect();
        for group in 1..directory::next_group(&rows).map_err(unreadable)? {
            let found = moves::placed_channel(&rows, group).map_err(unreadable)?;
            if let Some((_, placement)) = found.filter(|(_, it)| it.is_held_by(*node)) {
                follow_placement(&self.store, *node, GroupId(group), &placement)?;
            }
        }
        for id in self.store.groups_set_aside() {
            // The recovery decides which copy continues, as for a channel that an unfinished rejoin lacks.
            self.store.finish_repair(id, false, Box::new(drop));
        }
        // End any unfinished rejoin: this node no longer waits for its peers.
        let whole = self.store.set_fact(COMPLETE_FACT, &[1]);
        whole.map_err(unreadable)?;
        lineage::record(&self.store).map_err(unreadable)?;
        witness::begin_era(&self.store, *node, &others, clock::now_ms()).map_err(unreadable)?;
        // This comes last, so that a store that has lost writes never serves in its old era.
        Ok(self.store.restore_mark()?)
    }
}

/// Reads the whole directory, because no peer can repair it after a recovery.
fn check_directory(store: &Store) -> Result<(), RecoverError> {
    let read = || {
        let snapshot = store.snapshot(DIRECTORY)?;
        snapshot.for_each_state_row(|_, _| Ok::<(), storage::Error>(()))??;
        let end = store.position(DIRECTORY)?.last.map_or(0, |it| it.index + 1);
        (snapshot.first_entry()..end)
            .try_for_each(|index| store.entry_at(DIRECTORY, index).map(drop))
    };
    let detail = match read() {
        Err(error) => error.to_string(),
        Ok(()) if store.is_damaged(DIRECTORY) => "see the node's log".into(),
        Ok(()) => return Ok(()),
    };
    Err(RecoverError::DamagedDirectory(detail))
}

/// Makes the placement's voters and this node the voters in a channel's log. During a move, the log may be ahead of the
/// directory or behind it, and the other nodes recover by the directory.
fn follow_placement(
    store: &Store,
    node: NodeId,
    id: GroupId,
    placement: &Placement,
) -> Result<(), RecoverError> {
    let mut voters = placement.voters.clone();
    voters.extend((!voters.contains(&node)).then_some(node));
    let position = store.position(id).map_err(unreadable)?;
    let is_settled = match position.last {
        None => placement.epoch == 0 && store.loss(id).is_none(),
        last => {
            let applied = stored_membership(store, id).map_err(unreadable)?;
            last == position.applied && applied == Membership::single(&voters)
        }
    };
    if store.is_destroyed(id).map_err(unreadable)? {
        let (sender, admitted) = std::sync::mpsc::sync_channel(1);
        let vote = storage::Vote {
            term: 0,
            node,
            committed: false,
        };
        store.admit(id, vote, Box::new(move |result| drop(sender.send(result))));
        admitted.recv().map_err(unreadable)?.map_err(unreadable)?;
    } else if is_settled && placement.moving.is_none() {
        return Ok(());
    }
    if placement.epoch > 0 {
        // The rest of the log will never arrive.
        holding::set_admission_index(store, id, 0);
    }
    force_voters(&store.group(id).map_err(unreadable)?, node, &voters).map_err(unreadable)
}

fn take_inventory(store: &Store, options: &RecoverOptions) -> Result<Inventory, RecoverError> {
    let recovery = Recovery::load(store).map_err(unreadable)?;
    if recovery.status_on_disk(DIRECTORY).lacks_state() {
        return Err(RecoverError::Incomplete("the directory".into()));
    }
    let rows = GroupRows::new(store.group(DIRECTORY).map_err(unreadable)?);
    if directory::nodes(&rows).map_err(unreadable)?.is_empty() {
        return Err(RecoverError::Nothing(options.data_dir.clone()));
    }
    let voters = stored_membership(store, DIRECTORY).map_err(unreadable)?;
    if !voters.voters().contains(&options.node) || crate::roster::was_removed(store)? {
        return Err(RecoverError::NoVote);
    }
    let mut inventory = Inventory::default();
    let next = directory::next_group(&rows).map_err(unreadable)?;
    for group in 1..next {
        let found = moves::placed_channel(&rows, group).map_err(unreadable)?;
        let Some((found, placement)) = found else {
            continue;
        };
        let id = GroupId(group);
        let is_forgotten = recovery.may_affect(id)
            && store
                .fact(&recovered_fact(id))
                .map_err(unreadable)?
                .is_none();
        let is_here = placement.voters.contains(&options.node)
            || (placement.is_held_by(options.node)
                && store.position(id).map_err(unreadable)?.last.is_some());
        if !is_here || is_forgotten || store.loss(id).is_some() {
            inventory.missing += 1;
            if inventory.missing_names.len() < LISTED_MAX {
                inventory.missing_names.push(found.name);
            }
            continue;
        }
        let head = store
            .state_row(id, &channel::head_key())
            .map_err(unreadable)?;
        let head = channel::decode_head(head.as_deref()).map_err(unreadable)?;
        inventory.channels += 1;
        inventory.messages += head.seq;
        let written = Some(head.clock_ms).filter(|_| head.pos() > Pos::default());
        inventory.newest_ms = inventory.newest_ms.max(written);
    }
    Ok(inventory)
}

fn unreadable(error: impl std::fmt::Display) -> RecoverError {
    RecoverError::Read(error.to_string())
}
