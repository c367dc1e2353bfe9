//! How a replica is opened: what it waits for, what it may do, and who is notified of what it commits.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use accord_consensus::Commits;
use accord_consensus::Consensus;
use accord_consensus::GroupRows;
use accord_consensus::Opening;
use accord_machine::DIRECTORY;
use accord_machine::Kind;

use super::Groups;
use crate::api::ReadError;
use crate::group::GroupHandle;
use crate::group::Replica;
use crate::group::storage_error;
use crate::group::tap::Tap;
use crate::recovery::promise::promise;

/// How long an opening waits for the directory's record of a channel that nothing is known of here.
const DIRECTORY_WAIT: Duration = Duration::from_secs(1);

impl Groups {
    pub(super) async fn open_replica(
        &self,
        group: &GroupHandle,
    ) -> Result<Arc<Replica>, ReadError> {
        let (ctx, id) = (&self.ctx, group.id);
        if let Some(before) = group.before() {
            before.ended().await;
        }
        // What this node has promised may be more than its disk says, if that is an older copy.
        self.witness.wait_for_introductions().await;
        let (turn, stored) = loop {
            let turn = self.openings.turn(group.is_wanted()).await;
            if ctx.is_stopping() {
                return Err(ReadError::Stopping);
            }
            let stored = ctx.store.group(id).map_err(storage_error)?;
            if !stored.is_pristine() || id == DIRECTORY || group.has_record() {
                break (turn, stored);
            }
            // Others need not wait for the directory.
            drop((stored, turn));
            self.wait_for_channel(group).await?;
            group.keep_turn();
        };
        let recovering = group.is_recovering();
        let may_resume = self.registry.take_led(id);
        if recovering && stored.vote().is_none() {
            promise(&self.recovery, &self.witness, group, &stored).await?;
        }
        // It applies before anybody can find it here, and so delivers from the beginning.
        let tap = Arc::new(Tap::new(
            Arc::clone(&ctx.delivery),
            id,
            self.feeds.of(id).unwrap_or_default(),
            Arc::clone(&self.timers),
            Arc::clone(&ctx.clocks),
            ctx.store.recent(),
        ));
        let opening = Opening {
            may_campaign: !recovering,
            may_resume,
            may_begin: id.0 >= self.bootstrapped_before.load(Ordering::Acquire),
            replicas: match id == DIRECTORY {
                true => None,
                false => group.replicas().filter(|_| group.is_here() && !recovering),
            },
            turn,
        };
        let kind = match id == DIRECTORY {
            true => Kind::Directory,
            false => Kind::Channel,
        };
        let commits = Arc::clone(&tap) as Arc<dyn Commits>;
        let links = Arc::clone(ctx);
        let peer = move |node| links.peer(node);
        let consensus = Consensus::open(
            &self.consensus,
            kind,
            stored.clone(),
            commits,
            opening,
            peer,
        );
        let consensus = consensus.await.map_err(storage_error)?;
        tap.begin(consensus.progress().borrow().head);
        self.opened.fetch_add(1, Ordering::Relaxed);
        let rows = GroupRows::new(stored);
        Ok(Arc::new(Replica::new(consensus, tap, rows)))
    }

    /// Waits until this node's directory lists the channel, of which there is nothing else here yet that a replica
    /// could begin with: a peer may have learned of it sooner.
    async fn wait_for_channel(&self, group: &GroupHandle) -> Result<(), ReadError> {
        group.learn();
        if group.has_record() {
            return Ok(());
        }
        let directory = self.directory();
        if directory.open_replica().is_none() {
            return Err(ReadError::NoLeader);
        }
        let caught_up = tokio::time::timeout(DIRECTORY_WAIT, directory.is_caught_up());
        caught_up.await.unwrap_or(Err(ReadError::NoLeader))?;
        group.learn();
        match group.has_record() {
            true => Ok(()),
            false => Err(ReadError::NotFound),
        }
    }
}
