//! Compares all replicas with those of a peer that has connected, and records the groups in which the peer is behind.
//!
//! The list of [`super::absences`] is only in memory, and only on a group's leader. So after each reconnection, both
//! nodes compare the ends of all logs that they share. A scrub repeats that.
//!
//! Invariant: once a comparison has ended, and while the link lasts, a replica on that peer is incomplete only if its
//! group is awake, is listed here or among a node's absences, or has halted.

use std::collections::BTreeMap;
use std::collections::BTreeSet;
use std::ops::Range;
use std::sync::Arc;
use std::sync::Mutex;
use std::time::Duration;

use accord_machine::DIRECTORY;
use accord_machine::directory;
use accord_runtime::lock::lock;
use accord_storage::GroupId;
use accord_transport::NodeId;
use tokio::sync::Notify;
use tokio::time::Instant;

use super::Hibernation;
use crate::api::ReadError;
use crate::api::storage_error;
use crate::controllers::completeness;
use crate::controllers::completeness::Gap;
use crate::controllers::completeness::PAGE;
use crate::controllers::completeness::Surveyed;
use crate::controllers::runner::Controller;
use crate::controllers::runner::Next;
use crate::groups::positions;

/// The pause while this node or a peer cannot compare.
const RETRY_DELAY: Duration = Duration::from_secs(1);

#[derive(Default)]
pub(super) struct Comparisons {
    state: Mutex<State>,
    begun: Notify,
}

#[derive(Default)]
struct State {
    begun: u64,
    /// Has an entry for each peer that is connected.
    peers: BTreeMap<NodeId, Comparison>,
}

struct Comparison {
    /// Distinguishes this comparison from one over an earlier link.
    number: u64,
    /// The first group of the next page, or `None` at the end.
    next: Option<u64>,
    /// The groups whose replica on the peer was recovering. It catches up by itself.
    recovering: BTreeSet<GroupId>,
}

impl Comparisons {
    pub(super) fn begin(&self, node: NodeId) {
        let mut state = lock(&self.state);
        state.begun += 1;
        let comparison = Comparison {
            number: state.begun,
            next: Some(0),
            recovering: BTreeSet::new(),
        };
        state.peers.insert(node, comparison);
        self.begun.notify_one();
    }
}

impl Hibernation {
    /// Forgets the comparison with a peer whose link has gone down.
    pub(crate) fn left(&self, node: NodeId) {
        lock(&self.comparisons.state).peers.remove(&node);
    }

    /// Whether a comparison is taking more than one page.
    pub(crate) fn is_comparing(&self) -> bool {
        self.due().any(|(next, ..)| next > 0)
    }

    /// Returns the hibernating groups in which a peer may be incomplete, or `None` if that may be any.
    pub(crate) fn doubtful_on(&self, node: NodeId) -> Option<BTreeSet<GroupId>> {
        let state = lock(&self.comparisons.state);
        let ended = state.peers.get(&node).filter(|it| it.next.is_none())?;
        Some(&ended.recovering | &self.absences.listed(node)?)
    }

    /// Compares this node's replicas in at most [`PAGE`] groups with those of `peers`, and makes those that are behind
    /// catch up.
    ///
    /// # Errors
    /// Fails if the local store cannot be read.
    pub(crate) async fn compare(
        self: &Arc<Self>,
        page: Range<u64>,
        peers: &[NodeId],
    ) -> Result<Vec<Surveyed>, ReadError> {
        let (ctx, own) = (&self.ctx, self.ctx.node());
        let (mut placed, _) =
            completeness::placed_on(ctx, own, page.map(GroupId).collect()).await?;
        for (_, voters) in &mut placed {
            voters.retain(|node| *node == own || peers.contains(node));
        }
        placed.retain(|(_, voters)| voters.len() > 1);
        let surveyed = completeness::survey(ctx, &self.recovery, placed).await;
        let mut lagging = Vec::from_iter(&surveyed);
        lagging.retain(|it| it.replicas[&own].is_none() && it.with(Gap::Behind).next().is_some());
        let ids = lagging.iter().map(|it| it.id).collect();
        let (_, now) = positions::own(ctx, &self.recovery, ids).await?;
        for (group, now) in lagging.into_iter().zip(now) {
            // A log that has grown meanwhile has a leader, which sees the gap.
            if now.position.last <= group.last {
                self.record_missing(group.id, &Vec::from_iter(group.with(Gap::Behind)));
            }
        }
        Ok(surveyed)
    }

    /// Returns the next group, the node and the number of each comparison that can continue.
    fn due(&self) -> impl Iterator<Item = (u64, NodeId, u64)> {
        let state = lock(&self.comparisons.state);
        let open = (state.peers.iter()).filter_map(|(node, it)| Some((it.next?, *node, it.number)));
        let open = Vec::from_iter(open).into_iter();
        open.filter(|(_, node, _)| self.ctx.is_available(*node))
    }
}

pub(crate) struct CompareReplicas {
    hibernation: Arc<Hibernation>,
    /// The peer whose page was the last. Peers take turns, so that one that fails delays no other.
    last: NodeId,
}

impl CompareReplicas {
    pub(crate) fn new(hibernation: Arc<Hibernation>) -> Self {
        CompareReplicas {
            hibernation,
            last: 0,
        }
    }
}

impl Controller for CompareReplicas {
    const NAME: &'static str = "compare-replicas";

    async fn step(&mut self) -> Result<Next, ReadError> {
        let (hibernation, ctx) = (&self.hibernation, &self.hibernation.ctx);
        let mut due = Vec::from_iter(hibernation.due());
        let in_turn = due
            .iter()
            .min_by_key(|(_, node, _)| (*node <= self.last, *node));
        let Some(&(first, node, _)) = in_turn else {
            return Ok(Next::Event);
        };
        self.last = node;
        // Peers at the same page share its local reads.
        due.retain(|(next, ..)| *next == first);
        // Only a current directory lists all groups.
        if !hibernation.recovery.is_complete()
            || hibernation.recovery.is_set_aside(DIRECTORY)
            || (first == 0 && hibernation.groups.directory().is_caught_up().await.is_err())
        {
            return Ok(Next::Beat(RETRY_DELAY));
        }
        let began = Instant::now();
        let end = directory::next_group(&ctx.directory_rows()).map_err(storage_error)?;
        let next = first + PAGE as u64;
        let peers = Vec::from_iter(due.iter().map(|(_, node, _)| *node));
        let surveyed = hibernation.compare(first..end.min(next), &peers).await?;
        let (mut state, mut rest) = (lock(&hibernation.comparisons.state), began.elapsed());
        for (_, node, number) in due {
            let Some(comparison) = state.peers.get_mut(&node).filter(|it| it.number == number)
            else {
                continue;
            };
            let gaps =
                || (surveyed.iter()).filter_map(|it| Some((it.id, (*it.replicas.get(&node)?)?)));
            if gaps().any(|(_, gap)| matches!(gap, Gap::Down | Gap::Silent)) {
                rest = rest.max(RETRY_DELAY);
                continue;
            }
            let recovering = gaps().filter(|(_, gap)| *gap == Gap::Recovering);
            comparison.recovering.extend(recovering.map(|(id, _)| id));
            comparison.next = (next < end).then_some(next);
        }
        // Clients keep half of the time.
        Ok(Next::after(rest))
    }

    async fn event(&mut self) {
        self.hibernation.comparisons.begun.notified().await;
    }
}
