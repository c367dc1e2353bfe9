//! Hibernation: the replicas of an idle channel close on all nodes until a client uses the channel again
//! (docs/adr/0016).
//!
//! ```text
//! sweep ─ policy ─▶ poll the followers ─ caught up ─▶ retire ─▶ close ─▶ notify the followers
//! ```
//!
//! A hibernating group uses no memory, except for one bit on its last leader. Any client request or peer
//! message for the group wakes it.

mod absences;
mod close;
pub(crate) mod comparison;
mod policy;
mod returned;
pub(crate) mod sweep;
pub(crate) mod wire;

use std::sync::Arc;

use accord_consensus::LeaderPosition;
use accord_machine::DIRECTORY;
use accord_storage::GroupId;
use accord_transport::NodeId;
use accord_transport::Rejection;

use crate::context::Context;
use crate::groups::Groups;
use crate::groups::group::Group;
use crate::health::recovery::Recovery;
use absences::Absences;
use comparison::Comparisons;
use wire::CaughtUp;
use wire::IdleGroup;

pub(crate) struct Hibernation {
    ctx: Arc<Context>,
    groups: Arc<Groups>,
    recovery: Arc<Recovery>,
    absences: Absences,
    comparisons: Comparisons,
}

impl Hibernation {
    pub(crate) fn new(groups: &Arc<Groups>, recovery: &Arc<Recovery>) -> Arc<Hibernation> {
        Arc::new(Hibernation {
            ctx: Arc::clone(&groups.ctx),
            groups: Arc::clone(groups),
            recovery: Arc::clone(recovery),
            absences: Absences::default(),
            comparisons: Comparisons::default(),
        })
    }

    /// Reports for each group whether the local replica has caught up with the leader, and how long the group has been
    /// idle on this node.
    pub(crate) fn serve_poll(
        self: &Arc<Self>,
        _: NodeId,
        idle: Vec<IdleGroup>,
    ) -> Result<Vec<CaughtUp>, Rejection> {
        let now_ms = self.ctx.now_ms();
        let asleep = CaughtUp {
            has_caught_up: false,
            unused_ms: now_ms,
        };
        let answers = idle.into_iter().map(|idle| {
            let look = |group: &Group| CaughtUp {
                has_caught_up: is_caught_up_to(group, idle.place()),
                unused_ms: now_ms.saturating_sub(group.used_ms()),
            };
            let found = self.groups.registry.look(GroupId(idle.group), look);
            found.unwrap_or(asleep)
        });
        Ok(answers.collect())
    }

    /// Closes the local replicas of groups that their leader has closed.
    ///
    /// A replica closes even if it was used after the poll. It cannot stay open without its
    /// leader, and the next use wakes both.
    pub(crate) fn serve_hibernate(
        self: &Arc<Self>,
        _: NodeId,
        idle: Vec<IdleGroup>,
    ) -> Result<(), Rejection> {
        for idle in idle {
            let id = GroupId(idle.group);
            let may = |group: &Group| is_caught_up_to(group, idle.place());
            if id != DIRECTORY
                && let Some(retired) = self.groups.registry.retire(id, may)
            {
                close::begin(&self.groups, retired, close::Log::Kept);
            }
        }
        Ok(())
    }
}

/// Whether the replica follows the given leader, and has stored and applied that leader's whole log.
fn is_caught_up_to(group: &Group, place: LeaderPosition) -> bool {
    !group.replica_status().lacks_state()
        && group.open_replica().is_some_and(|replica| {
            let consensus = &replica.consensus;
            consensus.place() == Some(place) && consensus.is_settled()
        })
}
