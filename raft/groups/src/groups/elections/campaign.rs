//! One campaign of this node: the order of candidates, and the conditions under which the node runs or
//! yields.

use std::sync::Arc;
use std::time::Duration;

use accord_consensus::Membership;
use accord_runtime::pause;
use accord_transport::NodeId;
use accord_transport::View;

use super::CampaignQueue;
use super::Elections;
use super::RETRY_DELAY;
use crate::context::Context;
use crate::groups::disk_space;
use crate::groups::group::Group;
use crate::groups::group::GroupHandle;
use crate::groups::group::Replica;
use crate::groups::leadership::policy;
use crate::groups::leadership::standings;
use crate::rpc::replica::FallBack;
use crate::rpc::replica::Status;

/// The delay between successive candidates, which avoids split votes.
const STAGGER: Duration = Duration::from_millis(120);
/// The timeout for another voter's status response.
const STATUS_DEADLINE: Duration = Duration::from_millis(500);
/// The maximum number of attempts. After that, openraft's election timeout takes over.
const ATTEMPTS_MAX: usize = 20;
/// The number of attempts during which a candidate yields to an active candidate with higher priority.
const YIELDS_MAX: usize = 12;
/// The number of yields after which a candidate yields only to nodes that also precede it without the leadership
/// policy. Nodes learn of a handicap at different times, so two candidates may each rank the other first.
const RANKED_YIELDS_MAX: usize = 2;
/// The number of attempts during which a candidate yields to a node that claims to lead but has sent no
/// append request yet.
const WAITS_MAX: usize = 3;

/// Campaigns after the candidates with higher priority, and retries until the group has a leader.
pub(super) async fn campaign_in_turn(
    elections: Arc<Elections>,
    group: GroupHandle,
    line: CampaignQueue,
    mut dead: Option<NodeId>,
) {
    // Load the directory record, so that all candidates use the same order of replicas.
    group.load_record();
    let ctx = &elections.ctx;
    let Some(replica) = group.open_replica() else {
        return;
    };
    request_missed_move(&group, &replica);
    let Some(earlier_candidates) = earlier_candidates(&group, dead, false) else {
        return;
    };
    let stagger =
        STAGGER.saturating_mul(u32::try_from(earlier_candidates.len()).unwrap_or(u32::MAX));
    let candidacy = group.become_candidate();
    if !earlier_candidates.is_empty() {
        // The status request also opens the group on those nodes. Otherwise they might never campaign.
        let first = others(&group, &earlier_candidates).await;
        let behind = first.iter().filter(|other| other.is_behind(&group));
        if behind.count() < earlier_candidates.len() {
            wait_for_leader(stagger, &replica, &group, dead).await;
        }
    }
    let is_over = |dead: Option<NodeId>| {
        let returned = dead.is_some_and(|dead| group.may_lead(dead));
        // A draining node must not win back a group that it is handing over.
        let is_out = group.replica_status().lacks_state()
            || !replica.is_admitted()
            || replica.is_released()
            || has_no_vote(&replica, ctx.node())
            || disk_space::abstains_from_elections(ctx, group.id)
            || ctx.is_draining()
            || ctx.has_resigned(ctx.node());
        has_live_leader(&replica, &group, dead) || returned || is_out
    };
    let (mut waits, mut yielded) = (0, 0);
    for tries in 0..ATTEMPTS_MAX {
        if let Some(dead) = dead
            && !confirm_dead(&replica, &group, dead).await
        {
            // Wait without a permit: if a majority is down, a campaign cannot succeed anyway.
            if is_over(Some(dead)) {
                return;
            }
            pause(RETRY_DELAY + stagger).await;
            continue;
        }
        let permit = elections.turn(line).await;
        dead = dead.or_else(|| dead_confirmed_leader(&replica, &group));
        if dead.is_none()
            && let Some(gone) = dead_stored_leader(&replica, &group)
            && confirm_dead(&replica, &group, gone).await
        {
            // Treat it as dead, because another replica may still honour its lease and reject a pre-vote.
            dead = Some(gone);
        }
        // Recompute the order, so that candidates that yield to each other agree on it.
        let is_disputed = yielded >= RANKED_YIELDS_MAX;
        let Some(earlier_candidates) = self::earlier_candidates(&group, dead, is_disputed) else {
            return;
        };
        if is_over(dead) {
            return;
        }
        if earlier_candidates.is_empty()
            && let Some(dead) = dead
            && confirm_dead(&replica, &group, dead).await
            && replica.consensus.replace_dead_leader(dead).await
        {
            return;
        }
        // The first candidate skips the status requests on its first attempt: a pre-vote is harmless and
        // usually wins.
        let others = match dead.is_none() && earlier_candidates.is_empty() && tries == 0 {
            true => Vec::new(),
            false => others(&group, &replica.consensus.voters()).await,
        };
        confirm_leader(&group, &replica, &others);
        if has_live_leader(&replica, &group, dead) || ctx.is_draining() {
            // A leader was elected during the status requests. A campaign now would depose it, and both
            // nodes would then wait for its lease to expire.
            return;
        }
        let is_led_unheard = others.iter().any(|other| other.leads_current_term(&group));
        waits += usize::from(is_led_unheard);
        let is_preceded = others
            .iter()
            .any(|other| other.goes_before(&earlier_candidates, &group));
        yielded += usize::from(is_preceded);
        let yields = (is_led_unheard && waits <= WAITS_MAX) || (tries < YIELDS_MAX && is_preceded);
        match dead {
            // A candidate that cannot win must not keep raising the term against one that can.
            Some(_) if others.iter().any(|other| other.is_ahead(&group)) => candidacy.withdraw(),
            _ if yields => {}
            None => {
                replica.consensus.campaign(true).await;
                wait_for_leader(RETRY_DELAY, &replica, &group, dead).await;
            }
            Some(dead) => {
                candidacy.announce();
                if confirm_dead(&replica, &group, dead).await {
                    // The candidate that this node voted for may have won. A campaign would depose it before
                    // its first request arrives.
                    let consensus = &replica.consensus;
                    if !consensus.replace_dead_leader(dead).await
                        && !has_voted_for_successor(&replica, dead)
                    {
                        consensus.campaign(false).await;
                    }
                    wait_for_leader(RETRY_DELAY, &replica, &group, Some(dead)).await;
                }
            }
        }
        drop(permit);
        request_missed_move(&group, &replica);
        // Each candidate waits for a different time, so that two of them do not keep colliding.
        pause(RETRY_DELAY + stagger).await;
    }
}

/// Asks the other voters to catch this replica up, if it has missed a move. Its own log names none of them, or not
/// enough for an election.
fn request_missed_move(group: &Group, replica: &Replica) {
    let node = group.ctx.node();
    let Some(placement) = group.placement().filter(|it| it.moving.is_none()) else {
        return;
    };
    let voters = &placement.voters;
    if placement.has_moved
        && voters.contains(&node)
        && !group.replica_status().lacks_state()
        && replica.consensus.membership() != Membership::single(voters).into()
    {
        for other in voters.iter().filter(|other| **other != node) {
            // The request itself wakes the group, so the response is ignored.
            drop(group.ask::<FallBack>(*other, STATUS_DEADLINE));
        }
    }
}

/// Whether the replica has a membership in which `node` is not a voter.
fn has_no_vote(replica: &Replica, node: NodeId) -> bool {
    let membership = replica.consensus.membership();
    !membership.voters().is_empty() && !membership.voters().contains(&node)
}

/// Whether the replica has a confirmed, live leader. The leader in a stored vote does not count, because it
/// may have died before a restart.
pub(super) fn has_live_leader(replica: &Replica, group: &Group, dead: Option<NodeId>) -> bool {
    let leader = replica.consensus.leadership().confirmed();
    leader.is_some_and(|leader| Some(leader) != dead && !group.has_lost(leader))
}

/// Returns the confirmed leader if it is down or has resigned. If its first request arrived after its failure
/// was detected, no election has started to replace it, and its lease would reject every pre-vote.
fn dead_confirmed_leader(replica: &Replica, group: &Group) -> Option<NodeId> {
    let leader = replica.consensus.leadership().confirmed();
    leader.filter(|leader| group.has_lost(*leader))
}

/// Returns the leader of the stored vote, if it is down or has resigned.
fn dead_stored_leader(replica: &Replica, group: &Group) -> Option<NodeId> {
    let leader = replica.consensus.leadership().likely();
    leader.filter(|leader| !group.may_lead(*leader))
}

/// Whether the replica has voted for a fast-path candidate other than `dead`.
fn has_voted_for_successor(replica: &Replica, dead: NodeId) -> bool {
    let leader = replica.consensus.leadership().likely();
    replica.may_follow_fast_path() && leader.is_some_and(|leader| leader != dead)
}

/// Whether enough voters are reachable to win an election.
pub(super) fn has_quorum(replica: &Replica, ctx: &Context) -> bool {
    let membership = replica.consensus.membership();
    membership.is_quorum(|node| takes_part(replica, ctx, node))
}

fn takes_part(replica: &Replica, ctx: &Context, node: NodeId) -> bool {
    ctx.takes_part(replica.consensus.group().id(), node)
}

/// Whether a majority sees the leader as dead. Waits briefly for the peers' liveness reports.
async fn confirm_dead(replica: &Replica, group: &Group, dead: NodeId) -> bool {
    let ctx = &group.ctx;
    if ctx.is_up(dead) && !group.may_lead(dead) {
        // The node cannot lead: it has lost its disk, has no disk space, has resigned or halted, or has left the group.
        return true;
    }
    let Some(links) = ctx.transport() else {
        return false;
    };
    let mut changes = links.alive_changes();
    let membership = replica.consensus.membership();
    let seen = async {
        while !majority_sees_dead(&links.alive(), &membership, dead) && !ctx.is_up(dead) {
            if changes.changed().await.is_err() {
                return;
            }
        }
    };
    // On timeout, the caller retries.
    let _ = tokio::time::timeout(RETRY_DELAY, seen).await;
    majority_sees_dead(&links.alive(), &membership, dead)
}

/// Waits until the group has a leader, for at most `time`.
pub(super) async fn wait_for_leader(
    time: Duration,
    replica: &Replica,
    group: &Group,
    dead: Option<NodeId>,
) {
    let mut changes = replica.consensus.leader_changes();
    let led = async { while !has_live_leader(replica, group, dead) && changes.changed().await {} };
    // On timeout, the caller retries.
    let _ = tokio::time::timeout(time, led).await;
}

/// Another voter's status for a group.
pub(super) struct VoterStatus {
    node: NodeId,
    is_candidate: bool,
    last: (u64, u64),
    leads: bool,
    term: u64,
}

impl VoterStatus {
    /// Whether the voter is a candidate with higher priority that can win.
    fn goes_before(&self, earlier_candidates: &[NodeId], group: &Group) -> bool {
        self.is_candidate && earlier_candidates.contains(&self.node) && !self.is_behind(group)
    }

    /// Whether the voter's log is more up to date than this node's, so that it would not vote for this node.
    fn is_ahead(&self, group: &Group) -> bool {
        self.last > end_of_log(group)
    }

    /// Whether the voter's log is less up to date than this node's, so that this node would not vote for it.
    fn is_behind(&self, group: &Group) -> bool {
        self.last < end_of_log(group)
    }

    /// Whether the voter leads in this node's term or a later one.
    fn leads_current_term(&self, group: &Group) -> bool {
        self.leads && self.term >= group.status().term
    }
}

fn end_of_log(group: &Group) -> (u64, u64) {
    let own = group.status();
    (own.last_term, own.last)
}

/// Confirms the node that this replica voted for as leader, if that node's status shows that it leads.
pub(super) fn confirm_leader(group: &Group, replica: &Replica, others: &[VoterStatus]) {
    let remembered = replica.consensus.leadership().likely();
    let is_it =
        |other: &VoterStatus| remembered == Some(other.node) && other.leads_current_term(group);
    if others.iter().any(is_it) {
        replica.consensus.confirm_leader();
    }
}

/// Fetches the status of the other voters that are up and have not resigned. Omits voters that time out.
pub(super) async fn others(group: &Group, voters: &[NodeId]) -> Vec<VoterStatus> {
    let ctx = &group.ctx;
    let asked = voters
        .iter()
        .filter(|node| **node != ctx.node() && ctx.is_up(**node) && !ctx.has_resigned(**node));
    let calls = asked.filter_map(|node| {
        let call = group.ask::<Status>(*node, STATUS_DEADLINE)?;
        Some(async move {
            let answer = call.await.ok()?;
            let status = answer.status();
            Some(VoterStatus {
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

/// Returns the candidates with higher priority than this node, or `None` if this node is not a candidate. The
/// preferred leader comes first while all replicas are up. Otherwise the failover order applies. The leadership
/// policy then sorts that order. With `is_disputed`, a candidate must be earlier both before and after the sorting,
/// so that no two nodes yield to each other.
fn earlier_candidates(
    group: &Group,
    dead: Option<NodeId>,
    is_disputed: bool,
) -> Option<Vec<NodeId>> {
    let replicas = group.holders()?;
    let is_up = |node: &NodeId| Some(*node) != dead && group.ctx.may_lead(group.id, *node);
    let up: Vec<NodeId> = replicas.iter().copied().filter(is_up).collect();
    let order = match up.len() == replicas.len() {
        true => up,
        false => order(up, group.id.0),
    };
    let unsorted_place = order.iter().position(|node| *node == group.ctx.node())?;
    let mut candidates = standings::candidates(&group.ctx, &order, replicas.len());
    policy::sort(&mut candidates);
    let nodes = candidates.iter().map(|it| it.node);
    let earlier = nodes.take_while(|node| *node != group.ctx.node());
    let is_kept = |node: &NodeId| !is_disputed || order[..unsorted_place].contains(node);
    Some(earlier.filter(is_kept).collect())
}

/// Returns the order of candidates for a failover. The order is rotated by group id, which spreads a dead
/// node's groups over the remaining nodes.
fn order(mut candidates: Vec<NodeId>, group: u64) -> Vec<NodeId> {
    candidates.sort_unstable();
    if let Some(first) = group.checked_rem(candidates.len() as u64) {
        // The remainder is less than the length, so it fits in a `usize`.
        candidates.rotate_left(usize::try_from(first).unwrap_or(0));
    }
    candidates
}

/// Whether a majority of each voter set, including this node, cannot reach `dead`.
fn majority_sees_dead(view: &View, membership: &Membership, dead: NodeId) -> bool {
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
    membership.is_quorum(misses)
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
        let voters = Membership::single(&[1, 2, 3]);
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

    #[test]
    fn both_sets_of_a_joint_configuration_must_see_the_leader_dead() {
        let joint = Membership::new(vec![[1, 2, 3].into(), [1, 2, 3, 4, 5].into()], []);
        let new_set = view(2, &[(4, &[2]), (5, &[2])]);
        assert!(!majority_sees_dead(&new_set, &joint, 1));
        let both_sets = view(2, &[(3, &[2]), (4, &[2])]);
        assert!(majority_sees_dead(&both_sets, &joint, 1));
    }
}
