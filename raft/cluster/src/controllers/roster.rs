//! The task that follows the directory's roster, creates it, and announces this node's addresses.

use std::sync::Arc;
use std::time::Duration;

use accord_machine::directory;
use accord_machine::directory::Addresses;
use accord_machine::directory::MEMBERSHIP_LEVEL;
use accord_machine::directory::Reconcile;
use accord_runtime::pause;

use crate::api::NodeRecord;
use crate::context::Context;
use crate::groups::Groups;
use crate::groups::group::Replica;

/// The minimum interval between two reads of the roster. The directory can apply thousands of entries a second.
const READ_INTERVAL: Duration = Duration::from_millis(20);
/// The delay before a proposal is repeated.
const RETRY_DELAY: Duration = Duration::from_millis(250);

/// Runs until the node stops.
pub(crate) async fn run(groups: Arc<Groups>) {
    let work = async {
        let directory = groups.opened_directory().await;
        tokio::join!(
            follow(&groups.ctx, &directory),
            announce(&groups, &directory)
        );
    };
    groups.ctx.until_stopping(work).await;
}

/// Returns the step that creates the roster from this node's configuration.
pub(crate) fn create_roster(ctx: &Context) -> Reconcile {
    Reconcile::CreateRoster(ctx.options.nodes.iter().map(addresses).collect())
}

async fn follow(ctx: &Context, directory: &Replica) {
    let mut progress = directory.consensus.progress();
    let mut must_warn = ctx.options.nodes.len() == 1;
    loop {
        ctx.roster.refresh();
        if must_warn && ctx.nodes().len() > 1 {
            must_warn = false;
            tracing::warn!(
                "this node's file lists no other node. Add a [[node]] section for one, so that this node finds \
                 its cluster after the loss of its disk"
            );
        }
        pause(READ_INTERVAL).await;
        if progress.changed().await.is_err() {
            return;
        }
    }
}

/// Returns once the roster has this node's addresses. It does so once per process, so that two processes with one id
/// cannot take turns.
async fn announce(groups: &Groups, directory: &Replica) {
    let ctx = &groups.ctx;
    let own = ctx.options.nodes.iter().find(|it| it.node == ctx.node());
    let Some(own) = own.map(addresses) else {
        return;
    };
    let mut progress = directory.consensus.progress();
    while !directory::level(&directory.rows).is_ok_and(|level| level >= MEMBERSHIP_LEVEL) {
        if progress.changed().await.is_err() {
            return;
        }
    }
    loop {
        if groups.directory().is_caught_up().await.is_ok() {
            ctx.roster.refresh();
            let step = match ctx.roster.roster() {
                None => create_roster(ctx),
                Some(roster) => match roster.nodes.get(&own.node) {
                    Some(it) if (&it.api, &it.peer) != (&own.api, &own.peer) => {
                        tracing::info!(
                            api = own.api,
                            peer = own.peer,
                            "announcing this node's new addresses"
                        );
                        Reconcile::SetAddresses(own.clone())
                    }
                    Some(_) | None => return,
                },
            };
            groups.reconcile(&[step]).await;
        }
        pause(RETRY_DELAY).await;
    }
}

fn addresses(record: &NodeRecord) -> Addresses {
    Addresses {
        node: record.node,
        api: record.api.clone(),
        peer: record.peer.clone(),
    }
}
