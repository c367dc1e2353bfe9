//! Exchanges reports with the peers.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use accord_runtime::lock::lock;
use accord_storage::GroupId;
use accord_transport::NodeId;
use accord_transport::PING_EVERY;
use accord_transport::Peer;
use accord_transport::Rejection;
use futures_util::future::join_all;
use tokio::sync::watch;

use super::Scrub;
use super::wire::Phase;
use super::wire::Report;
use super::wire::ReportScrub;
use crate::api::ReadError;
use crate::controllers::runner;
use crate::controllers::runner::Controller;
use crate::controllers::runner::Next;
use crate::rpc::Request;

/// The timeout for a peer's response.
const DEADLINE: Duration = Duration::from_secs(3);
/// The interval at which a change of this node's report is noticed. That reads only memory.
const CHECK_INTERVAL: Duration = PING_EVERY.saturating_mul(3);

/// Sends this node's report to each peer whenever it has changed. A peer that restarts gets it in response to its own
/// first report.
pub(crate) struct SendReports {
    scrub: Arc<Scrub>,
    sent: BTreeMap<NodeId, Report>,
    damage: watch::Receiver<()>,
}

impl SendReports {
    pub(crate) fn new(scrub: Arc<Scrub>) -> Self {
        SendReports {
            damage: scrub.ctx.store.watch_damage(),
            scrub,
            sent: BTreeMap::new(),
        }
    }
}

impl Controller for SendReports {
    const NAME: &'static str = "scrub-reports";
    const PAUSE: Duration = Duration::from_millis(50);

    async fn step(&mut self) -> Result<Next, ReadError> {
        let SendReports { scrub, sent, .. } = self;
        if scrub.has_level() {
            let (report, mut peers) = (scrub.report(), scrub.ctx.peers());
            sent.retain(|_, sent| sent.has_same_content(&report));
            peers.retain(|peer| !sent.contains_key(&peer.node()));
            sent.extend(scrub.send_reports(&peers).await);
        }
        Ok(Next::Beat(CHECK_INTERVAL))
    }

    async fn event(&mut self) {
        runner::changed(&mut self.damage).await;
    }
}

impl Scrub {
    pub(crate) fn serve_report(
        self: &Arc<Self>,
        from: NodeId,
        report: Report,
    ) -> Result<Report, Rejection> {
        self.receive_report(from, report);
        Ok(self.report())
    }

    /// Exchanges reports with those of `peers` that are up. Returns the report that each one has received.
    pub(super) async fn send_reports(&self, peers: &[Peer]) -> Vec<(NodeId, Report)> {
        let exchanges = peers
            .iter()
            .filter(|peer| peer.is_up())
            .map(|peer| async move {
                let report = self.report();
                let response = ReportScrub::call(peer, &report, DEADLINE).await.ok()?;
                self.receive_report(peer.node(), response);
                Some((peer.node(), report))
            });
        join_all(exchanges).await.into_iter().flatten().collect()
    }

    fn receive_report(&self, from: NodeId, report: Report) {
        let is_new_request = lock(&self.state).progress.requested < report.requested;
        if is_new_request {
            self.update(|progress| progress.requested = progress.requested.max(report.requested));
            self.requested.send_replace(());
        }
        let mut state = lock(&self.state);
        // A response can arrive after a later request of the same peer.
        let known = state.reports.get(&from);
        if known.is_some_and(|known| report.is_older_than(known)) {
            return;
        }
        let halted = report.halted.iter().copied().map(GroupId).collect();
        let changed = self.ctx.halted.replace(from, halted);
        (self.safety).set_restarting(from, report.phase == Phase::Pausing);
        state.reports.insert(from, report);
        drop(state);
        // A group may have hibernated after the peer's return, while its replica still counted as halted.
        if changed.iter().any(|id| !self.ctx.has_halted(*id, from)) {
            self.hibernation.start_catch_up(from);
        }
        for id in changed {
            self.groups.halt_changed(id, from);
        }
    }
}
