//! Waits for changes of a replica's [`Leadership`], also across switches between the fast path and full Raft.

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

    /// Waits until the leadership may have changed. Returns false once full Raft has stopped for good.
    pub async fn changed(&mut self) -> bool {
        let reported = async {
            match &mut self.reports {
                Some(reports) => reports.changed().await,
                None => std::future::pending().await,
            }
        };
        let has_switched = tokio::select! {
            is_running = reported => match is_running {
                true => return true,
                // A return to the fast path changes the status before it stops full Raft.
                false => self.status.has_changed().unwrap_or(false),
            },
            Ok(()) = self.knowledge.changed() => return true,
            changed = self.status.changed() => changed.is_ok(),
        };
        if has_switched {
            let status = self.status.borrow_and_update();
            self.reports = status.full_raft.as_ref().map(FullRaft::reports);
        }
        has_switched
    }

    /// Waits while this node is a leader that has fallen back and campaigns for the next term.
    pub(crate) async fn wait_for_reelection(&mut self) {
        while matches!(self.leadership(), Leadership::ThisNodeUnconfirmed { .. })
            && self.changed().await
        {}
    }

    pub fn leadership(&self) -> Leadership {
        // `self.reports` may belong to an earlier instance of full Raft.
        let view = (self.status.borrow().full_raft.as_ref()).map(|raft| raft.reports().view());
        self.knowledge.borrow().leadership(view)
    }
}
