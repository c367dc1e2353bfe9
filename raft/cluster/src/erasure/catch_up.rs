//! Applies the deletions that this node's replicas have missed, before a round erases them.
//!
//! The leader that acknowledged a deletion has applied it, and lists the group as changed. If every node
//! responds and none has restarted, those lists are complete. Otherwise the positions of all replicas are
//! compared. Both ways open only the replicas that are behind.

use std::collections::BTreeMap;
use std::collections::BTreeSet;
use std::time::Duration;

use accord_machine::DIRECTORY;
use accord_machine::directory;
use accord_storage::GroupId;
use accord_transport::NodeId;
use futures_util::StreamExt;
use futures_util::future::join_all;

use super::Erasure;
use super::blocking;
use super::replica::Pacer;
use super::wire::Cursor;
use crate::api::Consistency;
use crate::api::ReadError;
use crate::group::storage_error;
use crate::hibernation::positions;

/// The number of groups whose positions are compared at a time.
const PAGE_GROUPS: usize = 1_024;
const POSITIONS_DEADLINE: Duration = Duration::from_secs(10);
/// The maximum number of replicas that catch up concurrently. It is low because they compete with clients.
const CONCURRENCY_MAX: usize = 8;

/// For each node, the place in its list up to which this node has caught up.
pub(super) type Cursors = BTreeMap<NodeId, Cursor>;

impl Erasure {
    /// Catches up every replica that may lack an acknowledged deletion.
    ///
    /// # Errors
    /// Fails if any replica stays behind. The others have caught up then.
    pub(super) async fn catch_up(&self, cursors: &mut Cursors) -> Result<(), ReadError> {
        let directory = self.groups.directory();
        let directory = directory.caught_up(Consistency::Linearizable).await?;
        let next_group = directory::next_group(&directory.rows).map_err(storage_error)?;
        let nodes = self.ctx.nodes();
        let asked = nodes
            .iter()
            .map(|node| self.changes_on(*node, cursors.get(node).copied()));
        let responses = join_all(asked).await;
        let lists = responses
            .iter()
            .map(|changes| changes.as_ref()?.groups.as_ref());
        let mut groups: Box<dyn Iterator<Item = u64> + Send> =
            match lists.collect::<Option<Vec<_>>>() {
                Some(lists) => {
                    Box::new(BTreeSet::from_iter(lists.into_iter().flatten().copied()).into_iter())
                }
                None => Box::new(1..next_group),
            };
        let mut result = Ok(());
        let mut pacer = Pacer::default();
        loop {
            let page: Vec<GroupId> = groups.by_ref().take(PAGE_GROUPS).map(GroupId).collect();
            if page.is_empty() {
                break;
            }
            let behind = pacer.pace(self.behind(page)).await?;
            let attempts = futures_util::stream::iter(behind).map(|id| self.catch_up_group(id));
            let results: Vec<_> = attempts.buffer_unordered(CONCURRENCY_MAX).collect().await;
            result = results.into_iter().fold(result, Result::and);
        }
        result?;
        let next = nodes.into_iter().zip(responses);
        cursors.extend(next.filter_map(|(node, changes)| Some((node, changes?.next))));
        Ok(())
    }

    /// Returns those of `groups` whose local replica has not applied the whole log of some replica.
    async fn behind(&self, groups: Vec<GroupId>) -> Result<Vec<GroupId>, ReadError> {
        let (rows, node) = (self.ctx.directory_rows(), self.ctx.node());
        let held = blocking(move || {
            let mut held = Vec::new();
            for id in groups.into_iter().filter(|id| *id != DIRECTORY) {
                let channel = directory::channel_of_group(&rows, id.0).map_err(storage_error)?;
                held.extend(channel.filter(|it| it.replicas.contains(&node)).map(|_| id));
            }
            Ok(held)
        });
        let held = held.await?;
        let mut reports = Vec::new();
        for peer in self.ctx.peers().iter().filter(|peer| peer.is_up()) {
            reports.push(positions::fetch(peer, &held, POSITIONS_DEADLINE).await?);
        }
        let (held, own) = positions::own(&self.ctx, &self.recovery, held).await?;
        let is_behind = |at: usize| {
            let mut all = reports
                .iter()
                .chain([&own])
                .filter_map(|report| report.get(at));
            all.any(|report| report.position.last > own[at].position.applied)
        };
        let places = 0..held.len();
        Ok(places
            .filter(|at| is_behind(*at))
            .map(|at| held[at])
            .collect())
    }

    async fn catch_up_group(&self, id: GroupId) -> Result<(), ReadError> {
        let group = self.groups.get(id);
        group.load_record();
        match group.caught_up(Consistency::Linearizable).await {
            // The channel has been deleted.
            Ok(_) | Err(ReadError::NotFound) => Ok(()),
            Err(error) => Err(error),
        }
    }
}
