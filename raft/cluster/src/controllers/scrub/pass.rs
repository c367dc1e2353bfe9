//! Runs a pass over all of this node's data, periodically and on request. A restart continues the pass.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use accord_machine::DIRECTORY;
use accord_machine::directory;
use accord_runtime::lock::lock;
use accord_storage::GroupId;
use accord_transport::NodeId;
use accord_transport::Peer;
use tokio::sync::watch;

use super::Scrub;
use super::blocking;
use super::digests::GROUPS_MAX;
use super::pace::Pace;
use super::wire::LISTED_MAX;
use super::wire::Pass;
use super::wire::Phase;
use crate::api::ReadError;
use crate::api::storage_error;
use crate::controllers::completeness;
use crate::controllers::completeness::PAGE;
use crate::controllers::runner;
use crate::controllers::runner::Controller;
use crate::controllers::runner::Next;

/// The delay before a store's first pass, unless the interval is shorter. It also limits the effect of a clock's jump.
const WAIT_MAX: Duration = Duration::from_secs(3_600);
/// The pause between two steps of a periodic pass. It paces the steps that are too short to rest by themselves.
const STEP_PAUSE: Duration = Duration::from_millis(20);
/// The interval at which a pass checks whether the node has started.
const START_POLL: Duration = Duration::from_millis(200);

pub(crate) struct Passes {
    scrub: Arc<Scrub>,
    requested: watch::Receiver<()>,
}

impl Passes {
    pub(crate) fn new(scrub: Arc<Scrub>) -> Self {
        let requested = scrub.requested.subscribe();
        Passes { scrub, requested }
    }
}

impl Controller for Passes {
    const NAME: &'static str = "scrub";

    async fn step(&mut self) -> Result<Next, ReadError> {
        let scrub = &self.scrub;
        let (progress, phase) = {
            let state = lock(&scrub.state);
            (state.progress.clone(), state.phase)
        };
        let (ctx, interval) = (&scrub.ctx, scrub.ctx.options.scrub_interval);
        let left = match progress.last_ms {
            Some(ms) => interval.saturating_sub(Duration::from_millis(
                ctx.clocks.now_ms().saturating_sub(ms),
            )),
            None => interval
                .min(WAIT_MAX)
                .saturating_sub(Duration::from_millis(ctx.now_ms())),
        };
        match progress.pass {
            Some(pass) if pass.requested < progress.requested => {
                scrub.begin(progress.requested).await?
            }
            Some(pass) if pass.next_file <= pass.last_file => scrub.verify_file(pass).await?,
            Some(_) if phase == Phase::Starting => return Ok(Next::after(START_POLL)),
            Some(pass) => scrub.compare_page(pass).await?,
            None if left.is_zero() || scrub.is_requested() => {
                scrub.begin(progress.requested).await?
            }
            None => return Ok(Next::after(left.min(WAIT_MAX))),
        }
        Ok(match scrub.is_requested() {
            true => Next::Now,
            false => Next::after(STEP_PAUSE),
        })
    }

    async fn event(&mut self) {
        runner::changed(&mut self.requested).await;
    }
}

impl Scrub {
    /// Whether a pass has files left to verify.
    pub(super) fn is_verifying_files(&self) -> bool {
        let pass = lock(&self.state).progress.pass;
        pass.is_some_and(|pass| pass.next_file <= pass.last_file)
    }

    async fn begin(&self, requested: u64) -> Result<(), ReadError> {
        let (store, began_ms) = (self.ctx.store.clone(), self.ctx.clocks.now_ms());
        let pass = Pass {
            requested,
            began_ms,
            next_file: 0,
            last_file: blocking(move || store.begin_scrub().map_err(storage_error)).await?,
            next_group: 0,
        };
        self.update(|progress| progress.pass = Some(pass));
        Ok(())
    }

    async fn verify_file(self: &Arc<Self>, pass: Pass) -> Result<(), ReadError> {
        let scrub = Arc::clone(self);
        let verified = blocking(move || {
            let (store, mut pace) = (&scrub.ctx.store, Pace::new(&scrub, false));
            let verified = store.scrub_file(pass.next_file, pass.last_file, &mut || pace.step());
            verified.map_err(storage_error)
        });
        let (number, bytes) = verified.await?.unwrap_or((pass.last_file, 0));
        self.verified_bytes.fetch_add(bytes, Ordering::Relaxed);
        let next_file = number + 1;
        self.update(|progress| progress.pass = Some(Pass { next_file, ..pass }));
        Ok(())
    }

    async fn compare_page(self: &Arc<Self>, pass: Pass) -> Result<(), ReadError> {
        let end = directory::next_group(&self.ctx.directory_rows()).map_err(storage_error)?;
        if pass.next_group >= end || !self.has_level() {
            let took_ms = self.ctx.clocks.now_ms().saturating_sub(pass.began_ms);
            tracing::info!(took_ms, "a scrub is complete");
            self.update(|progress| {
                (progress.completed, progress.last_ms) = (pass.requested, Some(pass.began_ms));
                progress.pass = None;
            });
            return Ok(());
        }
        if pass.next_group.is_multiple_of(PAGE as u64) {
            let peers = Vec::from_iter(self.ctx.peers().iter().map(Peer::node));
            let page = pass.next_group..end.min(pass.next_group + PAGE as u64);
            self.hibernation.compare(page, &peers).await?;
        }
        let (scrub, next_group) = (
            Arc::clone(self),
            end.min(pass.next_group + GROUPS_MAX as u64),
        );
        let page = pass.next_group..next_group;
        let partners = blocking(move || scrub.partners(pass.next_group..next_group)).await?;
        let mut diverged = lock(&self.state).progress.diverged.clone();
        diverged.retain(|id, _| {
            !page.contains(id) || partners.values().flatten().any(|it| it.0 == *id)
        });
        for (node, groups) in partners {
            let Some(peer) = self.ctx.peer(node) else {
                continue;
            };
            for (id, is_equal) in self.compare(&peer, &groups).await? {
                if is_equal {
                    // Another replica stands in for one that is down, and says nothing about that one.
                    diverged.retain(|group, with| {
                        *group != id.0 || (*with != node && !self.ctx.is_up(*with))
                    });
                } else {
                    tracing::error!(
                        group = id.0,
                        peer = node,
                        "two replicas differ at the same position"
                    );
                    diverged.extend((diverged.len() < LISTED_MAX).then_some((id.0, node)));
                }
            }
        }
        self.update(|progress| {
            (progress.pass, progress.diverged) = (Some(Pass { next_group, ..pass }), diverged)
        });
        Ok(())
    }

    /// Assigns each local replica to the next voter that is available. The comparisons of all nodes form a ring, so
    /// each replica is hashed twice, however many there are.
    fn partners(&self, page: Range<u64>) -> Result<BTreeMap<NodeId, Vec<GroupId>>, ReadError> {
        let (ctx, mut partners) = (&self.ctx, BTreeMap::<_, Vec<_>>::new());
        for id in page.map(GroupId) {
            let mut voters = self.possible_voters(id)?;
            let is_held = voters.contains(&ctx.node());
            voters.retain(|node| is_held && *node != ctx.node() && ctx.is_available(*node));
            if let Some(next) = voters
                .into_iter()
                .min_by_key(|node| (*node < ctx.node(), *node))
            {
                partners.entry(next).or_default().push(id);
            }
        }
        Ok(partners)
    }

    /// Like [`Scrub::voters`], but returns all nodes if damage to the directory hides the voters.
    pub(super) fn possible_voters(&self, id: GroupId) -> Result<Vec<NodeId>, ReadError> {
        match self.voters(id) {
            Err(ReadError::Damaged) => Ok(self.ctx.nodes()),
            voters => voters,
        }
    }

    /// Returns a group's voters according to the local directory. A deleted channel has none.
    pub(super) fn voters(&self, id: GroupId) -> Result<Vec<NodeId>, ReadError> {
        if id == DIRECTORY {
            return Ok(self.ctx.nodes());
        }
        Ok(completeness::voters(&self.ctx, id)?.unwrap_or_default())
    }
}
