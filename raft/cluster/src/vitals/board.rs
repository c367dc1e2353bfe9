//! The latest report of each node, this one included.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::Mutex;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering;
use std::time::Duration;

use accord_runtime::lock::lock;
use accord_transport::NodeId;
use tokio::time::Instant;

use super::report::Report;
use super::report::Slowness;

/// How long a report counts. It outlasts a short loss of the link, which a stuttering node has again and again.
const VALID_FOR: Duration = Duration::from_secs(10);

#[derive(Default)]
pub(crate) struct Board {
    reports: Mutex<BTreeMap<NodeId, (Instant, Arc<Report>)>>,
    /// This node has resigned. Its report says so a little later.
    has_resigned: AtomicBool,
}

impl Board {
    pub(crate) fn post(&self, node: NodeId, report: Report) {
        lock(&self.reports).insert(node, (Instant::now(), Arc::new(report)));
    }

    pub(crate) fn of(&self, node: NodeId) -> Option<Arc<Report>> {
        let reports = lock(&self.reports);
        let (posted_at, report) = reports.get(&node)?;
        (posted_at.elapsed() < VALID_FOR).then(|| Arc::clone(report))
    }

    pub(crate) fn slowness(&self, node: NodeId) -> Option<Slowness> {
        self.of(node)?.slowness
    }

    /// The round trip between two nodes: the lower of their measurements, so that all nodes find the same.
    pub(crate) fn distance(&self, one: NodeId, other: NodeId) -> Option<Duration> {
        let measured = |from, to| self.of(from)?.link(to)?.distance_us;
        let both = [measured(one, other), measured(other, one)];
        let lower = both.into_iter().flatten().min()?;
        Some(Duration::from_micros(lower.into()))
    }

    pub(crate) fn has_resigned(&self) -> bool {
        self.has_resigned.load(Ordering::Acquire)
    }

    pub(super) fn set_resigned(&self, has_resigned: bool) {
        self.has_resigned.store(has_resigned, Ordering::Release);
    }
}
