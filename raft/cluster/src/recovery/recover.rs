//! `accord recover`: one node's copy of the data counts from now on, because the others are lost for good.
//!
//! Nothing is changed but the era ([`crate::witness`]). Nodes of an earlier one are refused; those that rejoin
//! with an empty disk get everything from this one.

use std::path::PathBuf;

use accord_consensus::GroupRows;
use accord_machine::DIRECTORY;
use accord_machine::channel;
use accord_machine::directory;
use accord_runtime::clock;
use accord_storage as storage;
use accord_storage::GroupId;
use accord_storage::Store;
use accord_transport::NodeId;

use super::state::COMPLETE_FACT;
use super::state::Recovery;
use super::state::mark_of;
use crate::api::StartError;
use crate::witness;

/// Channels that are named in a plan; the others are counted.
const NAMED_MAX: usize = 20;

/// Which copy is to count.
#[derive(Clone, Debug)]
pub struct RecoverOptions {
    pub cluster: String,
    pub node: NodeId,
    pub others: Vec<NodeId>,
    pub data_dir: PathBuf,
}

/// What a node's copy holds.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Inventory {
    /// Channels that this node has a copy of, and the messages in them.
    pub channels: u64,
    pub messages: u64,
    /// When the newest of these messages was written, Unix milliseconds.
    pub newest_ms: Option<u64>,
    /// Channels that only other nodes had: they will be empty.
    pub missing: u64,
    /// The names of some of them.
    pub missing_names: Vec<String>,
}

/// Why a copy cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum RecoverError {
    #[error("{0}")]
    Open(#[from] storage::OpenError),
    #[error("{0}")]
    Unusable(#[from] StartError),
    #[error("the data could not be read: {0}")]
    Read(String),
    #[error("there is no cluster's data in {}", .0.display())]
    Nothing(PathBuf),
    #[error(
        "this node was getting its own data back from the others and has not got all of it: {0} is no whole \
         copy"
    )]
    Incomplete(String),
}

/// One node's store, held so that no process changes it between the look and the decision.
pub struct Recoverable {
    options: RecoverOptions,
    store: Store,
    inventory: Inventory,
}

impl Recoverable {
    /// Looks at what the copy holds, and changes nothing.
    ///
    /// # Errors
    /// See [`RecoverError`].
    pub fn open(options: RecoverOptions) -> Result<Recoverable, RecoverError> {
        let dir = &options.data_dir;
        if !storage::check_data_dir(dir, &options.cluster, options.node)? {
            return Err(RecoverError::Nothing(dir.clone()));
        }
        let store = Store::open(storage::Options::to_look(
            dir,
            &options.cluster,
            options.node,
        ))?;
        witness::check_stored_level(&store)?;
        let inventory = look(&store, &options)?;
        Ok(Recoverable {
            options,
            store,
            inventory,
        })
    }

    pub fn inventory(&self) -> &Inventory {
        &self.inventory
    }

    /// Makes this copy the one that counts.
    ///
    /// # Errors
    /// If the store cannot be written.
    pub fn begin(self) -> Result<(), RecoverError> {
        let RecoverOptions { node, others, .. } = &self.options;
        // It waits for nobody any more.
        let whole = self.store.set_fact(COMPLETE_FACT, &[1]);
        whole.map_err(unreadable)?;
        witness::begin_era(&self.store, *node, others, clock::now_ms()).map_err(unreadable)
    }
}

fn look(store: &Store, options: &RecoverOptions) -> Result<Inventory, RecoverError> {
    let recovery = Recovery::load(store).map_err(unreadable)?;
    if recovery.concerns(DIRECTORY) {
        return Err(RecoverError::Incomplete("the directory".into()));
    }
    let rows = GroupRows::new(store.group(DIRECTORY).map_err(unreadable)?);
    if directory::nodes(&rows).map_err(unreadable)?.is_empty() {
        return Err(RecoverError::Nothing(options.data_dir.clone()));
    }
    let mut inventory = Inventory::default();
    let next = directory::next_group(&rows).map_err(unreadable)?;
    for group in 1..next {
        let found = directory::channel_of_group(&rows, group).map_err(unreadable)?;
        let Some(found) = found else {
            continue;
        };
        let id = GroupId(group);
        let is_forgotten =
            recovery.concerns(id) && store.fact(&mark_of(id)).map_err(unreadable)?.is_none();
        if !found.replicas.contains(&options.node) || is_forgotten {
            inventory.missing += 1;
            if inventory.missing_names.len() < NAMED_MAX {
                inventory.missing_names.push(found.name);
            }
            continue;
        }
        let head = store
            .state_row(id, &channel::head_key())
            .map_err(unreadable)?;
        let head = channel::head_of(head.as_deref()).map_err(unreadable)?;
        inventory.channels += 1;
        inventory.messages += head.seq;
        let written = Some(head.clock_ms).filter(|_| head.seq > 0);
        inventory.newest_ms = inventory.newest_ms.max(written);
    }
    Ok(inventory)
}

fn unreadable(error: impl std::fmt::Display) -> RecoverError {
    RecoverError::Read(error.to_string())
}
