//! Brings the groups of a rejoining node back, the directory first, then every group that the
//! directory places here, a few at a time.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use accord_machine::directory;
use accord_runtime::pause;
use accord_storage as storage;
use accord_storage::GroupId;
use accord_transport::NodeId;
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use tokio::time::Instant;
use tokio::time::timeout;

use super::news;
use super::promise::INQUIRY_DEADLINE;
use super::promise::others;
use super::rules;
use super::state::Recovery;
use crate::api::Consistency;
use crate::api::ReadError;
use crate::context::Context;
use crate::group::Group;
use crate::group::GroupHandle;
use crate::group::Replica;
use crate::group::storage_error;
use crate::groups::Groups;
use crate::kind;
use crate::status::StatusAnswer;
use crate::witness::Witness;

/// Groups that recover at the same time: enough to hide the way to the others, few enough that each
/// gets its snapshot soon.
const GROUPS_AT_ONCE_MAX: usize = 16;
/// Bounds of how long one try takes at reaching what a leader confirms; it doubles in between. The first one is
/// short: a leader that has been woken makes contact sooner, and if it was not, another node is to be asked. A
/// replica with much to fetch gets the time for it.
const CATCH_UP_MIN: Duration = Duration::from_secs(1);
const CATCH_UP_MAX: Duration = Duration::from_secs(5);
/// Tries of a group at a time, a dozen seconds; then others that wait go first.
const TRIES_MAX: usize = 4;
/// Between two tries at anything that another node must do first.
const TRY_AGAIN: Duration = Duration::from_millis(200);
/// How often the log says how many groups are left.
const SAY_AGAIN: Duration = Duration::from_secs(10);

/// Recovers everything; ends early only when the node stops.
pub(crate) async fn run(groups: Arc<Groups>, recovery: Arc<Recovery>, witness: Arc<Witness>) {
    tracing::warn!(
        incarnation = recovery.incarnation(),
        "this node has rejoined with an empty disk: it votes in no group before it has caught up"
    );
    let began = Instant::now();
    let rejoin = Rejoin {
        ctx: Arc::clone(&groups.ctx),
        groups,
        recovery,
        witness,
    };
    match rejoin.recover_all().await {
        Ok(groups) => {
            let took_ms = u64::try_from(began.elapsed().as_millis()).unwrap_or(u64::MAX);
            tracing::info!(
                groups,
                took_ms,
                "all groups of this node have recovered: the rejoin is complete"
            );
        }
        Err(ReadError::Stopping) => {}
        Err(error) => tracing::error!(%error, "the recovery of this node cannot go on"),
    }
}

struct Rejoin {
    ctx: Arc<Context>,
    groups: Arc<Groups>,
    recovery: Arc<Recovery>,
    witness: Arc<Witness>,
}

impl Rejoin {
    async fn recover_all(&self) -> Result<usize, ReadError> {
        let directory = self.groups.directory();
        let recovers = directory.is_recovering();
        let replica = loop {
            match self.catch_up(&directory).await {
                // Nothing else could be done meanwhile.
                Err(ReadError::Recovering) => {}
                other => break other?,
            }
        };
        if recovers {
            let spared_from = directory::next_group(&replica.rows).map_err(storage_error)?;
            self.note(move |recovery| recovery.spare(spared_from))
                .await?;
            become_ordinary(&directory, &replica);
        }
        let here = self.groups_here(&replica).await?;
        let total = here.len();
        self.recovery.set_groups_left(total as u64);
        tracing::info!(groups = total, "the directory has recovered");
        let mut waiting = VecDeque::from(here);
        let mut recovering = FuturesUnordered::new();
        let mut said = Instant::now();
        let mut in_vain = 0;
        loop {
            while recovering.len() < GROUPS_AT_ONCE_MAX
                && let Some(id) = waiting.pop_front()
            {
                recovering.push(async move { (id, self.recover(id).await) });
            }
            match recovering.next().await {
                None => break,
                // It waits for a node that may be away for long, and must not keep others from their turn.
                Some((id, Err(ReadError::Recovering))) => {
                    waiting.push_back(id);
                    in_vain += 1;
                    // Nothing is left but groups that cannot recover for now: no reason to keep out of all others.
                    if in_vain > waiting.len() + recovering.len() {
                        self.come_back();
                    }
                    continue;
                }
                Some((_, recovered)) => recovered?,
            }
            in_vain = 0;
            let left = self.recovery.note_recovered();
            if said.elapsed() >= SAY_AGAIN {
                said = Instant::now();
                tracing::info!(left, total, "groups are recovering");
            }
        }
        self.note(Recovery::complete).await?;
        self.come_back();
        Ok(total)
    }

    /// From now on the others count on this node again.
    fn come_back(&self) {
        if self.recovery.come_back() {
            for node in self.ctx.nodes() {
                news::report(&self.recovery, &self.witness, node);
            }
        }
    }

    /// The groups of which this node may have forgotten something and has not recovered. Their numbers
    /// only: there may be any number of them, and few are worked on at a time.
    async fn groups_here(&self, replica: &Arc<Replica>) -> Result<Vec<GroupId>, ReadError> {
        let (recovery, replica) = (Arc::clone(&self.recovery), Arc::clone(replica));
        let this_node = self.ctx.node();
        let look = move || {
            let mut here = Vec::new();
            for id in 1..recovery.spared_from() {
                let found =
                    directory::channel_of_group(&replica.rows, id).map_err(storage_error)?;
                let is_here = found.is_some_and(|found| found.replicas.contains(&this_node));
                if is_here && !recovery.is_marked(GroupId(id)) {
                    here.push(GroupId(id));
                }
            }
            Ok(here)
        };
        let looked = accord_runtime::blocking(look).await;
        looked.unwrap_or(Err(ReadError::Stopping))
    }

    async fn recover(&self, id: GroupId) -> Result<(), ReadError> {
        let group = &self.groups.get(id);
        group.learn();
        if self.witness.sole_source().is_some() && others(&self.witness, group).is_empty() {
            // What was in it is gone, and all its replicas begin anew.
            self.note(move |recovery| recovery.mark(id)).await?;
            group.set_recovered();
            return Ok(());
        }
        if let Some(source) = self.witness.repair_source(id) {
            // The source needs this node's vote.
            self.come_back();
            if source == self.ctx.node() {
                // No replica has more than this one has fetched, which may be nothing.
                self.note(move |recovery| recovery.mark(id)).await?;
                group.set_recovered();
                if let Some(replica) = group.open_replica() {
                    become_ordinary(group, &replica);
                }
                return Ok(());
            }
        }
        let replica = self.catch_up(group).await?;
        self.note(move |recovery| recovery.mark(id)).await?;
        become_ordinary(group, &replica);
        tracing::debug!(group = group.id.0, "a group has recovered");
        Ok(())
    }

    /// Opens the replica, which inquires first if it must, and has it catch up with a leader.
    ///
    /// # Errors
    /// `Recovering` if the others do not do their part for now. It can be tried again; what it has promised
    /// and what it has caught up with stays.
    async fn catch_up(&self, group: &GroupHandle) -> Result<Arc<Replica>, ReadError> {
        let replica = match group.open_replica_once().await {
            Ok(replica) => replica,
            Err(ReadError::Stopping) => return Err(ReadError::Stopping),
            Err(error) => {
                if error != ReadError::Recovering && self.recovery.may_say() {
                    tracing::warn!(group = group.id.0, %error, "a group cannot recover yet");
                }
                self.pause().await?;
                return Err(ReadError::Recovering);
            }
        };
        let mut confirmed = 0;
        let mut tries = 0;
        let mut within = CATCH_UP_MIN;
        if replica.consensus.leadership().confirmed().is_none() {
            self.wake_leader(group).await;
        }
        while confirmed < rules::CONFIRMATIONS {
            let caught_up = group.caught_up(Consistency::Linearizable);
            let error = match timeout(within, caught_up).await {
                Ok(Ok(_)) => {
                    confirmed += 1;
                    continue;
                }
                Ok(Err(ReadError::Stopping)) => return Err(ReadError::Stopping),
                Ok(Err(error)) => error,
                Err(_) => ReadError::NoLeader,
            };
            tries += 1;
            within = (within * 2).min(CATCH_UP_MAX);
            if self.recovery.may_say() {
                tracing::warn!(group = group.id.0, %error, "a group is still catching up");
            }
            if tries == TRIES_MAX {
                return Err(ReadError::Recovering);
            }
            self.wake_leader(group).await;
            self.pause().await?;
        }
        Ok(replica)
    }

    /// Has the leader catch this replica up. Where the group sleeps on the others, or they replicate it on the fast
    /// path, no leader would do so without a request.
    async fn wake_leader(&self, group: &Group) {
        let mut asked = others(&self.witness, group);
        asked.retain(|node| self.ctx.is_up(*node));
        if let Some(leader) = leader_by(group, &asked).await {
            asked = vec![leader];
        }
        // If none of them knows of one, all of them see to it that there is one.
        for node in asked {
            // Being asked is what opens it; nobody waits for the answer.
            drop(group.ask(node, kind::FALL_BACK, INQUIRY_DEADLINE));
        }
    }

    /// Notes something on the disk, which waits for an fsync, so a thread does it.
    async fn note(
        &self,
        note: impl FnOnce(&Recovery) -> Result<(), storage::Error> + Send + 'static,
    ) -> Result<(), ReadError> {
        let recovery = Arc::clone(&self.recovery);
        let noted = accord_runtime::blocking(move || note(&recovery)).await;
        noted.map_or(Err(ReadError::Stopping), |noted| {
            noted.map_err(storage_error)
        })
    }

    async fn pause(&self) -> Result<(), ReadError> {
        pause(TRY_AGAIN).await;
        match self.ctx.is_stopping() {
            true => Err(ReadError::Stopping),
            false => Ok(()),
        }
    }
}

fn become_ordinary(group: &Group, replica: &Replica) {
    group.set_recovered();
    replica.consensus.allow_elections();
    group.look();
}

/// Which of the others leads, according to the node that knows the latest term.
async fn leader_by(group: &Group, others: &[NodeId]) -> Option<NodeId> {
    let calls = others.iter().filter_map(|node| {
        let call = group.ask(*node, kind::STATUS, INQUIRY_DEADLINE)?;
        Some(async move { StatusAnswer::decode(&call.await.ok()?).ok() })
    });
    let answers = futures_util::future::join_all(calls).await;
    let answers = answers.into_iter().flatten().map(|answer| answer.status());
    let newest = answers.max_by_key(|status| (status.term, status.leader.is_some()))?;
    newest.leader.filter(|leader| others.contains(leader))
}
