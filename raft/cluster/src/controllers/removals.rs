//! Rewrites the relations that a removal from a server has ended (docs/adr/0055). Only the directory's leader does so,
//! one command at a time.

use std::time::Duration;

use accord_machine::ToCommand;
use accord_machine::directory::ContinueRemoval;
use accord_machine::directory::server_members::Removals;

use super::directory::DirectoryWatch;
use super::directory::Watched;
use super::runner::Controller;
use super::runner::Next;
use crate::api::Consistency;
use crate::api::ReadError;
use crate::api::storage_error;

/// The interval at which a follower checks whether it has become the leader, while a removal is unfinished.
const FOLLOWER_INTERVAL: Duration = Duration::from_secs(1);

pub(crate) struct FinishRemovals(Watched);

impl FinishRemovals {
    pub(crate) async fn start(directory: DirectoryWatch) -> Self {
        FinishRemovals(directory.of(|it| it.removals).await)
    }
}

impl Controller for FinishRemovals {
    const NAME: &'static str = "removals";

    async fn step(&mut self) -> Result<Next, ReadError> {
        let replica = &self.0.replica;
        if Removals::of(&replica.rows)
            .map_err(storage_error)?
            .unfinished
            == 0
        {
            return Ok(Next::Event);
        }
        if !replica.consensus.leadership().is_this_node() {
            return Ok(Next::after(FOLLOWER_INTERVAL));
        }
        let (directory, command) = (self.0.groups.directory(), ContinueRemoval.to_command());
        let Ok(()) = directory.propose::<ContinueRemoval>(command).await?;
        directory.caught_up(Consistency::Stale).await?;
        Ok(Next::Now)
    }

    async fn event(&mut self) {
        self.0.changed().await;
    }
}
