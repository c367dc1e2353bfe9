//! Carries out the deletions that the directory records (docs/adr/0039).
//!
//! ```text
//! directory: Delete ─▶ log of deletions ─▶ every node: stop the group, fsync ─▶ destroy its data
//!                │                                         ╰─▶ confirm to the deleting node ─▶ acknowledge
//!                ╰─▶ the directory's leader: Purge, until no row is left
//! ```
//!
//! No deleted channel is woken. Every step follows from the directory's rows alone, so it continues after a
//! crash, and on a node that was down.
//!
//! Invariants:
//! - A replica never opens once the local directory shows its channel as deleted (`groups/open.rs`).
//! - A node confirms a deletion, or destroys a replica, only after the deletion is fsynced in its directory
//!   rows. The replica therefore stays closed after a restart.

pub(crate) mod confirm;
pub(crate) mod destroy;
pub(crate) mod purge;
pub(crate) mod stop;

use std::time::Duration;

use crate::api::ReadError;
use crate::api::storage_error;
use crate::context::Context;

pub(crate) use destroy::pending;

/// The delay before a failed or blocked step is retried.
const RETRY_DELAY: Duration = Duration::from_millis(250);

/// Stores a number as a fact. The fsync also covers every earlier write to the store.
async fn persist(ctx: &Context, name: &'static str, number: u64) -> Result<(), ReadError> {
    let store = ctx.store.clone();
    blocking(move || {
        store
            .set_fact(name, &number.to_le_bytes())
            .map_err(storage_error)
    })
    .await
}

async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> Result<T, ReadError> + Send + 'static,
) -> Result<T, ReadError> {
    let result = accord_runtime::blocking(work).await;
    result.unwrap_or(Err(ReadError::Stopping))
}
