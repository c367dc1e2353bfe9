//! Follows the directory's roster, creates it, and announces this node's addresses.

use std::sync::Arc;
use std::time::Duration;

use accord_machine::directory;
use accord_machine::directory::Addresses;
use accord_machine::directory::MEMBERSHIP_LEVEL;
use accord_machine::directory::Reconcile;
use accord_machine::directory::roster::Roster;
use accord_transport::Peer;
use tokio::sync::watch;

use super::directory::DirectoryWatch;
use super::directory::Watched;
use super::runner::Controller;
use super::runner::Next;
use crate::api::NodeRecord;
use crate::api::ReadError;
use crate::api::storage_error;
use crate::context::Context;
use crate::controllers::runner::changed;
use crate::groups::Groups;
use crate::rpc::Request;
use crate::witness::wire::Introduce;

/// The delay before a proposal is repeated.
const RETRY_DELAY: Duration = Duration::from_millis(250);
/// The interval between requests for the peers' rosters, and the timeout of each.
const FETCH_INTERVAL: Duration = Duration::from_secs(2);

/// Returns the step that creates the roster from this node's configuration.
pub(crate) fn create_roster(ctx: &Context) -> Reconcile {
    Reconcile::CreateRoster(ctx.options.nodes.iter().map(addresses).collect())
}

pub(crate) struct FollowRoster {
    directory: Watched,
    /// A change of era resets the view, without a change in the directory.
    views: watch::Receiver<Arc<Roster>>,
    must_warn: bool,
}

impl FollowRoster {
    pub(crate) async fn start(directory: DirectoryWatch) -> Self {
        let directory = directory.of(|it| it.roster).await;
        let ctx = &directory.groups.ctx;
        FollowRoster {
            views: ctx.roster.changes(),
            must_warn: ctx.options.nodes.len() == 1,
            directory,
        }
    }
}

impl Controller for FollowRoster {
    const NAME: &'static str = "roster";

    async fn step(&mut self) -> Result<Next, ReadError> {
        let ctx = &self.directory.groups.ctx;
        ctx.roster.refresh();
        if self.must_warn && ctx.nodes().len() > 1 {
            self.must_warn = false;
            tracing::warn!(
                "this node's file lists no other node. Add a [[node]] section for one, so that this node finds \
                 its cluster after the loss of its disk"
            );
        }
        Ok(Next::Event)
    }

    async fn event(&mut self) {
        tokio::select! {
            biased;
            () = self.directory.changed() => {}
            () = changed(&mut self.views) => {}
        }
    }
}

/// Ends once the roster has this node's addresses. It does so once per process, so that two processes with one id
/// cannot take turns.
pub(crate) struct Announce(Watched);

impl Announce {
    pub(crate) async fn start(directory: DirectoryWatch) -> Self {
        Announce(directory.of(|it| it.level).await)
    }
}

impl Controller for Announce {
    const NAME: &'static str = "addresses";

    async fn step(&mut self) -> Result<Next, ReadError> {
        let (groups, ctx) = (&self.0.groups, &self.0.groups.ctx);
        let own = ctx.options.nodes.iter().find(|it| it.node == ctx.node());
        let Some(own) = own.map(addresses) else {
            return Ok(Next::Never);
        };
        if directory::level(&self.0.replica.rows).map_err(storage_error)? < MEMBERSHIP_LEVEL {
            return Ok(Next::Event);
        }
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
                        Reconcile::SetAddresses(own)
                    }
                    Some(_) | None => return Ok(Next::Never),
                },
            };
            groups.reconcile(&[step]).await;
        }
        Ok(Next::after(RETRY_DELAY))
    }

    async fn event(&mut self) {
        self.0.changed().await;
    }
}

/// Repeats the introduction while this node rejoins and another is down. The directory cannot recover before every
/// possible voter has responded, and only an introduction can show that a dead node is no longer one.
pub(crate) struct FetchRoster(pub(crate) Arc<Groups>);

impl Controller for FetchRoster {
    const NAME: &'static str = "roster-fetch";

    async fn step(&mut self) -> Result<Next, ReadError> {
        let (groups, peers) = (&self.0, self.0.ctx.peers());
        if !groups.directory().replica_status().lacks_state() {
            return Ok(Next::Never);
        }
        let is_whole = peers.iter().all(Peer::is_up);
        for peer in peers.iter().filter(|peer| !is_whole && peer.is_up()) {
            let own = groups.witness.introduce().map_err(storage_error)?.into();
            if let Ok(theirs) = Introduce::call(peer, &own, FETCH_INTERVAL).await {
                let (witness, node) = (Arc::clone(&groups.witness), peer.node());
                let accept = move || witness.handle_introduction_response(node, Ok(&theirs));
                // The link's own introduction has reported any conflict.
                let _ = accord_runtime::blocking(accept).await;
            }
        }
        Ok(Next::after(FETCH_INTERVAL))
    }
}

fn addresses(record: &NodeRecord) -> Addresses {
    Addresses {
        node: record.node,
        api: record.api.clone(),
        peer: record.peer.clone(),
    }
}
