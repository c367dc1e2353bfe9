//! Periodically scans the open groups and closes the idle ones.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use accord_machine::DIRECTORY;
use accord_storage::GroupId;
use accord_storage::LogId;
use accord_transport::NodeId;
use accord_transport::PING_EVERY;
use futures_util::future::join_all;

use super::Hibernation;
use super::close;
use super::close::Log;
use super::policy::Awake;
use super::policy::Decision;
use super::policy::GroupState;
use super::policy::Role;
use super::policy::Timeouts;
use super::policy::decide;
use super::policy::evict_before_ms;
use super::wire::CaughtUp;
use super::wire::Hibernate;
use super::wire::IDLE_MAX;
use super::wire::IdleGroup;
use super::wire::PollIdle;
use crate::api::ReadError;
use crate::context::Context;
use crate::controllers::runner::Controller;
use crate::controllers::runner::Next;
use crate::groups::Groups;
use crate::groups::group::Group;
use crate::groups::group::Replica;
use crate::groups::registry::Retired;
use crate::rpc::Request;

/// Bounds of the sweep interval, which is otherwise a quarter of the idle time.
const PAUSE_MIN: Duration = Duration::from_millis(25);
const PAUSE_MAX: Duration = PING_EVERY.saturating_mul(2);
/// The minimum idle time for eviction, however many groups are open. Closing and reopening three replicas
/// costs a few milliseconds of CPU time, about as much as keeping them open for a second.
const EVICTION_IDLE: Duration = Duration::from_secs(1);
/// The timeout for a follower's response.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(1);
/// The maximum number of groups that close concurrently.
const CONCURRENT_CLOSES_MAX: usize = 256;
/// The maximum idle time of a settled group on full Raft, on a node that can reopen it on the fast path.
const FULL_RAFT_IDLE_MAX: Duration = Duration::from_millis(250);

pub(crate) struct Sweeper {
    hibernation: Arc<Hibernation>,
    rules: Timeouts,
}

impl Sweeper {
    pub(crate) fn new(hibernation: Arc<Hibernation>) -> Self {
        let ctx = &hibernation.ctx;
        let timing = &ctx.options.timing;
        let rules = Timeouts {
            idle: ctx.options.hibernation.idle,
            full_raft: match ctx.options.fast_path {
                true => FULL_RAFT_IDLE_MAX,
                false => ctx.options.hibernation.idle,
            },
            eviction_idle: EVICTION_IDLE.min(ctx.options.hibernation.idle),
            // Heartbeats are sent on the beat, so they can be up to one beat late.
            silence: (timing.heartbeat.saturating_mul(3) / 2).saturating_add(PING_EVERY),
            leaderless: timing.election_timeout.saturating_mul(2),
        };
        Sweeper { hibernation, rules }
    }
}

impl Controller for Sweeper {
    const NAME: &'static str = "hibernation";

    async fn step(&mut self) -> Result<Next, ReadError> {
        let (ctx, groups) = (&self.hibernation.ctx, &self.hibernation.groups);
        let sweep = Sweep {
            hibernation: &self.hibernation,
            ctx,
            groups,
            rules: &self.rules,
            now_ms: ctx.now_ms(),
            wall_ms: ctx.clocks.now_ms(),
            evict_before_ms: eviction_threshold(groups),
        };
        sweep.run().await;
        groups.feeds.prune();
        Ok(Next::Beat(
            (self.rules.idle / 4).clamp(PAUSE_MIN, PAUSE_MAX),
        ))
    }
}

/// Returns the eviction threshold: groups last used before this time close early.
fn eviction_threshold(groups: &Groups) -> u64 {
    let ctx = &groups.ctx;
    let awake = groups.registry.survey(|group| {
        let stays = group.id == DIRECTORY || group.replica_status().lacks_state();
        (!stays).then(|| Awake {
            used_ms: group.used_ms(),
            closes_here: !is_led_elsewhere(ctx, group),
        })
    });
    let awake: Vec<Awake> = awake.into_iter().flatten().collect();
    let awake_max = ctx.options.hibernation.awake_max;
    evict_before_ms(&awake, awake_max, ctx.replication())
}

/// Whether another node leads the group on full Raft, and so decides when it closes.
fn is_led_elsewhere(ctx: &Context, group: &Group) -> bool {
    let replica = group.open_replica();
    let leader = replica
        .filter(|replica| !replica.consensus.is_on_fast_path())
        .and_then(|replica| replica.consensus.leadership().confirmed());
    leader.is_some_and(|leader| leader != ctx.node() && ctx.takes_part(group.id, leader))
}

struct Sweep<'a> {
    hibernation: &'a Arc<Hibernation>,
    ctx: &'a Context,
    groups: &'a Arc<Groups>,
    rules: &'a Timeouts,
    now_ms: u64,
    /// The cluster's time, to which the due times of scheduled messages and jobs refer.
    wall_ms: u64,
    evict_before_ms: u64,
}

/// A group that this node leads and is about to close.
struct ClosingGroup {
    idle: IdleGroup,
    followers: Vec<NodeId>,
}

/// The result of polling a group's followers.
struct CaughtUpFollowers {
    /// The leader's last log entry at the time of the poll.
    last: LogId,
    /// The followers that confirmed that entry.
    nodes: Vec<NodeId>,
}

impl CaughtUpFollowers {
    /// Returns the followers that did not confirm, and may lack entries.
    fn missing(&self, followers: &[NodeId]) -> Vec<NodeId> {
        let followers = followers.iter().copied();
        followers
            .filter(|node| !self.nodes.contains(node))
            .collect()
    }
}

impl Sweep<'_> {
    async fn run(&self) {
        let look = |group: &Group| (group.id, self.decision(group, None));
        let found = self.groups.registry.survey(look);
        let with = |wanted| {
            let these = found
                .iter()
                .filter(move |(_, decision)| *decision == wanted);
            these.map(|(id, _)| *id)
        };
        let close: Vec<_> = with(Decision::Close).map(|id| (id, None)).collect();
        self.close(&close).await;
        let poll_followers: Vec<_> = with(Decision::PollFollowers).collect();
        let caught_up = self.poll_followers(&poll_followers).await;
        self.close(&caught_up).await;
    }

    /// Applies the policy to a group. `caught_up` is the result of polling its followers, if they were
    /// polled.
    fn decision(&self, group: &Group, caught_up: Option<&CaughtUpFollowers>) -> Decision {
        if group.id == DIRECTORY || group.replica_status().lacks_state() {
            return Decision::Stay;
        }
        // The times of last use and last contact may be later than the start of this sweep.
        let since = |ms: u64| Duration::from_millis(self.now_ms.saturating_sub(ms));
        let silent = since(group.contact_ms());
        let role = match group.open_replica() {
            None => Role::Absent,
            Some(replica) if replica.consensus.is_on_fast_path() => Role::FastPath {
                is_idle: replica.consensus.is_idle(),
            },
            Some(replica) => match replica.consensus.leadership().confirmed() {
                Some(leader) if leader == self.ctx.node() => Role::Leader {
                    settled: replica.consensus.is_settled(),
                    caught_up: caught_up
                        .is_some_and(|caught_up| self.has_caught_up(&replica, caught_up)),
                },
                Some(leader) if self.ctx.takes_part(group.id, leader) => Role::Follower { silent },
                _ => Role::Leaderless { silent },
            },
        };
        let under_pressure = group.used_ms() < self.evict_before_ms;
        let facts = GroupState {
            idle: since(group.used_ms()),
            quiet: group.is_quiet() && (under_pressure || !self.has_work_soon(group)),
            under_pressure,
            role,
        };
        decide(self.rules, &facts)
    }

    /// Whether this node leads the group, and a job is running or work is due within the idle time. Work that
    /// is overdue by more than the idle time does not keep the group open, because the due-time index wakes
    /// it.
    fn has_work_soon(&self, group: &Group) -> bool {
        let leading = group
            .open_replica()
            .filter(|replica| replica.consensus.leadership().is_this_node());
        leading.is_some_and(|replica| {
            let agenda_summary = replica.consensus.agenda_summary();
            let idle_ms = u64::try_from(self.rules.idle.as_millis()).unwrap_or(u64::MAX);
            let is_near = |due_ms: u64| due_ms.abs_diff(self.wall_ms) < idle_ms;
            agenda_summary.runs || agenda_summary.due_ms.is_some_and(is_near)
        })
    }

    /// Whether all live followers have the leader's whole log. Returns false if a follower has come back
    /// since the poll, so that it is polled too.
    fn has_caught_up(&self, leader: &Replica, caught_up: &CaughtUpFollowers) -> bool {
        let followers = self.followers(leader);
        let missing = caught_up.missing(&followers);
        let stored = leader.consensus.group();
        stored.log_state().last == Some(caught_up.last)
            && !missing
                .iter()
                .any(|node| self.ctx.takes_part(stored.id(), *node))
    }

    fn followers(&self, leader: &Replica) -> Vec<NodeId> {
        let mut followers = leader.consensus.voters();
        followers.retain(|node| *node != self.ctx.node());
        followers
    }

    /// Closes these groups unless they are in use again. For groups led by this node, requests that the
    /// followers hibernate too.
    async fn close(&self, ids: &[(GroupId, Option<CaughtUpFollowers>)]) {
        for some in ids.chunks(CONCURRENT_CLOSES_MAX) {
            let mut leaving = Vec::new();
            let mut closing = Vec::new();
            for (id, caught_up) in some {
                let Some((retired, led)) = self.retire(*id, caught_up.as_ref()) else {
                    continue;
                };
                let missing = match (&led, caught_up) {
                    (Some(led), Some(caught_up)) => caught_up.missing(&led.followers),
                    _ => retired.detached(),
                };
                let log = match led.is_some() && missing.is_empty() {
                    true => Log::Purged,
                    false => Log::Kept,
                };
                self.hibernation.record_missing(*id, &missing);
                leaving.extend(led);
                closing.push(close::begin(self.groups, retired, log));
            }
            join_all(closing).await;
            self.hibernate_followers(&leaving);
        }
    }

    fn retire(
        &self,
        id: GroupId,
        caught_up: Option<&CaughtUpFollowers>,
    ) -> Option<(Retired, Option<ClosingGroup>)> {
        let mut leaving = None;
        let retired = self.groups.registry.retire(id, |group| {
            leaving = self.leaving(group);
            self.decision(group, caught_up) == Decision::Close
        })?;
        Some((retired, leaving))
    }

    /// Returns the group's leader position and followers, or `None` unless this node leads it on full Raft.
    fn leaving(&self, group: &Group) -> Option<ClosingGroup> {
        let replica = group.open_replica()?;
        if replica.consensus.is_on_fast_path() {
            return None;
        }
        let leads = replica.consensus.leadership().confirmed() == Some(self.ctx.node());
        let place = replica.consensus.place().filter(|_| leads)?;
        Some(ClosingGroup {
            idle: IdleGroup::new(group.id.0, place),
            followers: self.followers(&replica),
        })
    }

    /// Polls the followers, and returns the groups in which all live followers have caught up. Sends the
    /// other groups' followers the commit index immediately.
    ///
    /// Also records the followers' idle times, so that both the idle timeout and eviction consider a group's
    /// last use on any node.
    async fn poll_followers(&self, ids: &[GroupId]) -> Vec<(GroupId, Option<CaughtUpFollowers>)> {
        let look = |id: &GroupId| self.groups.registry.look(*id, |group| self.leaving(group));
        let idle: Vec<ClosingGroup> = ids.iter().filter_map(look).flatten().collect();
        // The value is `None` if a follower is behind.
        let mut by_group: BTreeMap<GroupId, Option<CaughtUpFollowers>> = BTreeMap::new();
        for leaving in &idle {
            let caught_up = CaughtUpFollowers {
                last: leaving.idle.place().last,
                nodes: Vec::new(),
            };
            by_group.insert(GroupId(leaving.idle.group), Some(caught_up));
        }
        for (node, asked, answers) in join_all(self.caught_up_requests(&idle)).await {
            for (position, idle) in asked.iter().enumerate() {
                let id = GroupId(idle.group);
                let Some(caught_up) = by_group.get_mut(&id) else {
                    continue;
                };
                let answer = answers.get(position);
                if let Some(answer) = answer {
                    let note = |group: &Group| group.record_remote_use(answer.unused_ms);
                    self.groups.registry.look(id, note);
                }
                match (answer, caught_up.as_mut()) {
                    (Some(answer), Some(caught_up)) if answer.has_caught_up => {
                        caught_up.nodes.push(node)
                    }
                    // Treat an unavailable follower as down: it does not keep the group open.
                    _ if !self.ctx.takes_part(id, node) => {}
                    _ => *caught_up = None,
                }
            }
        }
        let mut caught_up = Vec::new();
        for (id, answered) in by_group {
            match answered {
                Some(answered) => caught_up.push((id, Some(answered))),
                None => self.send_commit_index(id).await,
            }
        }
        caught_up
    }

    /// Polls each follower about batches of groups. A failed request yields an empty
    /// response.
    fn caught_up_requests(
        &self,
        idle: &[ClosingGroup],
    ) -> Vec<impl Future<Output = (NodeId, Vec<IdleGroup>, Vec<CaughtUp>)> + use<>> {
        let mut caught_up_requests = Vec::new();
        for (node, idle) in self.by_follower(idle) {
            for some in idle.chunks(IDLE_MAX) {
                let some = some.to_vec();
                let peer = self.ctx.peer(node);
                let call = peer.map(|peer| PollIdle::call(&peer, &some, REQUEST_TIMEOUT));
                caught_up_requests.push(async move {
                    let answers = match call {
                        Some(call) => call.await.unwrap_or_default(),
                        None => Vec::new(),
                    };
                    (node, some, answers)
                });
            }
        }
        caught_up_requests
    }

    /// Sends the commit index to a group's followers. This wakes any follower that has closed.
    async fn send_commit_index(&self, id: GroupId) {
        let replica = self.groups.registry.look(id, |group| group.open_replica());
        if let Some(replica) = replica.flatten() {
            replica.consensus.heartbeat().await;
        }
    }

    fn hibernate_followers(&self, leaving: &[ClosingGroup]) {
        for (node, idle) in self.by_follower(leaving) {
            let Some(peer) = self.ctx.peer(node) else {
                continue;
            };
            for some in idle.chunks(IDLE_MAX) {
                // A follower that misses this request closes after it stops receiving heartbeats.
                drop(Hibernate::call(&peer, &some.to_vec(), REQUEST_TIMEOUT));
            }
        }
    }

    fn by_follower(&self, leaving: &[ClosingGroup]) -> BTreeMap<NodeId, Vec<IdleGroup>> {
        let mut by_follower: BTreeMap<NodeId, Vec<IdleGroup>> = BTreeMap::new();
        for leaving in leaving {
            let up = leaving.followers.iter();
            for node in up.filter(|node| self.ctx.is_up(**node)) {
                by_follower.entry(*node).or_default().push(leaving.idle);
            }
        }
        by_follower
    }
}
