//! Reacts to the leader changes of a group while its replica is open.

use std::sync::Arc;

use accord_consensus::Leadership;
use accord_runtime::vital;

use super::Elections;
use crate::api::LeaderChange;
use crate::groups::group::GroupHandle;
use crate::groups::group::Replica;

/// Spawns the task that starts an election when the leader is lost, re-admits followers when this node wins, and
/// reports to the agenda and the backlog whether this node leads. The task exits the process if the replica fails.
pub(super) fn begin(elections: &Arc<Elections>, group: &GroupHandle, replica: &Arc<Replica>) {
    let mut changes = replica.consensus.leader_changes();
    let (id, node, group) = (group.id, elections.ctx.node(), group.downgrade());
    let (elections, mut released) = (Arc::downgrade(elections), replica.released());
    let backlog = replica.tap.backlog.clone();
    let following = async move {
        let mut led_term = None;
        let mut had_leader = false;
        let mut last_leader = changes.leadership().likely();
        while !*released.borrow() {
            let leadership = changes.leadership();
            // This also counts a local leader that has fallen back and campaigns for the next term.
            let has_leader = leadership.confirmed().is_some() || leadership.is_this_node();
            // Competing candidates can depose the winner. Some replica must then start a new election.
            if had_leader
                && !has_leader
                && let Some(group) = group.upgrade()
                && !group.is_candidate()
                && let Some(elections) = elections.upgrade()
            {
                elections.watch_election(&group);
            }
            had_leader = has_leader;
            if let Some(leader) = leadership.confirmed()
                && last_leader
                    .replace(leader)
                    .is_some_and(|last| last != leader)
                && let Some(elections) = elections.upgrade()
            {
                elections.log.push(LeaderChange {
                    at_ms: elections.ctx.clocks.now_ms(),
                    group: id.0,
                    channel: group.upgrade().and_then(|group| group.current_record()),
                    leader,
                });
            }
            let leads = (leadership.confirmed() == Some(node)).then_some(leadership.term());
            if leads != led_term || leads.is_none() {
                backlog.leader_changed(leadership.confirmed());
            }
            if leads.is_some() && leads != led_term {
                tracing::debug!(group = id.0, term = leadership.term(), "leads a group");
                if let Some(elections) = elections.upgrade() {
                    elections.timers.became_leader(id);
                    if let Some(group) = group.upgrade() {
                        elections.readmit_reachable(&group);
                    }
                }
            }
            if let Leadership::Confirmed { .. } = leadership
                && let Some(elections) = elections.upgrade()
            {
                elections.timers.release_jobs(id);
            }
            led_term = leads;
            // The changes hold the replica's engine, which a release must drop.
            let has_changed = tokio::select! {
                biased;
                has_changed = changes.changed() => has_changed,
                Ok(()) = released.changed() => return,
            };
            if !has_changed {
                let stopping = elections.upgrade().is_none_or(|it| it.ctx.is_stopping());
                let closes =
                    *released.borrow() || group.upgrade().is_none_or(|group| group.is_retired());
                let halts = || elections.upgrade().is_some_and(|it| it.ctx.store.halt(id));
                if !stopping && !closes && !halts() {
                    // The replica could not read its state or log, or found corruption. Its responses can no
                    // longer be trusted.
                    tracing::error!(group = id.0, "a replica has failed; this node stops");
                    accord_runtime::end_process(accord_storage::EXIT_CODE_FATAL);
                }
                return;
            }
            if group.is_over() {
                return;
            }
        }
    };
    tokio::spawn(vital::task("leadership", following));
}
