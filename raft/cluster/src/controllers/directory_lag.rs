//! Catches up this node's copy of the directory whenever it may be behind. The node is not ready until then.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::watch;

use super::runner::Controller;
use super::runner::Next;
use super::runner::changed;
use crate::api::ReadError;
use crate::groups::Groups;

/// The delay before the next attempt. It does not grow, because it delays the node's readiness.
const RETRY_DELAY: Duration = Duration::from_millis(20);

pub(crate) struct CatchUpDirectory {
    groups: Arc<Groups>,
    suspicions: watch::Receiver<u64>,
}

impl CatchUpDirectory {
    pub(crate) async fn start(groups: Arc<Groups>) -> Self {
        groups.opened_directory().await;
        let suspicions = groups.ctx.directory_lag.suspicions();
        CatchUpDirectory { groups, suspicions }
    }
}

impl Controller for CatchUpDirectory {
    const NAME: &'static str = "directory-catch-up";

    async fn step(&mut self) -> Result<Next, ReadError> {
        let (ctx, directory) = (&self.groups.ctx, self.groups.directory());
        let suspicions = *self.suspicions.borrow_and_update();
        // A read without a leader would only start more searches for one.
        let has_leader = directory.status().leader.is_some_and(|it| ctx.is_up(it));
        // A long catch-up outlasts several reads, so a timeout is not a failure.
        if !has_leader || directory.is_caught_up().await.is_err() {
            return Ok(Next::after(RETRY_DELAY));
        }
        ctx.directory_lag.clear(suspicions);
        Ok(Next::Event)
    }

    async fn event(&mut self) {
        changed(&mut self.suspicions).await;
    }
}
