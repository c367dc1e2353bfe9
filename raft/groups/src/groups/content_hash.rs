//! Hashes the content of a replica, which is equal on all replicas that have applied the same entries.
//!
//! The functions block on disk I/O. They call `pace` between rows and between pages, and end if it fails.

use accord_consensus::SnapshotRows;
use accord_machine::MachineError;
use accord_machine::channel::History;
use accord_machine::channel::LogicalHash;
use accord_machine::channel::PageLimit;
use accord_storage as storage;
use accord_storage::Order;
use sha2::Digest as _;
use sha2::Sha256;

/// The messages that are in memory at a time.
const PAGE: PageLimit = PageLimit {
    items: 500,
    bytes: 1 << 20,
};

type Pace<'a> = &'a mut dyn FnMut() -> Result<(), storage::Error>;

#[derive(Debug, thiserror::Error)]
pub enum HashError {
    #[error("{0}")]
    Unreadable(String),
    /// The data was read correctly, but is incomplete or cannot be decoded.
    #[error("{0}")]
    Malformed(String),
}

impl From<storage::Error> for HashError {
    fn from(error: storage::Error) -> Self {
        HashError::Unreadable(error.to_string())
    }
}

impl From<MachineError> for HashError {
    fn from(error: MachineError) -> Self {
        match error {
            MachineError::View(_) => HashError::Unreadable(error.to_string()),
            MachineError::Row(_) | MachineError::Entry { .. } => {
                HashError::Malformed(error.to_string())
            }
        }
    }
}

/// Computes a channel's [`LogicalHash`].
pub fn of_channel(view: &storage::Snapshot, pace: Pace<'_>) -> Result<[u8; 32], HashError> {
    let mut hash = LogicalHash::default();
    view.for_each_state_row(|key, value| {
        hash.add_row(key, value)?;
        pace().map_err(HashError::from)
    })??;
    let rows = SnapshotRows::new(view.clone());
    let history = History::new(&rows)?;
    let mut next = history.head().oldest();
    while next <= hash.head() {
        let page = history.page(next, Order::Ascending, PAGE)?;
        let missing = || HashError::Malformed(format!("the messages from {next} on are missing"));
        next = page.last().ok_or_else(missing)?.seq + 1;
        page.iter().for_each(|message| hash.add_message(message));
        pace()?;
    }
    Ok(hash.finish())
}

/// Hashes all state rows, which are the whole content of the directory.
pub fn of_rows(view: &storage::Snapshot, pace: Pace<'_>) -> Result<[u8; 32], HashError> {
    let mut hash = Sha256::new();
    view.for_each_state_row(|key, value| {
        for bytes in [key, value] {
            hash.update((bytes.len() as u64).to_le_bytes());
            hash.update(bytes);
        }
        pace()
    })??;
    Ok(hash.finalize().into())
}
