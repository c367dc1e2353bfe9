//! What follows from a change of a group's leader, for as long as its replica is open.

use std::sync::Arc;

use accord_consensus::Leadership;
use accord_storage::vital;

use super::Elections;
use super::Line;
use crate::api::LeaderChange;
use crate::group::GroupHandle;
use crate::group::Replica;

/// Starts the search for a new leader when there is none any more, and reports to the agenda which groups this node
/// leads. Ends the process if the replica fails.
pub(super) fn begin(elections: &Arc<Elections>, group: &GroupHandle, replica: &Arc<Replica>) {
    let mut changes = replica.consensus.leader_changes();
    let (id, node, group) = (group.id, elections.ctx.node(), group.downgrade());
    let elections = Arc::downgrade(elections);
    let following = async move {
        let mut led_term = None;
        let mut had_leader = false;
        let mut last_leader = changes.leadership().likely();
        loop {
            let leadership = changes.leadership();
            // This node may also wait for a quorum to confirm that it goes on.
            let has_leader = leadership.confirmed().is_some() || leadership.is_this_node();
            // Candidates can depose each other's winner; one replica must begin again then.
            if had_leader
                && !has_leader
                && let Some(group) = group.upgrade()
                && !group.is_candidate()
                && let Some(elections) = elections.upgrade()
            {
                elections.ensure_leader(&group, Line::Lost);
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
                    channel: group.upgrade().and_then(|group| group.record().cloned()),
                    leader,
                });
            }
            let leads = (leadership.confirmed() == Some(node)).then_some(leadership.term());
            if leads.is_some() && leads != led_term {
                tracing::debug!(group = id.0, term = leadership.term(), "leads a group");
                if let Some(elections) = elections.upgrade() {
                    elections.timers.look(id);
                }
            }
            if let Leadership::Confirmed { .. } = leadership
                && let Some(elections) = elections.upgrade()
            {
                elections.timers.lost(id);
            }
            led_term = leads;
            if !changes.changed().await {
                let stopping = elections.upgrade().is_none_or(|it| it.ctx.is_stopping());
                let closes = group.upgrade().is_none_or(|group| group.is_retired());
                if !stopping && !closes {
                    // Its state or its log could not be read, or something in it is broken: what
                    // it would answer from here on cannot be trusted.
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
