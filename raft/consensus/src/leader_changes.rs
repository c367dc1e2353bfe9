//! Waits for changes of a replica's [`Leadership`], also across its fall back.

use tokio::sync::watch;

use crate::core::Knowledge;
use crate::core::Leadership;
use crate::engine_state::Status;
use crate::openraft::FullRaft;
use crate::openraft::Reports;

/// See [`Consensus::leader_changes`](crate::Consensus::leader_changes).
pub struct LeaderChanges {
    status: watch::Receiver<Status<FullRaft>>,
    reports: Option<Reports>,
    knowledge: watch::Receiver<Knowledge>,
}

impl LeaderChanges {
    pub(crate) fn new(
        status: watch::Receiver<Status<FullRaft>>,
        knowledge: watch::Receiver<Knowledge>,
    ) -> LeaderChanges {
        let reports = status.borrow().full_raft.as_ref().map(FullRaft::reports);
        LeaderChanges {
            status,
            reports,
            knowledge,
        }
    }

    /// Resolves when the leadership may have changed; false once the replica has stopped.
    pub async fn changed(&mut self) -> bool {
        let reported = async {
            match &mut self.reports {
                Some(reports) => reports.changed().await,
                None => std::future::pending().await,
            }
        };
        tokio::select! {
            is_running = reported => is_running,
            Ok(()) = self.knowledge.changed() => true,
            changed = self.status.changed() => {
                if self.reports.is_none() {
                    self.reports = self.status.borrow_and_update().full_raft.as_ref().map(FullRaft::reports);
                }
                changed.is_ok()
            }
        }
    }

    pub fn leadership(&self) -> Leadership {
        let view = self.reports.as_ref().map(Reports::view);
        self.knowledge.borrow().leadership(view)
    }
}
