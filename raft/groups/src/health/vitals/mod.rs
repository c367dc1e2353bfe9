//! Stores the latest vitals report of each node, including this node.

pub mod report;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::Mutex;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering;
use std::time::Duration;

use accord_runtime::lock::lock;
use accord_transport::NodeId;
use tokio::time::Instant;

use super::vitals::report::Report;
use super::vitals::report::Slowness;

/// The lifetime of a report. It outlasts the brief disconnects that a frequently paused node suffers.
const VALID_FOR: Duration = Duration::from_secs(10);

#[derive(Default)]
pub struct ReportTable {
    reports: Mutex<BTreeMap<NodeId, (Instant, Arc<Report>)>>,
    /// Whether this node has resigned. Its report announces the resignation after a short delay.
    has_resigned: AtomicBool,
}

impl ReportTable {
    pub fn post(&self, node: NodeId, report: Report) {
        lock(&self.reports).insert(node, (Instant::now(), Arc::new(report)));
    }

    pub fn of(&self, node: NodeId) -> Option<Arc<Report>> {
        let reports = lock(&self.reports);
        let (posted_at, report) = reports.get(&node)?;
        (posted_at.elapsed() < VALID_FOR).then(|| Arc::clone(report))
    }

    pub fn slowness(&self, node: NodeId) -> Option<Slowness> {
        self.of(node)?.slowness
    }

    /// Returns the round-trip time between two nodes. Uses the lower of their two measurements, so that all
    /// nodes get the same value.
    pub fn distance(&self, one: NodeId, other: NodeId) -> Option<Duration> {
        let measured = |from, to| self.of(from)?.link(to)?.distance_us;
        let both = [measured(one, other), measured(other, one)];
        let lower = both.into_iter().flatten().min()?;
        Some(Duration::from_micros(lower.into()))
    }

    pub fn has_resigned(&self) -> bool {
        self.has_resigned.load(Ordering::Acquire)
    }

    pub fn set_resigned(&self, has_resigned: bool) {
        self.has_resigned.store(has_resigned, Ordering::Release);
    }
}
