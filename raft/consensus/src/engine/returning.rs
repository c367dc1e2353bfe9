//! Returns an open replica from full Raft to the fast path (docs/adr/0017).
//!
//! ```text
//! leader:    hold proposals ─▶ all voters have the log ─▶ switch ─▶ notify the followers ─▶ release proposals
//! follower:  a fast-path request arrives ─▶ switch ─▶ accept it
//! switch:    stop openraft ─▶ wait for its writes ─▶ open the core from the store
//! ```
//!
//! Safety does not depend on the conditions that are checked here. The switch is a close and a reopening within one
//! process, so the core sees only stored state, and declines whatever it cannot continue. The conditions avoid a fall
//! back right after the return.

use std::sync::Arc;
use std::time::Duration;

use accord_machine::Kind;
use accord_runtime::lock::lock;
use accord_runtime::vital;
use tokio::time::Instant;
use tokio::time::timeout;

use super::Engine;
use crate::core::Event;
use crate::core::FastAppend;
use crate::core::FullRaftView;
use crate::core::Leadership;
use crate::driver::Driver;
use crate::engine_state::State;
use crate::engine_state::Trigger;
use crate::openraft::FullRaft;
use crate::openraft::membership;

/// The time for which a leader holds proposals while its entries reach all voters. After it, the leader stays on full
/// Raft. It allows for the slow commits of an overloaded node, which gains most from the fast path.
const REPLICATION_WAIT_MAX: Duration = Duration::from_secs(1);
/// The time that a leader waits for its slowest follower after the commit, unless the commit itself took longer. It
/// allows for a round trip between continents.
const FOLLOWER_WAIT: Duration = Duration::from_millis(200);
/// The time for which a leader holds proposals during the switch, which usually takes a millisecond. After it, they are
/// rejected as during a fall back, so that a stalled disk does not block the lane.
const SWITCH_WAIT_MAX: Duration = Duration::from_millis(300);

impl Engine {
    /// Whether this node leads on full Raft, and may try to return now.
    pub(crate) fn may_return_as_leader(&self) -> bool {
        self.returnable().is_some() && matches!(self.leadership(), Leadership::ThisNode { .. })
    }

    /// Whether this replica follows the sender of `request` on full Raft, and may try to return now.
    pub(crate) fn may_return_as_follower(&self, request: &FastAppend) -> bool {
        let view = self.returnable().map(|raft| raft.reports().view());
        view.is_some_and(|view| view.vote == request.vote())
    }

    pub(crate) async fn return_as_leader(self: &Arc<Self>) {
        let Some(raft) = self.full_raft().filter(|_| self.may_return_as_leader()) else {
            return;
        };
        lock(&self.schedule).record_attempt(Instant::now());
        let replicated = async {
            let held = self.proposals.lock().await;
            let began = Instant::now();
            let last = raft.wait_until_applied().await?;
            let patience = FOLLOWER_WAIT.max(began.elapsed());
            let is_stored = timeout(patience, raft.wait_until_stored_by_all(last)).await;
            (is_stored == Ok(true)).then_some(held)
        };
        let Ok(Some(_held)) = timeout(REPLICATION_WAIT_MAX, replicated).await else {
            return;
        };
        let view = raft.reports().view();
        if view.leads && lock(&self.schedule).is_quiet(Instant::now()) {
            let _ = timeout(SWITCH_WAIT_MAX, self.switch(raft, view)).await;
        }
    }

    pub(crate) async fn return_as_follower(self: &Arc<Self>, request: &FastAppend) {
        let Some(raft) = self.returnable() else {
            return;
        };
        lock(&self.schedule).record_attempt(Instant::now());
        let view = raft.reports().view();
        let follows =
            view.vote == request.vote() && self.parts.group.log_state().last == Some(request.prev);
        if follows && Driver::can_follow(&self.parts) {
            self.switch(raft, view).await;
        }
    }

    /// Returns full Raft if it runs a replica that could use the fast path, and an attempt is due.
    fn returnable(&self) -> Option<FullRaft> {
        let is_due = self.parts.options.fast_path
            && self.parts.kind == Kind::Channel
            && self.state() == State::FullRaft
            && lock(&self.schedule).is_due(Instant::now());
        let raft = is_due.then(|| self.full_raft()).flatten()?;
        // The fast path cannot keep a recovering replica from campaigning.
        (raft.may_campaign() && raft.membership().is_single()).then_some(raft)
    }

    async fn switch(self: &Arc<Self>, raft: FullRaft, view: FullRaftView) {
        lock(&self.fast_path).membership = Arc::new(raft.membership());
        let entered = self.transition_with(Trigger::Return, |status| {
            // In this order, so that the reported leader never changes.
            self.parts.learn(|knowledge| knowledge.begin_return(view));
            status.full_raft = None;
        });
        if entered.is_some() {
            // The switch has its own task, so that a cancelled caller cannot leave it half done.
            tokio::spawn(vital::task("return", Arc::clone(self).reopen(raft)));
            self.wait_while(State::is_switching).await;
        }
    }

    async fn reopen(self: Arc<Self>, raft: FullRaft) {
        raft.stop().await;
        // The core assumes that the whole log is durable, and reads the rows of all applied entries.
        self.parts.group.drained().await;
        let vote = self.parts.group.vote();
        let is_open = self.parts.knowledge().has_vote(vote) && self.open_driver();
        self.parts
            .learn(|knowledge| knowledge.end_return(vote, is_open));
        if !is_open {
            self.handle(Trigger::FallBack("the stored term is not settled"));
        }
        self.handle(Trigger::Returned);
    }

    /// Returns false if the core declines, or if the store cannot be read. Full Raft then reports that error.
    fn open_driver(self: &Arc<Self>) -> bool {
        let Ok(membership) = membership::applied(&self.parts.group) else {
            return false;
        };
        let leads = self.parts.knowledge().resumes;
        let Ok(Some(driver)) = Driver::open(&self.parts, &membership, leads) else {
            return false;
        };
        self.listen_to(&driver);
        if leads {
            driver.handle(Event::Returned);
        }
        let mut fast_path = lock(&self.fast_path);
        fast_path.membership = Arc::new(membership);
        fast_path.driver = Some(driver);
        true
    }
}
