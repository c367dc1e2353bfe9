//! Proposes the commands that remove the remaining directory rows of deleted objects. Only the directory's
//! leader does so, one command at a time.

use accord_machine::ToCommand;
use accord_machine::directory::Purge;
use accord_machine::directory::deletion;
use accord_runtime::pause;

use super::RETRY_DELAY;
use crate::api::Consistency;
use crate::api::ReadError;
use crate::api::storage_error;
use crate::groups::Groups;
use crate::groups::group::Replica;
use crate::groups::group::outbox::CommandOutcome;

pub(super) async fn run(groups: &Groups, directory: &Replica) -> Result<(), ReadError> {
    let mut stopped = groups.deletions_stopped.subscribe();
    loop {
        while let Some(object) = deletion::unpurged(&directory.rows).map_err(storage_error)? {
            let leads = directory.consensus.leadership().is_this_node();
            if !leads || !propose(groups, Purge { object }).await {
                pause(RETRY_DELAY).await;
            }
        }
        // Every purge begins with an entry in the log of deletions.
        stopped.changed().await.map_err(|_| ReadError::Stopping)?;
    }
}

/// Returns whether the command was applied, and its rows can be read.
async fn propose(groups: &Groups, purge: Purge) -> bool {
    let directory = groups.directory();
    let Some(response) = directory.lane().submit(purge.to_command()) else {
        return false;
    };
    matches!(response.await, Ok(CommandOutcome::Applied(_)))
        && directory.caught_up(Consistency::Stale).await.is_ok()
}
