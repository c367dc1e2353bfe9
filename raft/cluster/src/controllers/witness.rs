//! Reports this node's high-water mark to its peers whenever it advances.

use std::sync::Arc;
use std::time::Duration;

use accord_transport::PING_EVERY;
use tokio::time::Instant;

use super::runner::Controller;
use super::runner::Next;
use crate::api::ReadError;
use crate::rpc::Request;
use crate::witness::INTRODUCTION_TIMEOUT;
use crate::witness::Witness;
use crate::witness::wire::ReportDisks;

/// The timeout for sending a report. The response is ignored.
const REPORT_DEADLINE: Duration = Duration::from_secs(1);

pub(crate) struct DiskReports {
    witness: Arc<Witness>,
    started: Instant,
    reported_records: u64,
}

impl DiskReports {
    pub(crate) fn new(witness: Arc<Witness>) -> Self {
        DiskReports {
            witness,
            started: Instant::now(),
            reported_records: 0,
        }
    }
}

impl Controller for DiskReports {
    const NAME: &'static str = "witness";

    async fn step(&mut self) -> Result<Next, ReadError> {
        let witness = &self.witness;
        if self.started.elapsed() >= INTRODUCTION_TIMEOUT {
            witness.stop_waiting_for_introductions();
        }
        let records = witness.ctx.store.synced_sequence();
        if records != self.reported_records || witness.take_news() {
            self.reported_records = records;
            report(witness, records);
        }
        Ok(Next::Beat(PING_EVERY))
    }
}

impl Drop for DiskReports {
    /// Releases the waiting tasks, so that they notice the shutdown.
    fn drop(&mut self) {
        self.witness.stop_waiting_for_introductions();
    }
}

fn report(witness: &Witness, records: u64) {
    let seen = witness.all_seen(records);
    for node in witness.ctx.roster.view().nodes.keys() {
        let peer = witness.ctx.peer(*node).filter(|peer| peer.is_up());
        if let Some(peer) = peer.filter(|_| witness.has_met(*node)) {
            // If a report is lost, the next synced record triggers another.
            drop(ReportDisks::call(&peer, &seen, REPORT_DEADLINE));
        }
    }
}
