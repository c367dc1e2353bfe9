//! Follows the active feature level, and raises it once all nodes have supported a higher one for long enough.

use std::time::Duration;

use accord_machine::DIRECTORY;
use accord_machine::ToCommand;
use accord_machine::directory;
use accord_machine::directory::roster::NodeState;
use tokio::time::Instant;

use super::directory::DirectoryWatch;
use super::directory::Watched;
use super::runner::Controller;
use super::runner::Next;
use super::scrub;
use crate::api::ReadError;
use crate::api::storage_error;

/// The interval between checks of the levels that the nodes support.
const CHECK_INTERVAL: Duration = Duration::from_secs(5);
/// The time for which all nodes must support a higher level before it is activated. An upgrade can be rolled
/// back until then.
const LEVEL_RAISE_DELAY: Duration = Duration::from_secs(600);

pub(crate) struct FeatureLevel {
    directory: Watched,
    /// The next level, and the time since which all nodes have supported it.
    rising: Option<(u32, Instant)>,
}

impl FeatureLevel {
    pub(crate) async fn start(directory: DirectoryWatch) -> Self {
        FeatureLevel {
            directory: directory.of(|it| it.level + it.roster).await,
            rising: None,
        }
    }
}

impl Controller for FeatureLevel {
    const NAME: &'static str = "feature-level";

    async fn step(&mut self) -> Result<Next, ReadError> {
        let (groups, replica) = (&self.directory.groups, &self.directory.replica);
        let (ctx, witness) = (&groups.ctx, &groups.witness);
        let level = directory::level(&replica.rows).map_err(storage_error)?;
        witness.set_level(level);
        // A start that cannot read the directory needs this answer. A directory that is set aside is not complete.
        if level >= scrub::LEVEL && ctx.store.loss(DIRECTORY).is_none() {
            let nodes = ctx.roster.latest().nodes(|it| it != NodeState::Joining);
            ctx.store.set_has_peers(nodes.len() > 1);
        }
        let is_whole = witness.others().iter().all(|node| ctx.is_up(*node));
        let next = witness
            .level_offered_by_all()
            .filter(|next| is_whole && *next > level);
        let continued = self.rising.filter(|(rising, _)| Some(*rising) == next);
        self.rising = continued.or(next.map(|next| (next, Instant::now())));
        let leads = replica.consensus.leadership().confirmed() == Some(ctx.node());
        let is_due =
            |(_, since): &mut (u32, Instant)| leads && since.elapsed() >= LEVEL_RAISE_DELAY;
        if let Some((level, _)) = self.rising.take_if(is_due) {
            tracing::info!(
                level,
                "all nodes support a higher feature level: activating it"
            );
            // A later step sees whether it was applied.
            let command = directory::RaiseLevel { level }.to_command();
            drop(groups.directory().lane().submit(command));
        }
        Ok(Next::Beat(CHECK_INTERVAL))
    }

    async fn event(&mut self) {
        self.directory.changed().await;
    }
}
