//! `accord rejoin`: replaces a node's damaged store with an empty store that is marked as rejoining.

use std::path::PathBuf;

use accord_runtime::clock;
use accord_storage as storage;
use accord_storage::Store;
use accord_transport::NodeId;

use crate::groups::recovery::survivors::old_stores::Inheritance;
use crate::health::recovery::REJOIN_FACT;
use crate::health::restore_marker;

/// The options of `accord rejoin`.
#[derive(Clone, Debug)]
pub struct RejoinOptions {
    pub cluster: String,
    pub node: NodeId,
    pub data_dir: PathBuf,
    /// Delete the old store instead of keeping it for inspection.
    pub delete: bool,
}

/// The result of `accord rejoin`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Rejoined {
    pub old: OldData,
    /// The creation time of the new store, in Unix milliseconds. Peers accept the store because this is
    /// higher than the incarnation that they know.
    pub incarnation: u64,
}

/// The action taken on the old store.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum OldData {
    /// No old store existed.
    Nothing,
    MovedTo(PathBuf),
    Deleted,
}

/// Moves or deletes the old store, and creates an empty store that peers will accept for this node. The node
/// must not be running on any machine.
///
/// # Errors
/// `Locked` if the node is running on this machine. Also fails if the store belongs to another node, or on an
/// I/O error. The command is safe to retry.
pub fn rejoin(options: &RejoinOptions) -> Result<Rejoined, storage::OpenError> {
    let incarnation = clock::now_ms();
    let dir = &options.data_dir;
    let inheritance = Inheritance::read(dir, &options.cluster, options.node);
    // The file matters only if this call is interrupted, so a full disk must not prevent the rejoin.
    let _ = inheritance.save(dir, incarnation);
    let old = storage::set_aside(
        dir,
        &options.cluster,
        options.node,
        incarnation,
        options.delete,
    )?;
    let moved = match &old {
        storage::SetAsideOutcome::Moved(path) => Some(path.as_path()),
        _ => None,
    };
    let store = Store::open(storage::Options::new(dir, &options.cluster, options.node))?;
    let marked = inheritance.record(&store, dir, moved);
    let marked = marked.and_then(|()| store.set_fact(REJOIN_FACT, &incarnation.to_le_bytes()));
    drop(store);
    marked.map_err(|error| storage::OpenError::Engine {
        dir: dir.clone(),
        detail: error.to_string(),
    })?;
    restore_marker::remove_marker(dir).map_err(|source| storage::OpenError::Io {
        path: dir.clone(),
        source,
    })?;
    Ok(Rejoined {
        old: match old {
            storage::SetAsideOutcome::Nothing => OldData::Nothing,
            storage::SetAsideOutcome::Moved(path) => OldData::MovedTo(path),
            storage::SetAsideOutcome::Deleted => OldData::Deleted,
        },
        incarnation,
    })
}
