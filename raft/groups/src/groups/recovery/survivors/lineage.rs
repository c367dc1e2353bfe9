//! Records the era from which `accord recover` has taken a store's data.

use accord_machine::DIRECTORY;
use accord_storage as storage;
use accord_storage::Store;
use accord_transport::codec;
use bincode::Decode;
use bincode::Encode;

use crate::witness;
use crate::witness::era::Era;

const LINEAGE_FACT: &str = "recovered from";

#[derive(Encode, Decode)]
struct Lineage {
    previous: Era,
    /// The term and index of the directory's last entry at the recovery. The first leader appends another.
    directory_end: Option<(u64, u64)>,
}

/// Records the lineage of a store that is about to begin a new era. Blocks until the fsync completes.
///
/// # Errors
/// If the store fails.
pub fn record(store: &Store) -> Result<(), storage::Error> {
    let lineage = Lineage {
        previous: era_of_data(store)?,
        directory_end: directory_end(store)?,
    };
    store.set_fact(LINEAGE_FACT, &codec::encode(&lineage))
}

/// Returns the era before this store's last recovery.
pub(super) fn previous_era(store: &Store) -> Result<Option<Era>, storage::Error> {
    Ok(witness::fact::<Lineage>(store, LINEAGE_FACT)?.map(|it| it.previous))
}

/// Returns the era in which the logs were last written. A recovery that never had a majority does not count, so an
/// operator can repeat the command, or run it on several nodes.
pub(super) fn era_of_data(store: &Store) -> Result<Era, storage::Error> {
    match witness::fact::<Lineage>(store, LINEAGE_FACT)? {
        Some(lineage) if lineage.directory_end == directory_end(store)? => Ok(lineage.previous),
        _ => witness::stored_era(store),
    }
}

fn directory_end(store: &Store) -> Result<Option<(u64, u64)>, storage::Error> {
    Ok(store
        .position(DIRECTORY)?
        .last
        .map(|it| (it.term, it.index)))
}
