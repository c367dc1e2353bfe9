//! Removes the names of former members and grantees from the directory's change logs.

use std::time::Duration;

use accord_machine::Operation;
use accord_machine::ToCommand;
use accord_machine::directory;
use accord_machine::directory::ForgetNames;
use accord_runtime::pause;

use super::Erasure;
use super::blocking;
use crate::api::ReadError;
use crate::api::storage_error;

/// The time that nodes get to read the newest entries. A node that misses one must reconnect its `me` sockets.
const READ_DELAY: Duration = Duration::from_secs(1);

impl Erasure {
    /// Returns once this node has applied the removal, which queues the directory for review.
    pub(super) async fn forget_names(&self) -> Result<(), ReadError> {
        let rows = self.groups.opened_directory().await.rows.clone();
        if directory::level(&rows).map_err(storage_error)? < ForgetNames::LEVEL {
            return Ok(());
        }
        let found = blocking(move || ForgetNames::find(&rows).map_err(storage_error));
        let Some(forget) = found.await? else {
            return Ok(());
        };
        pause(READ_DELAY).await;
        let directory = self.groups.directory();
        // A rejection means that another node was faster.
        let _ = directory
            .propose::<ForgetNames>(forget.to_command())
            .await?;
        directory.is_caught_up().await
    }
}
