//! Fills the holes of a replica of which no copy is intact, from the copies that are damaged elsewhere.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use accord_consensus::completion;
use accord_runtime::pause;
use accord_storage::Excerpt;
use accord_storage::GroupId;
use accord_storage::Hole;
use accord_storage::Wanted;
use accord_transport::NodeId;
use accord_transport::Rejection;
use tokio::time::Instant;

use super::Scrub;
use super::blocking;
use crate::api::ReadError;
use crate::api::storage_error;
use crate::groups::group::Replica;
use crate::rpc::Request;
use crate::rpc::format::Bincode;

/// Enough for two keys, and for a frame.
const QUESTION_BYTES_MAX: usize = 16 << 10;
const EXCERPT_BYTES_MAX: usize = 16 << 20;
const DEADLINE: Duration = Duration::from_secs(30);
/// The time after which other repairs get their turn. The next attempt continues with the rest of a hole.
const TURN_MAX: Duration = Duration::from_secs(15);
/// The number of times that all replicas are asked for the same data. In a busy group, their positions often differ.
const ROUNDS_MAX: usize = 5;
/// The time that this replica gets to reach the position of a source.
const CATCH_UP_TIME: Duration = Duration::from_millis(200);

/// Requests a range of a replica. The response is `None` if the replica cannot be trusted.
pub(crate) struct ReadExcerpt;

impl Request for ReadExcerpt {
    const KIND: u8 = 69;
    const LEVEL: u32 = 12;
    type Body = Bincode<(u64, Wanted), QUESTION_BYTES_MAX>;
    type Response = Bincode<Option<Excerpt>, EXCERPT_BYTES_MAX>;
}

impl Scrub {
    pub(crate) async fn serve_excerpt(
        self: Arc<Self>,
        _: NodeId,
        (id, wanted): (u64, Wanted),
    ) -> Result<Option<Excerpt>, Rejection> {
        let read = blocking(move || {
            let (store, id) = (&self.ctx.store, GroupId(id));
            let status = self.recovery.status_on_disk(id);
            if status.lacks_state() || store.damage().malformed.contains(&id) {
                return Ok(None);
            }
            let excerpt = store.snapshot(id).and_then(|it| it.excerpt(wanted));
            excerpt.map_err(storage_error)
        });
        read.await.map_err(Rejection::of)
    }

    /// Returns whether a hole in one of `groups` has been filled, or was shrinking when the turn ended.
    pub(super) async fn patch(self: &Arc<Self>, groups: &BTreeSet<GroupId>) -> bool {
        let (store, groups) = (self.ctx.store.clone(), Vec::from_iter(groups.clone()));
        let holes = blocking(move || store.holes(&groups).map_err(storage_error)).await;
        let holes = holes.inspect_err(|error| tracing::warn!(%error, "damage cannot be located"));
        let mut holes = holes.unwrap_or_default();
        // Holes that nobody can fill must not use up every turn.
        let first = accord_runtime::random() as usize % holes.len().max(1);
        holes.rotate_left(first);
        let (until, mut has_filled) = (Instant::now() + TURN_MAX, false);
        for hole in holes.into_iter().take_while(|_| Instant::now() < until) {
            let group = hole.group().0;
            match self.fill(hole, until).await {
                Ok(()) => {
                    tracing::warn!(group, "damaged data was patched from other replicas");
                    has_filled = true;
                }
                Err(error) => tracing::debug!(group, %error, "damaged data cannot be patched"),
            }
        }
        has_filled
    }

    async fn fill(self: &Arc<Self>, mut hole: Hole, until: Instant) -> Result<(), ReadError> {
        let (id, node) = (hole.group(), self.ctx.node());
        let group = self.groups.get(id);
        group.load_record();
        let replica = match group.replica().await {
            Err(_) if self.ctx.store.is_halted(id) => None,
            opened => Some(opened?),
        };
        // This replica is a source too, because a hole includes the readable keys on both sides.
        let mut sources = self.possible_voters(id)?;
        sources.retain(|it| *it == node || self.ctx.is_up(*it));
        let (mut failures, mut has_shrunk) = (0, false);
        while !hole.is_empty() {
            if Instant::now() >= until {
                return has_shrunk.then_some(()).ok_or(ReadError::Busy);
            }
            if failures >= ROUNDS_MAX * sources.len() {
                return Err(ReadError::Damaged);
            }
            let excerpt = self.fetch_excerpt(sources[0], &hole).await?;
            if let Some((replica, excerpt)) = replica.as_ref().zip(excerpt.as_ref()) {
                prepare(replica, excerpt).await;
            }
            let rest = self.write_patch(hole.clone(), excerpt).await?;
            if rest == hole {
                failures += 1;
                sources.rotate_left(1);
            } else {
                (hole, failures, has_shrunk) = (rest, 0, true);
            }
        }
        Ok(())
    }

    async fn fetch_excerpt(
        self: &Arc<Self>,
        source: NodeId,
        hole: &Hole,
    ) -> Result<Option<Excerpt>, ReadError> {
        let (store, id) = (self.ctx.store.clone(), hole.group());
        let own = blocking(move || store.snapshot(id).map_err(storage_error));
        let Some(question) = hole.wanted(&own.await?).map(|wanted| (id.0, wanted)) else {
            return Ok(None);
        };
        let response = match self.ctx.peer(source) {
            Some(peer) => ReadExcerpt::call(&peer, &question, DEADLINE).await.ok(),
            None => Arc::clone(self).serve_excerpt(source, question).await.ok(),
        };
        Ok(response.flatten())
    }

    async fn write_patch(&self, hole: Hole, excerpt: Option<Excerpt>) -> Result<Hole, ReadError> {
        let (store, (done, written)) = (self.ctx.store.clone(), completion());
        let patch = move || store.patch(&hole, excerpt.as_ref(), done);
        let rest = blocking(|| patch().map_err(storage_error)).await?;
        written.wait().await.map_err(storage_error)?;
        Ok(rest)
    }
}

/// Tries to meet the conditions of a patch, which the store checks.
async fn prepare(replica: &Replica, excerpt: &Excerpt) {
    let applied = || replica.consensus.group().applied().map(|it| it.index);
    let is_behind = || applied() < Some(excerpt.applied());
    if is_behind() {
        replica.consensus.settle();
        pause(CATCH_UP_TIME).await;
    }
    if let Some(index) = excerpt.last_rewritten().filter(|_| !is_behind()) {
        replica.consensus.purge_through(index).await;
    }
}
