//! Proposes the commands that remove the remaining directory rows of deleted objects. Only the directory's
//! leader does so, one command at a time.

use accord_machine::ToCommand;
use accord_machine::directory::Purge;
use accord_machine::directory::deletion;

use super::RETRY_DELAY;
use crate::api::Consistency;
use crate::api::ReadError;
use crate::api::storage_error;
use crate::controllers::directory::DirectoryWatch;
use crate::controllers::directory::Watched;
use crate::controllers::runner::Controller;
use crate::controllers::runner::Next;
use crate::groups::Groups;

pub(crate) struct PurgeRows(Watched);

impl PurgeRows {
    pub(crate) async fn start(directory: DirectoryWatch) -> Self {
        // Every purge begins with an entry in the log of deletions.
        PurgeRows(directory.of(|it| it.deletions).await)
    }
}

impl Controller for PurgeRows {
    const NAME: &'static str = "deletion-purge";

    async fn step(&mut self) -> Result<Next, ReadError> {
        let directory = &self.0.replica;
        let Some(object) = deletion::unpurged(&directory.rows).map_err(storage_error)? else {
            return Ok(Next::Event);
        };
        let leads = directory.consensus.leadership().is_this_node();
        Ok(
            match leads && propose(&self.0.groups, Purge { object }).await {
                true => Next::Now,
                false => Next::after(RETRY_DELAY),
            },
        )
    }

    async fn event(&mut self) {
        self.0.changed().await;
    }
}

/// Returns whether the command was applied, and its rows can be read.
async fn propose(groups: &Groups, purge: Purge) -> bool {
    let directory = groups.directory();
    directory.propose::<Purge>(purge.to_command()).await.is_ok()
        && directory.caught_up(Consistency::Stale).await.is_ok()
}
