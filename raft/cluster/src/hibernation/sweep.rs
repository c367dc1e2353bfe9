//! Looks at all groups that are awake, again and again, and closes those that nobody uses.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use accord_machine::DIRECTORY;
use accord_storage::GroupId;
use accord_storage::LogId;
use accord_transport::NodeId;
use accord_transport::PING_EVERY;
use bytes::Bytes;
use futures_util::future::join_all;

use super::Hibernation;
use super::close;
use super::close::Log;
use super::policy::Awake;
use super::policy::Decision;
use super::policy::Facts;
use super::policy::Role;
use super::policy::Rules;
use super::policy::decide;
use super::policy::pressed_ms;
use super::wire;
use super::wire::CaughtUp;
use super::wire::Idle;
use crate::context::Context;
use crate::group::Group;
use crate::group::Replica;
use crate::groups::Groups;
use crate::groups::registry::Retired;
use crate::kind;

/// Bounds of the time between two sweeps: a quarter of the idle time in between.
const PAUSE_MIN: Duration = Duration::from_millis(25);
const PAUSE_MAX: Duration = PING_EVERY.saturating_mul(2);
/// A group that is used more often stays awake, however many are: closing and opening three replicas
/// costs a few milliseconds of a processor, and three that are awake cost about as much in a second.
const IDLE_PRESSED: Duration = Duration::from_secs(1);
/// How long a follower may take to answer in which groups it has caught up.
const ASK_DEADLINE: Duration = Duration::from_secs(1);
/// Groups that close at the same time.
const CLOSINGS_AT_ONCE_MAX: usize = 256;
/// How long a settled group that openraft runs may be idle, at most.
const FULL_RAFT_IDLE_MAX: Duration = Duration::from_millis(250);

/// Runs until the node stops.
pub(crate) async fn run(hibernation: Arc<Hibernation>) {
    let (ctx, groups) = (&hibernation.ctx, &hibernation.groups);
    let timing = &ctx.options.timing;
    let rules = Rules {
        idle: ctx.options.hibernation.idle,
        full_raft: FULL_RAFT_IDLE_MAX,
        idle_pressed: IDLE_PRESSED.min(ctx.options.hibernation.idle),
        // Heartbeats go by the beat, too, and are up to one late.
        silence: (timing.heartbeat.saturating_mul(3) / 2).saturating_add(PING_EVERY),
        leaderless: timing.election_timeout.saturating_mul(2),
    };
    let pause_for = (rules.idle / 4).clamp(PAUSE_MIN, PAUSE_MAX);
    let mut stopping = ctx.stopping.subscribe();
    loop {
        tokio::select! {
            _ = stopping.wait_for(|stopping| *stopping) => return,
            () = tokio::time::sleep_until(ctx.next_beat(pause_for)) => {}
        }
        let sweep = Sweep {
            hibernation: &hibernation,
            ctx,
            groups,
            rules: &rules,
            now_ms: ctx.now_ms(),
            wall_ms: ctx.clocks.now_ms(),
            pressed_ms: pressure(groups),
        };
        sweep.run().await;
        groups.feeds.prune();
    }
}

/// Groups that were last used before this are to close although they were used lately.
fn pressure(groups: &Groups) -> u64 {
    let ctx = &groups.ctx;
    let awake = groups.registry.survey(|group| {
        let stays = group.id == DIRECTORY || group.is_recovering();
        (!stays).then(|| Awake {
            used_ms: group.used_ms(),
            closes_here: !is_led_elsewhere(ctx, group),
        })
    });
    let awake: Vec<Awake> = awake.into_iter().flatten().collect();
    let awake_max = ctx.options.hibernation.awake_max;
    pressed_ms(&awake, awake_max, ctx.options.replication)
}

/// Whether only another node can begin to close the group.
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
    rules: &'a Rules,
    now_ms: u64,
    /// What scheduled messages and jobs go by.
    wall_ms: u64,
    pressed_ms: u64,
}

/// A leader's group that closes.
struct Leaving {
    idle: Idle,
    followers: Vec<NodeId>,
}

/// What a leader's followers have just answered.
struct CaughtUpFollowers {
    /// The end of the log that they hold.
    last: LogId,
    /// Those that do.
    nodes: Vec<NodeId>,
}

impl CaughtUpFollowers {
    /// The followers that did not answer, and may lack something.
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
        let ask: Vec<_> = with(Decision::Ask).collect();
        let caught_up = self.ask(&ask).await;
        self.close(&caught_up).await;
    }

    /// `caught_up` is what its followers say, if they were asked.
    fn decision(&self, group: &Group, caught_up: Option<&CaughtUpFollowers>) -> Decision {
        if group.id == DIRECTORY || group.is_recovering() {
            return Decision::Stay;
        }
        // Both may have been moved on since this sweep began.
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
        let pressed = group.used_ms() < self.pressed_ms;
        let facts = Facts {
            idle: since(group.used_ms()),
            quiet: group.is_quiet() && (pressed || !self.is_awaited(group)),
            pressed,
            role,
        };
        decide(self.rules, &facts)
    }

    /// Whether there is something to do for the leader before the group would have slept for long. What
    /// nobody has done for as long as that may wait asleep: its time is in the index.
    fn is_awaited(&self, group: &Group) -> bool {
        let leading = group
            .open_replica()
            .filter(|replica| replica.consensus.leadership().is_this_node());
        leading.is_some_and(|replica| {
            let outlook = replica.consensus.outlook();
            let idle_ms = u64::try_from(self.rules.idle.as_millis()).unwrap_or(u64::MAX);
            let is_near = |due_ms: u64| due_ms.abs_diff(self.wall_ms) < idle_ms;
            outlook.runs || outlook.due_ms.is_some_and(is_near)
        })
    }

    /// Whether all followers that are up have all of the leader's log. One that was down when they
    /// were asked is asked, too, once it is up.
    fn has_caught_up(&self, leader: &Replica, caught_up: &CaughtUpFollowers) -> bool {
        let followers = self.followers(leader);
        let missing = caught_up.missing(&followers);
        leader.consensus.group().log_state().last == Some(caught_up.last)
            && !missing.iter().any(|node| self.ctx.is_whole(*node))
    }

    fn followers(&self, leader: &Replica) -> Vec<NodeId> {
        let mut followers = leader.consensus.voters();
        followers.retain(|node| *node != self.ctx.node());
        followers
    }

    /// Closes these groups unless they are in use again, and asks the followers of those led here to hibernate.
    async fn close(&self, ids: &[(GroupId, Option<CaughtUpFollowers>)]) {
        for some in ids.chunks(CLOSINGS_AT_ONCE_MAX) {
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
                self.hibernation.note_missing(*id, &missing);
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
    ) -> Option<(Retired, Option<Leaving>)> {
        let mut leaving = None;
        let retired = self.groups.registry.retire(id, |group| {
            leaving = self.leaving(group);
            self.decision(group, caught_up) == Decision::Close
        })?;
        Some((retired, leaving))
    }

    /// `None` unless this node leads the group.
    fn leaving(&self, group: &Group) -> Option<Leaving> {
        let replica = group.open_replica()?;
        if replica.consensus.is_on_fast_path() {
            return None;
        }
        let leads = replica.consensus.leadership().confirmed() == Some(self.ctx.node());
        let place = replica.consensus.place().filter(|_| leads)?;
        Some(Leaving {
            idle: Idle::new(group.id.0, place),
            followers: self.followers(&replica),
        })
    }

    /// In which of these groups all live followers have caught up. In the other groups the commit index is flushed at
    /// once. When they were used at the followers is known here from then on, so that a group's last use is that at
    /// any node, under pressure, too.
    async fn ask(&self, ids: &[GroupId]) -> Vec<(GroupId, Option<CaughtUpFollowers>)> {
        let look = |id: &GroupId| self.groups.registry.look(*id, |group| self.leaving(group));
        let idle: Vec<Leaving> = ids.iter().filter_map(look).flatten().collect();
        // `None` for one in which a follower is behind.
        let mut by_group: BTreeMap<GroupId, Option<CaughtUpFollowers>> = BTreeMap::new();
        for leaving in &idle {
            let caught_up = CaughtUpFollowers {
                last: leaving.idle.place().last,
                nodes: Vec::new(),
            };
            by_group.insert(GroupId(leaving.idle.group), Some(caught_up));
        }
        for (node, asked, answers) in join_all(self.questions(&idle)).await {
            for (position, idle) in asked.iter().enumerate() {
                let id = GroupId(idle.group);
                let Some(caught_up) = by_group.get_mut(&id) else {
                    continue;
                };
                let answer = answers.get(position);
                if let Some(answer) = answer {
                    let note = |group: &Group| group.used_elsewhere(answer.unused_ms);
                    self.groups.registry.look(id, note);
                }
                match (answer, caught_up.as_mut()) {
                    (Some(answer), Some(caught_up)) if answer.has_caught_up => {
                        caught_up.nodes.push(node)
                    }
                    // As one that is gone.
                    _ if !self.ctx.is_whole(node) => {}
                    _ => *caught_up = None,
                }
            }
        }
        let mut caught_up = Vec::new();
        for (id, answered) in by_group {
            match answered {
                Some(answered) => caught_up.push((id, Some(answered))),
                None => self.remind(id).await,
            }
        }
        caught_up
    }

    /// One request to each follower for as many groups as fit; no answer is an empty one.
    fn questions(
        &self,
        idle: &[Leaving],
    ) -> Vec<impl Future<Output = (NodeId, Vec<Idle>, Vec<CaughtUp>)> + use<>> {
        let mut questions = Vec::new();
        for (node, idle) in self.by_follower(idle) {
            for some in idle.chunks(wire::IDLE_MAX) {
                let some = some.to_vec();
                let call = self
                    .ctx
                    .peer(node)
                    .map(|peer| peer.call(kind::CAUGHT_UP, wire::encode(&some), ASK_DEADLINE));
                questions.push(async move {
                    let answer = match call {
                        Some(call) => call.await.unwrap_or_default(),
                        None => Bytes::new(),
                    };
                    (
                        node,
                        some,
                        wire::decode_caught_up(&answer).unwrap_or_default(),
                    )
                });
            }
        }
        questions
    }

    /// Sends the commit index to a group's followers; a follower that is not open opens.
    async fn remind(&self, id: GroupId) {
        let replica = self.groups.registry.look(id, |group| group.open_replica());
        if let Some(replica) = replica.flatten() {
            replica.consensus.heartbeat().await;
        }
    }

    fn hibernate_followers(&self, leaving: &[Leaving]) {
        for (node, idle) in self.by_follower(leaving) {
            let Some(peer) = self.ctx.peer(node) else {
                continue;
            };
            for some in idle.chunks(wire::IDLE_MAX) {
                // A follower that misses it closes after a silence.
                drop(peer.call(kind::HIBERNATE, wire::encode(some), ASK_DEADLINE));
            }
        }
    }

    fn by_follower(&self, leaving: &[Leaving]) -> BTreeMap<NodeId, Vec<Idle>> {
        let mut by_follower: BTreeMap<NodeId, Vec<Idle>> = BTreeMap::new();
        for leaving in leaving {
            let up = leaving.followers.iter();
            for node in up.filter(|node| self.ctx.is_up(**node)) {
                by_follower.entry(*node).or_default().push(leaving.idle);
            }
        }
        by_follower
    }
}
