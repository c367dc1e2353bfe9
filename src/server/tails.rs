//! Evicts the tails of idle channels while the tail memory is over its limit.

use std::sync::Arc;

use accord_raft::Controller;
use accord_raft::Next;
use accord_raft::ReadError;

use crate::ops::app::App;

pub struct EvictIdle(pub Arc<App>);

impl Controller for EvictIdle {
    const NAME: &'static str = "tidy-tails";

    async fn step(&mut self) -> Result<Next, ReadError> {
        self.0.hub.evict_idle();
        // Poll, because no event signals that a channel has become idle.
        Ok(Next::At(self.0.node.next_beat()))
    }
}
