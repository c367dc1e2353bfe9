//! Advances one move on the group's leader. Each request starts from the directory and the group's log, so a request
//! may be repeated, delayed or sent to a new leader.
//!
//! A request reads the placement after it has begun in its term, and only one runs per group. So a request of an
//! earlier epoch cannot change the membership after one of a later epoch has finished.

use std::collections::BTreeMap;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::Mutex;
use std::time::Duration;

use accord_consensus::Membership;
use accord_consensus::Reconfiguration;
use accord_consensus::ReconfigurationError;
use accord_consensus::ReplicaCopy;
use accord_consensus::Throttle;
use accord_machine::directory::moves;
use accord_machine::directory::moves::Placement;
use accord_runtime::lock::lock;
use accord_storage::GroupId;
use accord_transport::CallError;
use accord_transport::NodeId;
use futures_util::future::join_all;
use tokio::sync::Notify;
use tokio::time::Instant;
use tokio::time::timeout;

use super::wire::Admit;
use super::wire::AdmitReplica;
use super::wire::Advance;
use super::wire::Step;
use crate::api::Consistency;
use crate::api::ReadError;
use crate::api::format;
use crate::controllers::leadership;
use crate::controllers::runner::Controller;
use crate::controllers::runner::Next;
use crate::controllers::scrub::digests::is_undamaged;
use crate::groups::Groups;
use crate::groups::group::GroupHandle;
use crate::groups::group::Replica;
use crate::groups::leadership::policy::Penalty;
use crate::groups::leadership::standings;
use crate::groups::recovery::promise::DISK_LOST;
use crate::groups::stored;
use crate::rpc;
use crate::rpc::CLIENT_DEADLINE;
use crate::rpc::Request;

/// The timeout for one request.
pub(super) const ADVANCE_MAX: Duration = Duration::from_secs(20);
/// A new replica has caught up if it stores a new entry within this time.
const CATCH_UP_MAX: Duration = Duration::from_secs(2);
/// The time that a follower waits for the group to have a leader.
const LEADER_WAIT: Duration = Duration::from_secs(2);
/// The time without a request after which a copy no longer keeps its group awake.
const COPY_IDLE_MAX: Duration = Duration::from_secs(15);
/// The number of entries from which the size of a history is estimated.
const SAMPLES: u64 = 16;

pub(crate) struct Driver {
    groups: Arc<Groups>,
    throttle: Arc<Throttle>,
    running: Mutex<BTreeSet<GroupId>>,
    copying: Mutex<BTreeMap<GroupId, Copying>>,
    copy_began: Notify,
}

/// The copies of one move. They continue between requests.
struct Copying {
    _awake: GroupHandle,
    /// The epoch and the term.
    began_in: (u64, u64),
    copies: Vec<Arc<ReplicaCopy>>,
    /// The estimated size of one copy. It is computed only if the first request does not finish the move.
    bytes: Option<u64>,
    requested_at: Instant,
}

/// Marks a group's request as running until it is dropped.
struct Running<'a>(&'a Driver, GroupId);

impl Drop for Running<'_> {
    fn drop(&mut self) {
        lock(&self.0.running).remove(&self.1);
    }
}

impl From<ReconfigurationError> for Step {
    fn from(error: ReconfigurationError) -> Step {
        match error {
            ReconfigurationError::NotLeader | ReconfigurationError::Demoted => {
                Step::NotLeader(None)
            }
            ReconfigurationError::Failed(_) => Step::Failed(error.to_string()),
        }
    }
}

impl Driver {
    pub(super) fn new(groups: &Arc<Groups>) -> Arc<Driver> {
        Arc::new(Driver {
            groups: Arc::clone(groups),
            throttle: Throttle::new(groups.ctx.options.moves.bytes_per_second),
            running: Mutex::default(),
            copying: Mutex::default(),
            copy_began: Notify::new(),
        })
    }

    pub(crate) async fn advance(&self, request: Advance) -> Step {
        let id = GroupId(request.group);
        if !lock(&self.running).insert(id) {
            return Step::Failed("an earlier attempt is still running".into());
        }
        let _running = Running(self, id);
        let group = self.groups.get(id);
        let step = match timeout(ADVANCE_MAX, self.attempt(&group, request.epoch)).await {
            Ok(Ok(())) => Step::Done,
            Ok(Err(step)) => step,
            Err(_) => {
                Step::Failed("the channel's replicas did not commit the change in time".into())
            }
        };
        if matches!(step, Step::Done | Step::NotLeader(_)) {
            lock(&self.copying).remove(&id);
        }
        step
    }

    async fn attempt(&self, group: &GroupHandle, epoch: u64) -> Result<(), Step> {
        let replica = led_replica(group).await?;
        let mut change = replica.consensus.reconfigure().await?;
        // The group's read commits the membership that was just read, and confirms the term.
        let (confirmed, current) =
            tokio::join!(group.is_caught_up(), self.groups.directory().is_caught_up());
        confirmed.map_err(|_| {
            Step::Failed("a majority of the channel's replicas does not respond".into())
        })?;
        current
            .map_err(|_| Step::Failed("the channel's leader cannot read the directory".into()))?;
        if replica.consensus.term() != change.vote().term {
            return Err(Step::NotLeader(None));
        }
        let placement = moves::changed_placement(&group.ctx.directory_rows(), group.id.0);
        let placement = placement.ok().flatten().filter(|it| it.epoch == epoch);
        let placement =
            placement.ok_or_else(|| Step::Failed("the move has ended or changed".into()))?;
        let target = placement.target();
        let changed = async {
            if *change.membership() == Membership::single(target) {
                return Ok(target.to_vec());
            }
            change.check_voter()?;
            let current = self
                .catch_up(group, &replica, &mut change, &placement)
                .await?;
            if *change.membership() != Membership::single(target) {
                self.check_remaining(group.id, &placement).await?;
                change.set_voters(target).await?;
            }
            Ok::<_, Step>(current)
        };
        let changed = changed.await;
        match &changed {
            Ok(current) => hand_over(group, &placement, current).await,
            Err(_) if change.check_voter().is_err() => leadership::hand_over_to_voter(group).await,
            Err(_) => {}
        }
        changed.map(drop)
    }

    /// A move that makes no new copy must keep an intact one. The replicas that it removes can repair the others first.
    async fn check_remaining(&self, id: GroupId, placement: &Placement) -> Result<(), Step> {
        let (voters, target) = (&placement.voters, placement.target());
        if target.len() >= voters.len() || target.iter().any(|node| !voters.contains(node)) {
            return Ok(());
        }
        for node in target {
            if is_undamaged(&self.groups, id, *node).await {
                return Ok(());
            }
        }
        let nodes = format::nodes(target);
        Err(Step::Failed(format!(
            "the channel needs a repair on {nodes} first"
        )))
    }

    /// Makes the target's new nodes learners. Returns the nodes that are up to date, once those include the new nodes
    /// and a majority of the target.
    async fn catch_up(
        &self,
        group: &GroupHandle,
        replica: &Replica,
        change: &mut Reconfiguration,
        placement: &Placement,
    ) -> Result<Vec<NodeId>, Step> {
        let target = placement.target();
        let mut new = target.to_vec();
        new.retain(|node| !change.membership().voters().contains(node));
        let request = Admit {
            group: group.id.0,
            epoch: placement.epoch,
            term: change.vote().term,
            index: replica.consensus.group().applied().map_or(0, |id| id.index),
        };
        let admitted = join_all(new.iter().map(|node| admit(group, *node, request))).await;
        let admitted = admitted.into_iter().collect::<Result<Vec<_>, _>>()?;
        self.keep_copying(group, replica, &new, request);
        let mut index = change.set_learners(target).await?;
        // Completing a joint configuration keeps its old voters as learners.
        if change
            .membership()
            .learners()
            .iter()
            .any(|node| !target.contains(node))
        {
            index = change.set_learners(target).await?;
        }
        // A node that lost its disk must be a learner to recover, and can be admitted only afterwards.
        if let Some((node, _)) = new
            .iter()
            .zip(admitted)
            .find(|(_, is_admitted)| !is_admitted)
        {
            return Err(Step::Failed(format!(
                "node {node} is recovering from the loss of its disk"
            )));
        }
        let voters = Membership::single(target);
        let is_ready = |current: &[NodeId]| {
            new.iter().all(|node| current.contains(node))
                && voters.is_quorum(|node| current.contains(&node))
        };
        // On timeout, the check below finds the reason.
        let _ = timeout(CATCH_UP_MAX, change.wait_for_holders(index, is_ready)).await;
        let current = change.holders_of(index)?;
        if is_ready(&current) {
            return Ok(current);
        }
        let mut unable = target.to_vec();
        unable.retain(|node| !current.contains(node) && !group.ctx.takes_part(group.id, *node));
        let able: Vec<_> = target
            .iter()
            .copied()
            .filter(|node| !unable.contains(node))
            .collect();
        Err(match is_ready(&able) {
            true if group.ctx.store.is_damaged(group.id) => Step::Failed(format!(
                "the leader's copy on node {} is damaged",
                group.ctx.node()
            )),
            true => Step::Copying {
                bytes_left: self.bytes_left(replica),
            },
            false => Step::Failed(format!("{} cannot accept entries", format::nodes(&unable))),
        })
    }

    fn keep_copying(
        &self,
        group: &GroupHandle,
        replica: &Replica,
        nodes: &[NodeId],
        request: Admit,
    ) {
        let mut copying = lock(&self.copying);
        let began_in = (request.epoch, request.term);
        if let Some(known) = copying
            .get_mut(&group.id)
            .filter(|it| it.began_in == began_in)
        {
            known.requested_at = Instant::now();
            return;
        }
        let begin = |node: &NodeId| {
            replica
                .consensus
                .begin_copy(*node, request.index, &self.throttle)
        };
        let copies = Copying {
            _awake: group.clone(),
            began_in,
            copies: nodes.iter().map(begin).collect(),
            bytes: None,
            requested_at: Instant::now(),
        };
        copying.insert(group.id, copies);
        self.copy_began.notify_one();
    }

    fn bytes_left(&self, replica: &Replica) -> u64 {
        let estimate = history_bytes(&self.groups, replica);
        let mut copying = lock(&self.copying);
        copying
            .get_mut(&replica.consensus.group().id())
            .map_or(0, |it| {
                let bytes = *it.bytes.get_or_insert(estimate);
                it.copies
                    .iter()
                    .map(|copy| bytes.saturating_sub(copy.bytes_sent()))
                    .sum()
            })
    }
}

/// Returns the replica if this node leads the group. Otherwise wakes the leader, or has one elected.
async fn led_replica(group: &GroupHandle) -> Result<Arc<Replica>, Step> {
    group.touch();
    group.load_record();
    let replica = group.replica().await.map_err(|error| match error {
        ReadError::Storage(_) => Step::Failed(error.to_string()),
        _ => Step::NotLeader(None),
    })?;
    let voters = replica.consensus.voters();
    // A node that the group has removed hears of no leader.
    let is_voter = voters.is_empty() || voters.contains(&group.ctx.node());
    if is_voter && !replica.consensus.leadership().is_this_node() {
        // On timeout, the coordinator tries another replica.
        let _ = timeout(LEADER_WAIT, group.caught_up(Consistency::Linearizable)).await;
    }
    match replica.consensus.leadership() {
        leadership if leadership.is_this_node() => Ok(replica),
        leadership => Err(Step::NotLeader(leadership.likely())),
    }
}

/// Drops the copies that the coordinator no longer requests.
pub(crate) struct ExpireCopies(pub(crate) Arc<Driver>);

impl Controller for ExpireCopies {
    const NAME: &'static str = "move-copies";

    async fn step(&mut self) -> Result<Next, ReadError> {
        let mut copying = lock(&self.0.copying);
        copying.retain(|_, it| it.requested_at.elapsed() < COPY_IDLE_MAX);
        Ok(match copying.is_empty() {
            true => Next::Event,
            false => Next::after(COPY_IDLE_MAX),
        })
    }

    async fn event(&mut self) {
        self.0.copy_began.notified().await;
    }
}

/// Returns false if the node is recovering from the loss of its disk.
async fn admit(group: &GroupHandle, node: NodeId, request: Admit) -> Result<bool, Step> {
    let answer = match group.ctx.peer(node) {
        Some(peer) => AdmitReplica::call(&peer, &request, CLIENT_DEADLINE).await,
        None => Err(CallError::Down.into()),
    };
    match answer {
        Ok(()) => Ok(true),
        Err(error) if error.is_refusal(DISK_LOST) => Ok(false),
        Err(rpc::Error::Call(CallError::Down)) => Err(Step::Failed(format!(
            "node {} cannot reach node {node}",
            group.ctx.node()
        ))),
        Err(error) => Err(Step::Failed(format!(
            "node {node} did not accept the replica: {error}"
        ))),
    }
}

/// Transfers leadership if this node has left the group, or if the move changes the preferred leader.
async fn hand_over(group: &GroupHandle, placement: &Placement, current: &[NodeId]) {
    let (ctx, target) = (&group.ctx, placement.target());
    let is_fit = |node: &NodeId| {
        current.contains(node)
            && ctx.may_lead(group.id, *node)
            && standings::handicap(ctx, *node) == Penalty::None
    };
    let best = target.iter().copied().find(is_fit);
    let successors = match best {
        _ if !target.contains(&ctx.node()) => {
            best.map_or_else(|| target.to_vec(), |best| vec![best])
        }
        Some(best) if best != ctx.node() && best == target[0] && best != placement.voters[0] => {
            vec![best]
        }
        Some(_) | None => return,
    };
    leadership::hand_over(group.clone(), successors).await;
}

/// Estimates the size of the replica's stored entries.
fn history_bytes(groups: &Groups, replica: &Replica) -> u64 {
    let Ok(snapshot) = stored::own_copy(&groups.ctx.store, replica.consensus.group().id()) else {
        return 0;
    };
    let first = snapshot.first_entry();
    let count = snapshot
        .applied()
        .map_or(0, |last| (last.index + 1).saturating_sub(first));
    let samples = SAMPLES.min(count).max(1);
    let size = |sample: u64| {
        let entry = snapshot.entry(first + (2 * sample + 1) * count / (2 * samples));
        entry
            .ok()
            .flatten()
            .map_or(0, |entry| entry.payload.len() as u64)
    };
    (0..samples).map(size).sum::<u64>() * count / samples
}
