//! One candidacy of this node: when its turn has come, and whether it should stand at all.

use std::sync::Arc;
use std::time::Duration;

use accord_consensus::quorum;
use accord_runtime::pause;
use accord_transport::NodeId;
use accord_transport::View;

use super::AGAIN_AFTER;
use super::Elections;
use super::Line;
use crate::context::Context;
use crate::disk_space;
use crate::group::Group;
use crate::group::GroupHandle;
use crate::group::Replica;
use crate::kind;
use crate::leadership::policy;
use crate::leadership::standings;
use crate::status::StatusAnswer;

/// Between the first candidate's try and the next one's, so that they do not split the votes.
const STAGGER: Duration = Duration::from_millis(120);
/// How long another voter may take to say how long its log is.
const STATUS_DEADLINE: Duration = Duration::from_millis(500);
/// Tries before the election timeout is left to do the rest.
const TRIES_MAX: usize = 20;
/// Of these, how many a candidate gives away to one that goes before it and says that it stands.
const YIELDS_MAX: usize = 12;
/// And how many more to a node that says that it leads, but whose first request has not arrived here.
const WAITS_MAX: usize = 3;

/// Campaigns when this node's turn has come, and again until there is a leader.
pub(super) async fn campaign_in_turn(
    elections: Arc<Elections>,
    group: GroupHandle,
    line: Line,
    mut dead: Option<NodeId>,
) {
    // All must go by one order of the replicas: the directory's.
    group.learn();
    let ctx = &elections.ctx;
    let Some(replica) = group.open_replica() else {
        return;
    };
    let Some(before) = before(&group, dead) else {
        return;
    };
    let stagger = STAGGER.saturating_mul(u32::try_from(before.len()).unwrap_or(u32::MAX));
    let candidacy = group.become_candidate();
    if !before.is_empty() {
        // Nobody may have opened the group there yet, and then nobody stands before this node.
        let first = others(&group, &before).await;
        let behind = first.iter().filter(|other| other.is_behind(&group));
        if behind.count() < before.len() {
            led_within(stagger, &replica, ctx, dead).await;
        }
    }
    let is_over = |dead: Option<NodeId>| {
        let returned = dead.is_some_and(|dead| ctx.may_lead(group.id, dead));
        // A node that hands its groups over must not take one back.
        let is_out = group.is_recovering()
            || disk_space::stands_aside(ctx, group.id)
            || ctx.is_draining()
            || ctx.has_resigned(ctx.node());
        is_led(&replica, ctx, dead) || returned || is_out
    };
    let mut waits = 0;
    for tries in 0..TRIES_MAX {
        if let Some(dead) = dead
            && !seen_dead(&replica, ctx, dead).await
        {
            // It waits without a turn: where a majority has died there is nothing to take one for.
            if is_over(Some(dead)) {
                return;
            }
            pause(AGAIN_AFTER + stagger).await;
            continue;
        }
        let permit = elections.turn(line).await;
        dead = dead.or_else(|| dead_on_first_contact(&replica, ctx));
        if dead.is_none()
            && let Some(gone) = remembered_dead(&replica, ctx)
            && seen_dead(&replica, ctx, gone).await
        {
            // Another replica may still hold its lease, which protects nobody.
            dead = Some(gone);
        }
        // Looked up anew: who waits for another must mean the same turns.
        let Some(before) = self::before(&group, dead) else {
            return;
        };
        if is_over(dead) {
            return;
        }
        if before.is_empty()
            && let Some(dead) = dead
            && seen_dead(&replica, ctx, dead).await
            && replica.consensus.succeed(dead).await
        {
            return;
        }
        // The first candidate asks for no status at first: a pre-vote harms nobody, and most often it wins.
        let others = match dead.is_none() && before.is_empty() && tries == 0 {
            true => Vec::new(),
            false => others(&group, &replica.consensus.voters()).await,
        };
        confirm_leader(&group, &replica, &others);
        if is_led(&replica, ctx, dead) || ctx.is_draining() {
            // Elected while this node asked: a campaign now would depose it, and both would then
            // wait for its lease.
            return;
        }
        let is_led_unheard = others.iter().any(|other| other.leads_on(&group));
        waits += usize::from(is_led_unheard);
        let yields = (is_led_unheard && waits <= WAITS_MAX)
            || (tries < YIELDS_MAX
                && others
                    .iter()
                    .any(|other| other.goes_before(&before, &group)));
        match dead {
            // A candidate that cannot win must not raise the term again and again against one that
            // can.
            Some(_) if others.iter().any(|other| other.is_further(&group)) => candidacy.step_back(),
            _ if yields => {}
            None => {
                replica.consensus.campaign(true).await;
                led_within(AGAIN_AFTER, &replica, ctx, dead).await;
            }
            Some(dead) => {
                candidacy.step_forward();
                if seen_dead(&replica, ctx, dead).await {
                    // The candidate that this node has voted for may have won: a campaign would depose it before its
                    // first request arrives.
                    let consensus = &replica.consensus;
                    if !consensus.succeed(dead).await && !has_voted_for_successor(&replica, dead) {
                        consensus.campaign(false).await;
                    }
                    led_within(AGAIN_AFTER, &replica, ctx, Some(dead)).await;
                }
            }
        }
        drop(permit);
        // Different pauses, so that two candidates do not meet again and again.
        pause(AGAIN_AFTER + stagger).await;
    }
}

/// Whether a living leader is known. After a restart a replica takes the leader of its last vote for
/// one, dead or alive.
pub(super) fn is_led(replica: &Replica, ctx: &Context, dead: Option<NodeId>) -> bool {
    let leader = replica.consensus.leadership().confirmed();
    leader.is_some_and(|leader| {
        Some(leader) != dead && ctx.is_up(leader) && !ctx.has_resigned(leader)
    })
}

/// A leader whose request arrived after its death was seen, so that no election was started to replace it. Its lease
/// would refuse every pre-vote.
fn dead_on_first_contact(replica: &Replica, ctx: &Context) -> Option<NodeId> {
    let leader = replica.consensus.leadership().confirmed();
    leader.filter(|leader| !ctx.is_up(*leader) || ctx.has_resigned(*leader))
}

/// The leader of the vote on the disk, if its process is dead or it has resigned.
fn remembered_dead(replica: &Replica, ctx: &Context) -> Option<NodeId> {
    let leader = replica.consensus.leadership().likely();
    leader.filter(|leader| !may_lead(replica, ctx, *leader))
}

/// Whether the replica has given its vote to another node than `dead` on the fast path.
fn has_voted_for_successor(replica: &Replica, dead: NodeId) -> bool {
    let leader = replica.consensus.leadership().likely();
    replica.consensus.is_on_fast_path() && leader.is_some_and(|leader| leader != dead)
}

/// Whether an election can be won at all.
pub(super) fn has_quorum(replica: &Replica, ctx: &Context) -> bool {
    let voters = replica.consensus.voters();
    let up = voters
        .iter()
        .filter(|node| takes_part(replica, ctx, **node));
    up.count() >= quorum(voters.len())
}

fn takes_part(replica: &Replica, ctx: &Context, node: NodeId) -> bool {
    ctx.takes_part(replica.consensus.group().id(), node)
}

fn may_lead(replica: &Replica, ctx: &Context, node: NodeId) -> bool {
    ctx.may_lead(replica.consensus.group().id(), node)
}

/// Whether a majority sees the leader dead. The others' reports of it may be a moment away.
async fn seen_dead(replica: &Replica, ctx: &Context, dead: NodeId) -> bool {
    if ctx.is_up(dead) && !may_lead(replica, ctx, dead) {
        // The node says itself that it cannot lead: it has lost its disk, has no space, or has resigned.
        return true;
    }
    let Some(links) = ctx.transport() else {
        return false;
    };
    let mut changes = links.alive_changes();
    let voters = replica.consensus.voters();
    let seen = async {
        while !majority_sees_dead(&links.alive(), &voters, dead) && !ctx.is_up(dead) {
            if changes.changed().await.is_err() {
                return;
            }
        }
    };
    // Another try is due then.
    let _ = tokio::time::timeout(AGAIN_AFTER, seen).await;
    majority_sees_dead(&links.alive(), &voters, dead)
}

/// Resolves when there is a leader, or when that has taken too long.
pub(super) async fn led_within(
    time: Duration,
    replica: &Replica,
    ctx: &Context,
    dead: Option<NodeId>,
) {
    let mut changes = replica.consensus.leader_changes();
    let led = async { while !is_led(replica, ctx, dead) && changes.changed().await {} };
    // Another try is due then.
    let _ = tokio::time::timeout(time, led).await;
}

/// What another voter says of a group.
pub(super) struct Other {
    node: NodeId,
    is_candidate: bool,
    last: (u64, u64),
    leads: bool,
    term: u64,
}

impl Other {
    /// Whether it stands, has the earlier turn, and can win.
    fn goes_before(&self, before: &[NodeId], group: &Group) -> bool {
        self.is_candidate && before.contains(&self.node) && !self.is_behind(group)
    }

    /// Whether its log is longer than this node's, so that it would refuse its vote.
    fn is_further(&self, group: &Group) -> bool {
        self.last > end_of_log(group)
    }

    /// Whether its log is shorter than this node's, which would refuse its vote.
    fn is_behind(&self, group: &Group) -> bool {
        self.last < end_of_log(group)
    }

    /// Whether it leads in a term that this node has not outlived.
    fn leads_on(&self, group: &Group) -> bool {
        self.leads && self.term >= group.status().term
    }
}

fn end_of_log(group: &Group) -> (u64, u64) {
    let own = group.status();
    (own.last_term, own.last)
}

/// Notes that the leader of this replica's vote leads, if one of the others says so of itself.
pub(super) fn confirm_leader(group: &Group, replica: &Replica, others: &[Other]) {
    let remembered = replica.consensus.leadership().likely();
    let is_it = |other: &Other| remembered == Some(other.node) && other.leads_on(group);
    if others.iter().any(is_it) {
        replica.consensus.confirm_leader();
    }
}

/// Asks the other voters that are up and have not resigned; those that do not answer in time are left out.
pub(super) async fn others(group: &Group, voters: &[NodeId]) -> Vec<Other> {
    let ctx = &group.ctx;
    let asked = voters
        .iter()
        .filter(|node| **node != ctx.node() && ctx.is_up(**node) && !ctx.has_resigned(**node));
    let calls = asked.filter_map(|node| {
        let call = group.ask(*node, kind::STATUS, STATUS_DEADLINE)?;
        Some(async move {
            let answer = StatusAnswer::decode(&call.await.ok()?).ok()?;
            let status = answer.status();
            Some(Other {
                node: *node,
                is_candidate: answer.is_candidate,
                last: (status.last_term, status.last),
                leads: status.leader == Some(*node),
                term: status.term,
            })
        })
    });
    let answers = futures_util::future::join_all(calls).await;
    answers.into_iter().flatten().collect()
}

/// Whose turn comes before this node's; `None` if it has none. Two that each wait for the other would
/// give their tries away, so all have one order: with the preferred leader first as long as every replica
/// is up, and otherwise as if it had died.
fn before(group: &Group, dead: Option<NodeId>) -> Option<Vec<NodeId>> {
    let replicas = group.replicas()?;
    let is_up = |node: &NodeId| Some(*node) != dead && group.ctx.may_lead(group.id, *node);
    let up: Vec<NodeId> = replicas.iter().copied().filter(is_up).collect();
    let order = match up.len() == replicas.len() {
        true => up,
        false => order(up, group.id.0),
    };
    let mut candidates = standings::candidates(&group.ctx, &order, replicas.len());
    policy::sort(&mut candidates);
    let place = candidates
        .iter()
        .position(|it| it.node == group.ctx.node())?;
    Some(candidates[..place].iter().map(|it| it.node).collect())
}

/// Who goes first once a leader has died. Groups begin with different candidates, so that the dead
/// node's groups are spread over the living.
fn order(mut candidates: Vec<NodeId>, group: u64) -> Vec<NodeId> {
    candidates.sort_unstable();
    if let Some(first) = group.checked_rem(candidates.len() as u64) {
        // Less than the length, which is a usize.
        candidates.rotate_left(usize::try_from(first).unwrap_or(0));
    }
    candidates
}

/// Whether a majority of `voters`, this node included, has no sight of `dead`.
fn majority_sees_dead(view: &View, voters: &[NodeId], dead: NodeId) -> bool {
    let misses = |voter: NodeId| {
        if voter == dead {
            return false;
        }
        if voter == view.node {
            return !view.sees(dead);
        }
        let sighting = view
            .sightings
            .iter()
            .find(|sighting| sighting.node == voter);
        let sees = sighting.and_then(|sighting| sighting.sees.as_ref());
        sees.is_some_and(|sees| !sees.contains(&dead))
    };
    let missing = voters.iter().filter(|voter| misses(**voter)).count();
    missing >= quorum(voters.len())
}

#[cfg(test)]
mod tests {
    use accord_transport::Sighting;

    use super::*;

    fn view(node: NodeId, sightings: &[(NodeId, &[NodeId])]) -> View {
        let sightings = sightings.iter().map(|(node, sees)| Sighting {
            node: *node,
            sees: Some(Arc::from(*sees)),
        });
        View {
            node,
            sightings: sightings.collect(),
        }
    }

    #[test]
    fn candidates_take_turns_that_differ_from_group_to_group() {
        for group in 0..6 {
            let mut order = order(vec![9, 4, 7], group);
            order.sort_unstable();
            assert_eq!(order, [4, 7, 9], "group {group}");
        }
        assert_eq!(order(vec![9, 4, 7], 1), [7, 9, 4]);
        assert_eq!(order(vec![], 1), Vec::<NodeId>::new());
        assert_ne!(order(vec![4, 7], 0), order(vec![4, 7], 1));
    }

    #[test]
    fn a_leader_is_dead_when_a_majority_has_no_sight_of_it() {
        let voters = [1, 2, 3];
        assert!(majority_sees_dead(&view(2, &[(3, &[2])]), &voters, 1));
        assert!(
            !majority_sees_dead(&view(2, &[(3, &[1, 2])]), &voters, 1),
            "node 3 sees it"
        );
        assert!(
            !majority_sees_dead(&view(2, &[(1, &[2]), (3, &[2])]), &voters, 1),
            "we see it"
        );
        assert!(
            !majority_sees_dead(&view(2, &[]), &voters, 1),
            "we see nobody"
        );
    }
}
